package leader_test

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// healthRig is a cluster of hosts a to f with one store each. Only host a has key k.
type healthRig struct {
	*cluster
	up   string                 // the hosts that send heartbeats, one letter each
	edit func(*pb.RenewRequest) // changes each heartbeat; may be nil
}

func storeOf(host rune) []byte { return bytes.Repeat([]byte{byte(host)}, 16) }

func newHealthRig(t *testing.T) *healthRig {
	r := &healthRig{cluster: &cluster{t: t, kv: state.NewMem(), now: time.Hour}, up: "abcdef"}
	state.Apply(r.kv, &pb.Command{Session: "admin", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	state.Apply(r.kv, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: state.Format}}})
	for _, name := range r.up {
		h := &pb.Host{Name: string(name), KeepsTags: true, Labels: map[string]string{"rack": "one"}}
		if name == 'a' {
			h.Wraps = map[string]string{"k": "mark"}
		}
		r.do(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: h}}})
		r.do(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: storeOf(name), Incarnation: 1, Host: h.Name, CapacityBytes: 1 << 40}}}})
	}
	r.elect("leader")
	return r
}

// pass advances the time by ten seconds, and then sends a heartbeat from each host that is up.
func (r *healthRig) pass() {
	r.now += 10 * time.Second
	for _, h := range r.up {
		req := &pb.RenewRequest{Host: string(h), Session: "gateway", Usage: []*pb.StoreUsage{{Store: storeOf(h), Condition: pb.StoreUsage_OK}}}
		for _, v := range state.Volumes(r.kv) {
			if v.HolderHost == req.Host {
				req.Leases = append(req.Leases, &pb.Lease{VolumeId: v.Id, Epoch: v.Epoch})
			}
		}
		if r.edit != nil {
			r.edit(req)
		}
		if _, err := r.term.Renew(req, r.now); err != nil {
			r.t.Fatal(err)
		}
	}
}

func (r *healthRig) v() *pb.Volume { return state.VolumeByName(r.kv, "v") }

// create makes volume v, attaches it on host a, and puts one chunk on each set of hosts.
func (r *healthRig) create(op *pb.CreateVolume, chunks ...string) {
	op.Name, op.SizeBytes = "v", 1<<30
	r.do(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: op}})
	r.do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "a", Session: "gateway"}}})
	for i, hosts := range chunks {
		c, v := &pb.Chunk{Index: uint32(i)}, r.v()
		for _, h := range hosts {
			c.Stores = append(c.Stores, storeOf(h))
		}
		r.do(&pb.Command{Op: &pb.Command_Allocate{Allocate: &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Indices: []uint32{c.Index}, Chunks: []*pb.Chunk{c}}}})
	}
}

func (r *healthRig) detach() {
	r.do(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: r.v().Id, Epoch: r.v().Epoch}}})
}

func (r *healthRig) exclude(host rune) {
	v := r.v()
	r.do(&pb.Command{Op: &pb.Command_ChangeMembers{ChangeMembers: &pb.ChangeMembers{Changes: []*pb.MemberChange{{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Exclude: [][]byte{storeOf(host)}}}}}})
}

func (r *healthRig) announce(host string) {
	r.do(&pb.Command{Op: &pb.Command_MaintainHost{MaintainHost: &pb.MaintainHost{Host: host, Seconds: 3600}}})
}

// clone renames v, and makes a clone of it that is called v.
func (r *healthRig) clone(origin string) {
	if r.v().HolderHost == "" {
		r.do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "a", Session: "gateway"}}})
	}
	v := r.v()
	r.do(&pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: &pb.PrepareSnapshot{VolumeId: v.Id, Epoch: v.Epoch, Current: v.Top}}})
	r.do(&pb.Command{Op: &pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{Name: "s", Cuts: []*pb.Cut{{VolumeId: v.Id, Layer: v.Top, SizeBytes: v.SizeBytes}}}}})
	r.detach()
	r.do(&pb.Command{Op: &pb.Command_RenameVolume{RenameVolume: &pb.RenameVolume{Volume: "v", Name: origin}}})
	r.do(&pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: origin, Snapshot: "s", Name: "v"}}})
}

// report makes host a report a problem with v.
func (r *healthRig) report(t *pb.VolumeTrouble) {
	t.VolumeId = r.v().Id
	r.edit = func(req *pb.RenewRequest) {
		if req.Host == "a" {
			req.Troubles = []*pb.VolumeTrouble{t}
		}
	}
}

// damage makes the store of host b report unreadable blocks of v.
func (r *healthRig) damage() {
	r.edit = func(req *pb.RenewRequest) {
		if req.Host == "b" {
			req.Usage[0].DamagedVolumes = []uint64{r.v().Id}
		}
	}
}

// moveDisk moves the store of host c to host b.
func (r *healthRig) moveDisk() {
	r.do(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: storeOf('c'), Incarnation: 1, Host: "b", CapacityBytes: 1 << 40}}}})
	r.edit = func(req *pb.RenewRequest) {
		switch req.Host {
		case "b":
			req.Usage = append(req.Usage, &pb.StoreUsage{Store: storeOf('c'), Condition: pb.StoreUsage_OK})
		case "c":
			req.Usage = nil
		}
	}
}

func (r *healthRig) assessor() *leader.Assessor {
	a, err := r.term.Assessor(r.kv, r.now)
	if err != nil {
		r.t.Fatal(err)
	}
	return a
}

// healthCase describes a volume with a chunk on each set of hosts, an event, and the expected
// prefix of its health: the state, whether that is expected, and the reason.
type healthCase struct {
	name   string
	chunks []string
	up     string
	happen func(r *healthRig)
	want   string
}

var abc = []string{"abc"}

var healthCases = []healthCase{
	{"all is up", abc, "abcdef", nil, "healthy"},
	{"a host without a replica is down", abc, "abc", nil, "healthy"},
	{"a replica is down before it is excluded", abc, "ab", nil, "degraded: 2 of 3 replicas reachable and in sync (c is down)"},
	{"a detached volume lacks a replica", abc, "ab", (*healthRig).detach, "degraded: 2 of 3"},
	{"a replica is back and out of sync", abc, "abc", func(r *healthRig) { r.exclude('c') }, "degraded: 2 of 3 replicas reachable and in sync (c is out of sync)"},
	{"writes wait for a second replica", abc, "a", func(r *healthRig) { r.exclude('c') }, "unavailable: 1 of 3 replicas reachable and in sync (b is down, c is down); writes need 2"},
	{"an attach has excluded all others", abc, "a", func(r *healthRig) { r.exclude('b'); r.exclude('c') }, "degraded: 1 of 3"},
	{"one of two replicas is enough", []string{"ab"}, "a", nil, "degraded: 1 of 2"},
	{"two hosts are down that share no chunk", []string{"abc", "def"}, "abde", nil, "degraded: 2 of 3"},
	{"one chunk of many has no replica", []string{"abc", "def"}, "abc", (*healthRig).detach, "unavailable: 0 of 3"},
	{"a store has failed", abc, "abc", func(r *healthRig) {
		r.edit = func(req *pb.RenewRequest) {
			if req.Host == "b" {
				req.Usage[0].State, req.Usage[0].Condition = "failed: EIO", pb.StoreUsage_FAILED
			}
		}
	}, "degraded: 2 of 3 replicas reachable and in sync (a store on b is down)"},
	{"more replicas were asked for", []string{"ab"}, "abc", func(r *healthRig) {
		r.do(&pb.Command{Op: &pb.Command_SetReplicas{SetReplicas: &pb.SetReplicas{Volume: "v", Replicas: 3}}})
	}, "degraded: 2 of 3 replicas reachable and in sync (the others are being created)"},
	{"a replica has bad blocks", abc, "abc", (*healthRig).damage, "degraded: the replica on b has unreadable blocks"},
	{"the only replica has bad blocks", []string{"b"}, "abc", (*healthRig).damage, "unavailable: the only replica, on b,"},
	{"a disk has moved to another replica's host", abc, "abc", (*healthRig).moveDisk, "degraded: two replicas in host b (stores 62626262 and 63636363)"},
	{"a disk has moved to a host with other chunks", []string{"ab", "ac"}, "abc", (*healthRig).moveDisk, "healthy"},
	{"a disk of a clone's origin has moved", abc, "abc", func(r *healthRig) { r.clone("o"); r.clone("p"); r.moveDisk() }, "degraded: the clone's parent has two replicas in host b"},

	{"its host is down", []string{"bcd"}, "bcd", nil, "unavailable: attached on a, which is down"},
	{"its host has restarted without it", abc, "abc", func(r *healthRig) {
		r.edit = func(req *pb.RenewRequest) { req.Session, req.Leases = "next", nil }
	}, "unavailable: attached on a, which restarted"},
	{"its host renews no lease", abc, "abc", func(r *healthRig) { r.edit = func(req *pb.RenewRequest) { req.Leases = nil } }, "unavailable: attached on a, which does not serve it"},
	{"its host says why it is not served", abc, "abc", func(r *healthRig) { r.report(&pb.VolumeTrouble{NotServing: "no key"}) }, "unavailable: attached on a, which does not serve it: no key"},
	{"its gateway is cut off from the replicas", abc, "abc", func(r *healthRig) {
		r.report(&pb.VolumeTrouble{Unreachable: [][]byte{storeOf('b'), storeOf('c')}})
	}, "unavailable: 1 of 3 replicas reachable and in sync (the gateway cannot reach b,"},

	{"maintenance", abc, "ab", func(r *healthRig) { r.announce("c") }, "degraded as expected: 2 of 3 replicas reachable and in sync (c is down for maintenance)"},
	{"resync during maintenance", abc, "abc", func(r *healthRig) { r.announce("c"); r.exclude('c') }, "degraded as expected"},
	{"a failure during maintenance", []string{"abc", "def"}, "abde", func(r *healthRig) { r.announce("c") }, "degraded: 2 of 3"},
	{"maintenance of its own host", abc, "bc", func(r *healthRig) { r.announce("a") }, "unavailable: attached on a, which is down for maintenance"},

	{"a clone", abc, "abc", func(r *healthRig) { r.clone("o") }, "healthy"},
	{"a clone's origin lacks a replica", abc, "abdef", func(r *healthRig) { r.clone("o") }, "degraded: the clone's parent has 2 of 3"},
	{"one replica of an origin is enough to read", abc, "adef", func(r *healthRig) { r.clone("o") }, "degraded: the clone's parent has 1 of 3"},
	{"the origin of a clone's origin is down", abc, "def", func(r *healthRig) { r.clone("o"); r.clone("p") }, "unavailable: the clone's parent has 0 of 3"},
}

func (r *healthRig) expect(want string) {
	r.t.Helper()
	h := r.assessor().Health(r.kv, r.v())
	got := h.State
	if h.Expected {
		got += " as expected"
	}
	if got += ": " + h.Reason; !strings.HasPrefix(got, want) {
		r.t.Errorf("the volume is %q, want %q", got, want)
	}
}

func TestVolumeHealthFollowsTheEvidence(t *testing.T) {
	for _, c := range healthCases {
		t.Run(c.name, func(t *testing.T) {
			r := newHealthRig(t)
			r.create(&pb.CreateVolume{Replicas: uint32(len(c.chunks[0]))}, c.chunks...)
			r.pass()
			if r.up = c.up; c.happen != nil {
				c.happen(r)
			}
			r.pass()
			r.expect(c.want)
		})
	}
}

func TestRelabelledHostsShareARack(t *testing.T) {
	r := newHealthRig(t)
	label := func(rack string) {
		r.do(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "b", Labels: map[string]string{"rack": rack}}}}})
	}
	label("two")
	r.create(&pb.CreateVolume{Replicas: 2, Domain: "rack"}, "ab")
	r.pass()
	r.expect("healthy")
	label("one")
	r.expect("degraded: two replicas in rack one")
}

func TestEncryptedVolumeNeedsAHostWithItsKey(t *testing.T) {
	r := newHealthRig(t)
	r.create(&pb.CreateVolume{Replicas: 3, WrappedBy: "k"}, "bcd")
	r.clone("o")
	r.pass()
	r.expect("healthy")
	r.up = "bcdef"
	r.pass()
	r.expect("unavailable: no host that is up has the encryption key")
}

func TestVolumeInTooSmallAClusterIsDegraded(t *testing.T) {
	r := newHealthRig(t)
	r.create(&pb.CreateVolume{Domain: "rack"}, "a")
	r.pass()
	r.expect("degraded as expected: 1 of 3 replicas")
	if c, err := r.term.Census(r.now); err != nil || c.Health[state.Degraded] != 1 || c.Degraded+c.LastCopy != 0 {
		t.Errorf("it is to be counted, and to raise no alert: %+v, %v", c, err)
	}
}

// An attach counts as serving until the host's heartbeat can confirm it, and no longer.
func TestFreshAttachIsHealthyBeforeItsFirstHeartbeat(t *testing.T) {
	r := newHealthRig(t)
	r.now -= 9 * time.Second // the attach falls into the leader's first lease
	r.pass()
	r.create(&pb.CreateVolume{Replicas: 3}, "abc")
	r.expect("healthy")
	r.edit = func(req *pb.RenewRequest) { req.Leases = nil }
	r.pass()
	r.expect("unavailable")
}

// A host that had a volume earlier may still report why that attachment ended.
func TestTroubleOfAnEarlierAttachmentIsIgnored(t *testing.T) {
	r := newHealthRig(t)
	r.create(&pb.CreateVolume{Replicas: 3}, "abc")
	r.detach()
	r.report(&pb.VolumeTrouble{NotServing: "fenced"})
	r.elect("next")
	r.now -= 9 * time.Second // the attach falls into the leader's first lease
	r.pass()
	r.do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "a", Session: "gateway"}}})
	r.expect("healthy")
}

// A volume comes back to a host that still lists the attachment that was fenced there.
func TestTroubleOfAnEarlierEpochOnTheSameHostIsIgnored(t *testing.T) {
	r := newHealthRig(t)
	r.create(&pb.CreateVolume{Replicas: 3}, "abc")
	r.report(&pb.VolumeTrouble{NotServing: "fenced", Epoch: r.v().Epoch})
	r.pass()
	r.expect("unavailable")
	r.do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "a", Session: "gateway", AboveEpoch: r.v().Epoch}}})
	r.expect("healthy")
	r.pass()
	r.expect("healthy")
}

func TestNewLeaderDoesNotGuessHealth(t *testing.T) {
	r := newHealthRig(t)
	r.create(&pb.CreateVolume{Replicas: 3}, "abc")
	r.pass()
	r.elect("next")
	if _, err := r.term.Assessor(r.kv, r.now); status.Of(err) != status.Unavailable {
		t.Errorf("before any heartbeat: %v", err)
	}
	r.up = "bc"
	r.pass()
	r.expect("unavailable: attached on a, which is down")
}

func TestTenantsDoNotSeeWhatAHostReports(t *testing.T) {
	r := newHealthRig(t)
	r.create(&pb.CreateVolume{Replicas: 3}, "abc")
	r.report(&pb.VolumeTrouble{NotServing: "/etc/cairn/other.key is missing"})
	r.pass()
	a := r.assessor()
	a.ForTenant = true
	if h := a.Health(r.kv, r.v()); h.State != state.Unavailable || strings.Contains(h.Reason, "other.key") {
		t.Errorf("a tenant is told %v", h)
	}
}

// Metrics count by the same health, and leave out the space of hosts that are down.
func TestCensusCountsHealth(t *testing.T) {
	r := newHealthRig(t)
	r.create(&pb.CreateVolume{Replicas: 2}, "ab")
	r.pass()
	census := func(up string) *leader.Census {
		r.up = up
		r.pass()
		c, err := r.term.Census(r.now)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	if c := census("bc"); c.Health[state.Unavailable] != 1 || c.Unserved != 1 || c.CapacityBytes != 2<<40 {
		t.Errorf("with its host down: %+v", c)
	}
	if c := census("a"); c.Health[state.Degraded] != 1 || c.Degraded != 1 || c.LastCopy != 1 {
		t.Errorf("with a replica down: %+v", c)
	}
	r.announce("b")
	if c := census("a"); c.Health[state.Degraded] != 1 || c.Degraded != 0 || c.LastCopy != 0 {
		t.Errorf("with a replica in maintenance: %+v", c)
	}
}

func TestOnlyAChunkWithoutInSyncReplicaNeedsRecovery(t *testing.T) {
	r := newHealthRig(t)
	r.create(&pb.CreateVolume{Replicas: 1}, "a", "b")
	r.up = "a"
	for _, want := range []bool{false, true} {
		if r.pass(); r.assessor().Health(r.kv, r.v()).NeedsRecovery != want {
			t.Errorf("with the members %v, the need for a recovery is not %v", r.v().Members, want)
		}
		r.do(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: storeOf('b'), Incarnation: 2, Host: "b"}}}})
	}
}
