package health

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// findingCase is a fault that is applied to a healthy cluster, and the finding it must produce.
type findingCase struct {
	what     string
	harm     func(w *Cluster)
	severity string
	says     []string
}

var now = time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)

// healthyCluster returns a cluster of three machines without findings.
func healthyCluster() *Cluster {
	w := &Cluster{}
	for _, n := range []string{"1", "2", "3"} {
		w.Meta = append(w.Meta, MetaNode{Name: "meta-" + n, Role: "voter", State: "follower", Applied: 9, StateHash: "aa", FreeBytes: 9 << 30, Program: "aaa"})
		w.Hosts = append(w.Hosts, Host{Name: "host-" + n, Up: true, Answers: true, Program: "aaa", Labels: map[string]string{"rack": "r" + n}, Stores: []Store{{ID: strings.Repeat(n, 32), State: "ok", condition: pb.StoreUsage_OK, Capacity: 100 << 30, Used: 50 << 30, Live: 50 << 30, Room: proto.Uint64(50 << 30), WatchedMs: 600_000}}})
	}
	v := Volume{Name: "v", Replicas: 3, Holder: "host-1", Domain: "host", attachment: &pb.AttachmentStatus{Phase: pb.AttachmentStatus_SERVING}}
	for _, n := range []string{"1", "2", "3"} {
		v.Members = append(v.Members, Member{Store: strings.Repeat(n, 32), Host: "host-" + n, InSync: true})
	}
	w.Volumes = []Volume{v}
	return w
}

// judge gives the volume the leader's verdict.
func judge(w *Cluster, left uint32, repair pb.VolumeHealth_Repair) {
	w.Volumes[0].assessed = &pb.VolumeHealth{State: state.Degraded, ReplicasLeft: left, Repair: repair}
}

// Each fault produces a finding with the expected severity and text.
func TestFindingsSeverityAndText(t *testing.T) {
	if fs := Findings(healthyCluster(), now); len(fs) != 0 {
		t.Fatalf("a healthy cluster: %v", fs)
	}
	old := healthyCluster() // expired errors and finished retirements are not reported
	old.Volumes[0].errorCount, old.Volumes[0].lastErrorAt = 1, now.Add(-errorWindow).UnixNano()
	old.Hosts[0].Stores = append(old.Hosts[0].Stores, Store{ID: strings.Repeat("7", 32), State: "down", Retired: true})
	if fs := Findings(old, now); len(fs) != 0 {
		t.Fatalf("what is over: %v", fs)
	}
	for _, c := range slices.Concat(metaCases, hostCases, storeCases, volumeCases) {
		w := healthyCluster()
		c.harm(w)
		fs := Findings(w, now)
		if !slices.ContainsFunc(fs, func(f Finding) bool {
			return f.Severity == c.severity && !slices.ContainsFunc(c.says, func(s string) bool { return !strings.Contains(f.sentence(), s) })
		}) {
			t.Errorf("%s: found %+v, want a %s saying %q", c.what, fs, c.severity, c.says)
		}
	}
}

// metaCases are faults of metadata nodes.
var metaCases = []findingCase{
	{"a metadata node away", func(w *Cluster) { w.Meta[1].State, w.Meta[1].Heard = "unreachable", "then" }, Critical, []string{"meta-2", "2 of 3", "since then", "one more failure loses the quorum"}},
	{"one of five away", func(w *Cluster) {
		w.Meta = append(w.Meta, w.Meta[0], w.Meta[2])
		w.Meta[1].State = "unreachable"
	}, Warning, []string{"4 of 5", "survives 1 more failure"}},
	{"no quorum", func(w *Cluster) { w.Meta[1].State, w.Meta[2].State = "unreachable", "unreachable" }, Critical, []string{"no change is possible; guests"}},
	{"states that differ", func(w *Cluster) { w.Meta[2].StateHash = "bb" }, Critical, []string{"different states", "command 9"}},
	{"an upgrade half done", func(w *Cluster) {
		w.Meta[0].Knows, w.Meta[1].Knows, w.Meta[2].Knows = 2, 1, 2
		w.Meta[0].Uses = 1
	}, Notice, []string{"supports state version 2, and meta-2 (1)", "uses version 1", "upgrade the remaining nodes"}},
	{"a metadata disk", func(w *Cluster) { w.Meta[0].FreeBytes = 100 << 20 }, Critical, []string{"100 MiB left"}},
	{"a metadata node's clock", func(w *Cluster) { w.Meta[1].ClockMs = 3_600_000 }, Warning, []string{"meta-2 is 1h0m0s ahead", "nothing is deleted early"}},
}

// hostCases are faults of hosts, their clocks and their versions.
var hostCases = []findingCase{
	{"a guard that does not run", func(w *Cluster) { w.Hosts[1].VMsTrouble = "stand still: why" }, Warning, []string{"VMs of host host-2 stand still: why", "cairn-guard"}},
	{"a key that is not everywhere", func(w *Cluster) {
		w.Volumes[0].Key, w.Hosts[0].Keys, w.Hosts[1].Keys = "acme", map[string]string{"acme": "a"}, map[string]string{"acme": "a"}
	}, Notice, []string{"key acme is not on host-3", "cannot fail over to every host", "v;", "[[key]]"}},
	{"a key that no host has", func(w *Cluster) { w.Volumes[0].Key = "acme" }, Critical, []string{"no host that is up has key acme", "cannot be read: v", "[[key]]"}},
	{"a host that refuses VMs", func(w *Cluster) { w.Hosts[1].VMsOpen, w.Hosts[1].VMsRefused = "no namespaces", true }, Warning, []string{"host-2 starts no VMs", "no namespaces", "require_vm_isolation = false"}},
	{"VMs without limits", func(w *Cluster) { w.Hosts[1].VMsUnlimited = "no cgroups" }, Info, []string{"host-2 run without memory and process limits: no cgroups"}},
	{"a metadata node that stays root", func(w *Cluster) { w.Meta[1].RunsAsRoot = "no user" }, Info, []string{"meta-2 runs as root: no user"}},
	{"two keys of one name", func(w *Cluster) {
		w.Volumes[0].Key = "acme"
		for i, mark := range []string{"a", "b", "a"} {
			w.Hosts[i].Keys = map[string]string{"acme": mark}
		}
	}, Warning, []string{"2 different keys named acme", "one on host-1, host-3; one on host-2", "Do not overwrite", "cairn key adopt acme"}},
	{"a key that is not the cluster's", func(w *Cluster) {
		w.Volumes[0].Key = "acme"
		for i, mark := range []string{"a", "b", "a"} {
			w.Hosts[i].Keys = map[string]string{"acme": mark}
		}
		w.Hosts[1].WrongKeys = []string{"acme"}
	}, Warning, []string{"key acme on host-2 is not the cluster's", "Do not overwrite", "old_files", "from host-1"}},
	{"no host yet", func(w *Cluster) { w.Hosts, w.Volumes = nil, nil }, Warning, []string{"no host has joined", "no volume can be created", "cairn-host"}},
	{"a host down", func(w *Cluster) {
		w.Hosts[0].Up, w.Hosts[0].LastSeenMs = false, 65_000
		judge(w, 2, pb.VolumeHealth_NO_DOMAIN)
	}, Warning,
		[]string{"host-1 is down", units.Time(now.Add(-65 * time.Second).UnixNano()), "with a replica offline: v;", "not served: v", "too few other hosts are in service", "--takeover"}},
	{"a host down as announced", func(w *Cluster) {
		w.Hosts = append(w.Hosts, Host{Name: "spare", Up: true, Stores: []Store{{ID: strings.Repeat("9", 32), Host: "spare", State: "ok", condition: pb.StoreUsage_OK, Capacity: 1 << 40}}})
		w.Hosts[0].Up, w.Hosts[0].LastSeenMs, w.Hosts[0].Away, w.Volumes[0].Holder = false, 65_000, "noon", "host-2"
		w.Volumes[0].assessed = &pb.VolumeHealth{State: "degraded", Expected: true, ReplicasLeft: 2, Repair: pb.VolumeHealth_AFTER_MAINTENANCE}
	}, Notice, []string{"host-1 is down, in maintenance until noon", "on other stores after the maintenance window"}},
	{"another host down during a maintenance", func(w *Cluster) {
		w.Hosts[0].Up, w.Hosts[1].Up, w.Hosts[0].Away = false, false, "noon"
	}, Critical, []string{"2 of its 3 stores", "host-1: host in maintenance", "only one in-sync replica"}},
	{"a drained host", func(w *Cluster) {
		w.Hosts, w.Volumes[0].Members[2].Host = append(w.Hosts, Host{Name: "host-4", Drained: true, Up: true}), "host-3"
	}, Notice, []string{"host-4", "holds no data", "resume"}},
	{"a drain with nowhere to go", func(w *Cluster) {
		w.Hosts[2].Drained = true
		judge(w, 3, pb.VolumeHealth_NO_DOMAIN)
	}, Warning, []string{"replicas of v", "cannot finish", "the 2 hosts in service", "new data only if no other", "new chunks of v are still placed there"}},
	{"a drain with a rack too few", func(w *Cluster) {
		judge(w, 3, pb.VolumeHealth_NO_DOMAIN)
		w.Hosts, w.Volumes[0].Domain = append(w.Hosts, Host{Name: "host-4", Up: true, Labels: map[string]string{"rack": "r2"}, Stores: w.Hosts[1].Stores}), "rack"
		w.Hosts[2].Drained = true
	}, Warning, []string{"cannot finish", "the 2 racks in service"}},
	{"a drain of the host that has it attached", func(w *Cluster) {
		w.Hosts = append(w.Hosts, Host{Name: "host-4", Up: true, Stores: w.Hosts[2].Stores})
		w.Hosts[0].Drained = true
	}, Notice, []string{"attached there: v", "--hand-over"}},
	{"a key service that does not answer", func(w *Cluster) {
		w.Hosts[1].Keys = map[string]string{"kms": "service"}
		w.Hosts[1].KeyTroubles = []KeyTrouble{{Key: "kms", Why: "key kms: /bin/kms has not answered in 10s", Since: "monday"}}
	}, Warning, []string{"host host-2 cannot use key kms: /bin/kms has not answered", "since monday", "cannot be served there", "every minute"}},
	{"VMs that are not isolated", func(w *Cluster) { w.Hosts[1].VMsOpen = "no namespaces" }, Notice, []string{"not isolated from host host-2: no namespaces", "escapes from QEMU", "as root"}},
	{"a cluster that is half secured", func(w *Cluster) { w.Keys = &pb.Trust{Mode: "accept"} }, Notice, []string{"without credentials are still accepted", "secure --require"}},
	{"a host that hangs", func(w *Cluster) { w.Hosts[1].Silent, w.Hosts[1].Control = true, "h2:1" }, Warning, []string{"host-2 sends heartbeats but does not respond", "h2:1"}},
	{"a host whose silence the leader has read of", func(w *Cluster) {
		w.Hosts[0].Up, w.Hosts[0].LastSeenMs, w.Hosts[0].downUnixNs = false, -1, now.UnixNano()
	}, Warning,
		[]string{"since " + units.Time(now.UnixNano()) + " at the latest"}},
	{"a host's clock", func(w *Cluster) { w.Hosts[1].ClockMs = -93_000 }, Notice, []string{"clock of host host-2 is 1m33s behind"}},
	{"this machine's clock", func(w *Cluster) {
		for i := range w.Hosts {
			w.Hosts[i].ClockMs, w.Meta[i].ClockMs = 60_000, 61_000
		}
		w.Meta[2].ClockMs = 0
	}, Notice, []string{"this machine is 1m0s behind that of most", "off by the same amount"}},
	{"and one that is off from the others", func(w *Cluster) {
		for i := range w.Hosts {
			w.Hosts[i].ClockMs, w.Meta[i].ClockMs = 60_000, 60_000
		}
		w.Meta[2].ClockMs = 0
	}, Warning, []string{"meta-3 is 1m0s behind the majority's"}},
	{"programs", func(w *Cluster) { w.Hosts[1].Program, w.Meta[0].Program = "bbb", "" }, Notice, []string{"aaa on meta-2, meta-3, host-1, host-3; an unknown version on meta-1; bbb on host-2", "upgrade is incomplete"}},
}

// storeCases are faults of stores, and shortages of free space.
var storeCases = []findingCase{
	{"a failed store", func(w *Cluster) {
		judge(w, 2, pb.VolumeHealth_NO_DOMAIN)
		w.Hosts[1].Stores[0].State, w.Hosts[1].Stores[0].condition = "failed: EIO", pb.StoreUsage_FAILED
	}, Warning, []string{"store 22222222", "EIO", "serve: v;", "store drain 22222222", "without a new disk"}},
	{"a failed store since its copy was out", func(w *Cluster) {
		w.Hosts[1].Stores[0].State, w.Hosts[1].Stores[0].condition = "failed: EIO", pb.StoreUsage_FAILED
		w.Volumes[0].Members[1].InSync, w.Volumes[0].Members[1].OutUnixNs = false, now.UnixNano()
	}, Warning, []string{"store 22222222", "since " + units.Time(now.UnixNano())}},
	{"a hung store", func(w *Cluster) {
		s := &w.Hosts[1].Stores[0]
		s.State, s.condition, s.Disk = "hung: for 30 s", pb.StoreUsage_HUNG, Disk{"/dev/sdb", "M", "S1"}
	}, Warning, []string{"store 22222222 on host host-2: hung", "serial S1", "kernel log"}},
	{"a replica on a hung store", func(w *Cluster) {
		s := &w.Hosts[1].Stores[0]
		s.State, s.condition, w.Volumes[0].Members[1].InSync = "hung: for 30 s", pb.StoreUsage_HUNG, false
	}, Warning, []string{"22222222 on host-2: hung", "resync when their stores are back"}},
	{"a slow store", func(w *Cluster) {
		s := &w.Hosts[1].Stores[0]
		s.Host, s.slowIO, s.Disk = "host-2", true, Disk{"/dev/sdb", "M", "S1"}
	}, Warning, []string{"store 22222222 on host host-2 is slow", "serial S1"}},
	{"a replica on a slow store", func(w *Cluster) {
		w.Hosts[1].Stores[0].slowIO, w.Volumes[0].Members[1].InSync = true, false
	}, Warning, []string{"22222222 on host-2: its disk is slow", "resync when their stores are back"}},
	{"a replica on a disk that has just begun to hang", func(w *Cluster) {
		s := &w.Hosts[1].Stores[0]
		s.stalled, s.Disk, w.Volumes[0].Members[1].InSync = true, Disk{"/dev/sdb", "M", "S1"}, false
	}, Warning, []string{"22222222 on host-2: its disk does not respond in time", "serial S1", "resync when their stores are back"}},
	{"a store that its host has not open", func(w *Cluster) {
		w.Hosts[1].Stores[0].State, w.Hosts[1].Stores[0].condition = "down", pb.StoreUsage_UNSPECIFIED
	}, Warning, []string{"store 22222222: host host-2 is up but has not opened it"}},
	{"a retired store", func(w *Cluster) {
		w.Hosts = append(w.Hosts, Host{Name: "host-4", Up: true, Stores: w.Hosts[2].Stores})
		w.Hosts[1].Stores[0].Retired = true
	}, Notice, []string{"store 22222222 on host host-2 is retired", "replicas of v"}},
	{"a retired store with no other place", func(w *Cluster) { w.Hosts[1].Stores[0].Retired = true }, Warning, []string{"new data only if no other", "new chunks of v are still placed there", "cannot be emptied", "the 2 hosts in service", "cairn store resume 22222222"}},
	{"an empty retired store", func(w *Cluster) {
		w.Hosts[1].Stores = append(w.Hosts[1].Stores, Store{ID: strings.Repeat("7", 32), State: "ok", condition: pb.StoreUsage_OK, Retired: true})
	}, Notice, []string{"store 77777777", "`cairn store rm 77777777` before you pull its disk"}},
	{"a store at 76 %", func(w *Cluster) { w.Hosts[1].Stores[0].fillTo(76) }, Notice, []string{"76 % full", "usage is not growing"}},
	{"a store at 86 % that fills", func(w *Cluster) {
		s := &w.Hosts[1].Stores[0]
		s.fillTo(86)
		s.FillRate = 1 << 20
	}, Warning, []string{"86 % full", "full in 3h59m0s"}},
	{"a store short of room for new data", func(w *Cluster) {
		s := &w.Hosts[1].Stores[0]
		s.Used, s.Live, s.Room = 99<<30, 80<<30, proto.Uint64(10<<30) // the difference is reclaimable by compaction
	}, Warning, []string{"store 22222222 on host host-2 is 88 % full: 10 GiB left for new data", "ENOSPC", "cairn df"}},
	{"a store without room for new data", func(w *Cluster) {
		s, m := &w.Hosts[1].Stores[0], &w.Volumes[0].Members[1]
		s.Live, s.Room, m.InSync = 80<<30, proto.Uint64(0), false
	}, Warning, []string{"1 of its 3 stores", "22222222 on host-2: full, while the other replicas have space"}},
	{"a full file system under a store", func(w *Cluster) {
		s := &w.Hosts[1].Stores[0]
		s.Live, s.Room, s.below, s.State, s.condition = 1<<30, proto.Uint64(0), true, "no room: the file system under the store is full", pb.StoreUsage_NO_SPACE
	}, Critical, []string{"0 B left for new data: the file system under the store is full", "free space in that file system"}},
	{"a pool that a leader just hears of", func(w *Cluster) {
		for i := range w.Hosts {
			w.Hosts[i].Stores[0].fillTo(76)
			w.Hosts[i].Stores[0].WatchedMs = 0
		}
	}, Notice, []string{"the pool is 76 %", "not known yet"}},
	{"a full pool with a store away", func(w *Cluster) {
		for i := range w.Hosts {
			w.Hosts[i].Stores[0].fillTo(86)
		}
		w.Hosts[0].Stores[0].Used, w.Hosts[0].Stores[0].State, w.Hosts[0].Stores[0].condition = 0, "down", pb.StoreUsage_UNSPECIFIED
	}, Warning, []string{"the pool is 86 % full: 172 GiB of 200 GiB"}},
	{"a pool whose segments hold much garbage", func(w *Cluster) {
		for i := range w.Hosts {
			s := &w.Hosts[i].Stores[0]
			s.Used, s.Live, s.Room = 130<<30, 76<<30, proto.Uint64(24<<30)
		}
	}, Notice, []string{"the pool is 76 % full: 228 GiB of 300 GiB"}},
	{"a pool at 95 %", func(w *Cluster) {
		for i := range w.Hosts {
			w.Hosts[i].Stores[0].fillTo(95)
		}
		w.Mark = &pb.PoolMark{Percent: 95, UnixNs: now.UnixNano()}
	}, Critical, []string{"the pool is 95 % full", "since " + units.Time(now.UnixNano())}},
	{"a purge that does not come", func(w *Cluster) { w.Late = 3 * time.Hour }, Warning, []string{"3h0m0s ago", "not released", "cairn meta ls"}},
	{"a quota", func(w *Cluster) { w.Tenants = []Tenant{{Name: "acme", Logical: 96, LogicalQuota: 100}} }, Notice, []string{"tenant acme", "96 %"}},
}

// volumeCases are faults of volumes, their replicas and their clients.
var volumeCases = []findingCase{
	{"a volume that wants more copies", func(w *Cluster) {
		w.Hosts[2].Stores[0].State, w.Hosts[2].Stores[0].condition = "down", pb.StoreUsage_UNSPECIFIED
		w.Volumes[0].Replicas, w.Volumes[0].Wanted = 2, 3
	}, Notice, []string{"2 replicas instead of 3: v", "more than 2 hosts"}},
	{"one that has a copy in every host", func(w *Cluster) {
		w.Hosts = w.Hosts[:2]
		w.Volumes[0].Replicas, w.Volumes[0].Wanted, w.Volumes[0].Members = 2, 3, w.Volumes[0].Members[:2]
	}, Info, []string{"2 replicas instead of 3: v", "more than 2 hosts"}},
	{"one that has room and gets none", func(w *Cluster) { w.Volumes[0].Replicas, w.Volumes[0].Wanted = 1, 3 }, Notice,
		[]string{"1 replica instead of 3: v", "a quota", "volume set v --replicas 3"}},
	{"damage that others have whole", func(w *Cluster) { w.Volumes[0].Members[1].BadBlocks = 7 }, Warning, []string{"volume v: its replica on host host-2 (store 22222222) has 7 damaged blocks", "read from the other replicas", "within a minute"}},
	{"damage beside an offline store", func(w *Cluster) { w.Volumes[0].Members[1].BadBlocks, w.Hosts[2].Up = 7, false }, Warning,
		[]string{"7 damaged blocks", "store 33333333 on host-3 is offline", "store drain 33333333 --accept-loss"}},
	{"damage of a free volume", func(w *Cluster) { w.Volumes[0].Members[1].BadBlocks, w.Volumes[0].Holder = 7, "" }, Warning, []string{"volume attach v"}},
	{"damage of the only copy", func(w *Cluster) {
		w.Volumes[0].Members, w.Volumes[0].Replicas = w.Volumes[0].Members[:1], 1
		w.Volumes[0].Members[0].BadBlocks = 7
	}, Critical, []string{"7 damaged blocks", "I/O error", "backup", "store show 11111111"}},
	{"damage where the others are away", func(w *Cluster) {
		w.Volumes[0].Members[0].BadBlocks = 7
		w.Hosts[1].Up, w.Hosts[2].Up = false, false
	}, Critical, []string{"no other replica is available"}},
	{"writes that have too few places", func(w *Cluster) {
		v := &w.Volumes[0]
		v.Replicas, v.errorCount, v.lastErrorAt, v.lastError = 4, 3, now.UnixNano(), status.NoSpace.String()
	}, Warning, []string{"needs 4 failure domains, and stores are in service in 3 hosts"}},
	{"errors of a guest", func(w *Cluster) {
		v := &w.Volumes[0]
		v.errorCount, v.lastErrorAt, v.lastError = 3, now.UnixNano(), status.Corrupt.String()
	}, Critical, []string{"volume v: client requests failed", "3 in total, the last at " + units.Time(now.UnixNano()), "store show"}},
	{"errors with a reason", func(w *Cluster) {
		v := &w.Volumes[0]
		v.errorCount, v.lastErrorAt, v.lastError, v.attachment = 3, now.UnixNano(), status.IO.String(), &pb.AttachmentStatus{State: "serving: it is encrypted", Phase: pb.AttachmentStatus_SERVING, Problem: "it is encrypted"}
	}, Critical, []string{"volume v: client requests failed", "it is encrypted"}},
	{"no room for a guest", func(w *Cluster) {
		v := &w.Volumes[0]
		v.errorCount, v.lastErrorAt, v.lastError = 3, now.UnixNano(), status.NoSpace.String()
	}, Warning, []string{"cairn df"}},
	{"a volume that waits", func(w *Cluster) {
		w.Volumes[0].attachment = &pb.AttachmentStatus{State: "attaching: waiting for a member", Phase: pb.AttachmentStatus_ATTACHING, Problem: "waiting for a member"}
	}, Critical, []string{"volume v is not served on host host-1", "waiting for a member"}},
	{"a full store under a volume", func(w *Cluster) { w.Volumes[0].full, w.Volumes[0].fullOn = 3, []string{"host-2"} }, Critical, []string{"volume v: writes are waiting for free space on host-2 (3 requests)"}},
	{"no copy to be reached", func(w *Cluster) {
		judge(w, 0, pb.VolumeHealth_NO_DOMAIN)
		for i := range w.Hosts {
			w.Hosts[i].Up, w.Hosts[i].LastSeenMs = false, 5_000
		}
	}, Critical, []string{"volume v: 3 of its 3 stores", "11111111 on host-1: host down", "reads and writes wait", "cannot be rebuilt elsewhere", "in 0 hosts", units.Time(now.Add(-5 * time.Second).UnixNano())}},
	{"a copy that catches up", func(w *Cluster) {
		m := &w.Volumes[0].Members[1]
		m.InSync, m.State, m.JoinedBytes = false, "joining", 5<<20
	}, Warning, []string{"resyncing", "22222222 on host-2 has received 5 MiB"}},
	{"a copy out", func(w *Cluster) {
		judge(w, 2, pb.VolumeHealth_SCHEDULED)
		m := &w.Volumes[0].Members[1]
		m.InSync, m.OutUnixNs = false, now.UnixNano()
	}, Warning, []string{"1 of its 3 stores", "22222222 on host-2: healthy, but unreachable from host-1", "2 in-sync replicas left", "host-1 can reach the data address of host-2", "replace_after"}},
	{"a copy out in a maintenance session", func(w *Cluster) {
		w.Volumes[0].Members[1].InSync, w.Volumes[0].attachment = false, nil
	}, Warning, []string{"(22222222 on host-2)"}},
	{"two copies out of a free volume", func(w *Cluster) {
		w.Volumes[0].Members[0].InSync, w.Volumes[0].Members[1].InSync, w.Volumes[0].Holder = false, false, ""
	}, Critical, []string{"only one in-sync replica", "volume attach v"}},
	{"no copy in sync any more", func(w *Cluster) {
		v := &w.Volumes[0]
		v.Allocated, v.Holder = 1<<20, ""
		for i := range v.Members {
			v.Members[i].InSync, v.Members[i].State = false, "joining"
		}
	}, Critical, []string{"volume v has no in-sync replica", "cannot resync automatically", "`cairn volume recover v`"}},
	{"a part without a copy in sync", func(w *Cluster) { w.Volumes[0].lost = 2 }, Critical, []string{"volume v has 2 chunks without an in-sync replica", "volume recover v", "volume detach v --force"}},
	{"a recovered volume", func(w *Cluster) {
		w.Volumes[0].Recovered = &Recovered{Time: "then", Who: "ann", Loss: "little"}
	}, Warning, []string{"volume v was recovered", "by ann", "since then", "little", "volume trust v"}},
	{"a closed volume", func(w *Cluster) { w.Volumes[0].Closed = true }, Warning, []string{"volume trust v"}},
}

func TestWhenFullNeverSaysZeroSeconds(t *testing.T) {
	for room, want := range map[uint64]string{0: "no space is left", 1: "full in 1m0s"} {
		if got := whenFull(room, 1<<20, time.Hour); !strings.HasSuffix(got, want) {
			t.Errorf("%d bytes free: %s", room, got)
		}
	}
}

// fillTo fills a store of 100 GiB.
func (s *Store) fillTo(percent uint64) {
	s.Used, s.Live, s.Room = percent<<30, percent<<30, new((100-percent)<<30)
}
