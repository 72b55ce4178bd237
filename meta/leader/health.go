package leader

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/meta/risk"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file is the only place that computes volume health; commands, metrics, the API and the
// console show its result. Only the leader has all the evidence: where each chunk's replicas are
// and which are in sync (the state), and which hosts, stores and attachments work (heartbeats). The
// evidence is as old as the last heartbeat, at most upFor.

// attachGrace is how long a host's own attach counts as evidence that it serves the
// volume. After that, its heartbeat must renew the volume's lease.
const attachGrace = 5 * time.Second

// Assessor computes the health of volumes from the heartbeats of one moment. It is not
// safe for concurrent use.
type Assessor struct {
	// ForTenant omits the hosts' own error messages, which may name their files.
	ForTenant bool
	// WithLayouts adds each volume's layouts.
	WithLayouts bool

	view    *risk.Cluster
	term    *Term
	now     time.Duration
	hosts   map[string]hostEvidence
	stores  map[string]storeEvidence // by 16-byte id
	storeUp bool                     // at least one store is up
	keyed   []string                 // one host that is up for each distinct set of keys
	origins map[uint64]replication   // cache of the ancestors assessed so far
}

type hostEvidence struct {
	beat        *beat // nil: the host is down
	maintenance bool
	row         *pb.Host
}

type storeEvidence struct {
	up      bool
	damaged []uint64 // volumes with unreadable blocks, sorted
	host    *pb.Host
}

// Assessor collects the current evidence. It fails with status.Unavailable while a new
// leader still expects a host's first heartbeat, which takes at most upFor: a guess would
// either hide a dead host or raise an alarm at every election.
func (t *Term) Assessor(kv state.KV, now time.Duration) (*Assessor, error) {
	a := &Assessor{term: t, now: now, hosts: map[string]hostEvidence{}, stores: map[string]storeEvidence{}, origins: map[uint64]replication{}}
	keySets := map[string]bool{}
	for _, h := range state.Hosts(kv) {
		b, up := t.host(h.Name, now)
		if b == nil && up && t.silentFor(h.Name, now) < upFor {
			return nil, status.Errorf(status.Unavailable, "the metadata leader was just elected and has not heard from host %s yet: retry in %v", h.Name, upFor)
		}
		if !up {
			b = nil
		}
		a.hosts[h.Name] = hostEvidence{b, state.Away(h), h}
		if keys := fmt.Sprint(h.KeepsTags, h.Wraps); b != nil && !keySets[keys] {
			keySets[keys], a.keyed = true, append(a.keyed, h.Name)
		}
	}
	a.view = t.riskView(kv, now)
	for _, s := range state.Stores(kv) {
		b := a.hosts[s.Host].beat
		u, up := storeUp(b, b != nil, s.Id)
		a.stores[string(s.Id)] = storeEvidence{up, u.GetDamagedVolumes(), a.hosts[s.Host].row}
		a.view.Store(s.Id).Up, a.storeUp = up, a.storeUp || up
	}
	return a, nil
}

// Health assesses one volume. It reads the volume's layouts rather than its chunks, and each parent
// once for all its clones.
func (a *Assessor) Health(kv state.KV, v *pb.Volume) *pb.VolumeHealth {
	var trouble *pb.VolumeTrouble
	attached := v.HolderSession != "" && !v.Maintenance // a repair session serves no client
	if b := a.hosts[v.HolderHost].beat; attached && b != nil && !outdated(b.troubles[v.Id], v) {
		trouble = b.troubles[v.Id]
	}
	own := a.replication(kv, v, trouble.GetUnreachable())
	origin := a.worstOrigin(kv, v)
	unserved := ""
	if attached {
		unserved = a.unserved(v, trouble)
	}
	is := func(health string, cause pb.VolumeHealth_Cause, reason string) *pb.VolumeHealth {
		h := &pb.VolumeHealth{State: health, Cause: cause, Reason: reason, ReplicasLeft: uint32(own.Left), NeedsRecovery: own.Lost, Repair: a.repair(kv, v, own.Risk)}
		if h.Repair == pb.VolumeHealth_SCHEDULED {
			h.ReplaceAfterMs = a.term.replaceAfter(a.now).Milliseconds()
		}
		if a.WithLayouts {
			h.Layouts = own.layouts
		}
		return h
	}
	switch {
	case unserved != "":
		return is(state.Unavailable, pb.VolumeHealth_UNSERVED, unserved)
	case own.Left == 0:
		return is(state.Unavailable, pb.VolumeHealth_REPLICAS, own.String())
	case own.Needed > 0:
		return is(state.Unavailable, pb.VolumeHealth_REPLICAS, fmt.Sprintf("%s; writes need %d", own, own.Needed))
	case v.Origin != nil && origin.Left == 0:
		return is(state.Unavailable, pb.VolumeHealth_ORIGIN, "the clone's parent has "+origin.String())
	case !attached && !a.opens(kv, v):
		return is(state.Unavailable, pb.VolumeHealth_KEY, "no host that is up has the encryption key")
	case own.damagedOn != "" && own.Left == 1:
		return is(state.Unavailable, pb.VolumeHealth_DAMAGE, "the only replica, on "+own.damagedOn+", has unreadable blocks")
	case v.RestoredUnixNs > 0:
		return is(state.Unavailable, pb.VolumeHealth_CLOSED, "its metadata was restored or went back in time, so it is closed until `cairn volume trust`")
	}
	// The volume is at worst degraded. Unexpected causes are reported before expected ones.
	var found []*pb.VolumeHealth
	degraded := func(applies, expected bool, cause pb.VolumeHealth_Cause, reason func() string) {
		if applies {
			h := is(state.Degraded, cause, reason())
			h.Expected = expected
			found = append(found, h)
		}
	}
	degraded(own.lacks(), !own.unplanned, pb.VolumeHealth_REPLICAS, own.String)
	degraded(own.damagedOn != "", false, pb.VolumeHealth_DAMAGE, func() string { return "the replica on " + own.damagedOn + " has unreadable blocks" })
	degraded(origin.lacks(), !origin.unplanned, pb.VolumeHealth_ORIGIN, func() string { return "the clone's parent has " + origin.String() })
	degraded(origin.damagedOn != "", false, pb.VolumeHealth_ORIGIN, func() string { return "the clone's parent has unreadable blocks on " + origin.damagedOn })
	degraded(own.shared != "", false, pb.VolumeHealth_SHARED_DOMAIN, func() string { return own.shared })
	degraded(origin.shared != "", false, pb.VolumeHealth_SHARED_DOMAIN, func() string { return "the clone's parent has " + origin.shared })
	degraded(v.ReplicasWanted > v.Replicas, true, pb.VolumeHealth_WANTED, func() string {
		return fmt.Sprintf("%d of %d replicas: the others are created when more failure domains have space", v.Replicas, v.ReplicasWanted)
	})
	if len(found) == 0 {
		return is(state.Healthy, pb.VolumeHealth_NONE, "")
	}
	return found[max(0, slices.IndexFunc(found, func(h *pb.VolumeHealth) bool { return !h.Expected }))]
}

// outdated reports whether a host's report is about an earlier attachment of the volume. A host
// keeps listing a fenced attachment, also when the volume has come back to it.
func outdated(t *pb.VolumeTrouble, v *pb.Volume) bool { return t.GetEpoch() != 0 && t.Epoch < v.Epoch }

// unserved returns the reason why a volume's holder does not serve it, or "" if it does.
func (a *Assessor) unserved(v *pb.Volume, trouble *pb.VolumeTrouble) string {
	host, leases := a.hosts[v.HolderHost], a.term.leases
	on := "attached on " + v.HolderHost
	switch why := trouble.GetNotServing(); {
	case host.beat == nil && host.maintenance:
		return on + ", which is down for maintenance"
	case host.beat == nil:
		return on + ", which is down"
	case why != "" && a.ForTenant:
		return on + ", which does not serve it"
	case why != "":
		return on + ", which does not serve it: " + why
	case host.beat.session != v.HolderSession:
		return on + ", which restarted and has not attached it again"
	case host.beat.held[v.Id]:
		return ""
	case leases.clear(v) > a.now:
		return on + ", which waits for the lease of the previous host to expire"
	case leases.held(v, a.now) > 0 && time.Duration(a.term.cfg.Today(a.now)-v.AttachedUnixNs).Abs() < attachGrace:
		return ""
	}
	return on + ", which does not serve it"
}

// opens reports whether a host that is up has the keys of a volume and its ancestors.
func (a *Assessor) opens(kv state.KV, v *pb.Volume) bool {
	return v.WrappedBy == "" && v.Origin == nil || slices.ContainsFunc(a.keyed, func(host string) bool { return state.MayOpen(kv, v, host) })
}

// replication is the state of one volume's replicas.
type replication struct {
	risk.Risk
	layouts   *pb.Layouts
	wanted    int      // the configured count
	missing   []string // distinct reasons why replicas are unavailable
	unplanned bool     // planned maintenance does not explain all of them
	damagedOn string   // a host whose replica has unreadable blocks
	shared    string   // two replicas of a chunk that are in one failure domain
}

func (r replication) lacks() bool { return len(r.missing) > 0 }

// reasonsShown is the most reasons in one message.
const reasonsShown = 3

func (r replication) String() string {
	why := strings.Join(r.missing[:min(len(r.missing), reasonsShown)], ", ")
	if more := len(r.missing) - reasonsShown; more > 0 {
		why += fmt.Sprintf(" and %d more", more)
	}
	return fmt.Sprintf("%d of %d replicas reachable and in sync (%s)", r.Left, r.wanted, why)
}

func (r *replication) miss(why string, planned bool) {
	if r.unplanned = r.unplanned || !planned; !slices.Contains(r.missing, why) {
		r.missing = append(r.missing, why)
	}
}

// replication returns a volume's risk, with the reasons for it. unreachable lists the stores that
// its gateway cannot reach, whatever their own hosts report.
func (a *Assessor) replication(kv state.KV, v *pb.Volume, unreachable [][]byte) replication {
	r := replication{Left: int(v.Replicas), Repair: pb.VolumeHealth_NOT_NEEDED, wanted: int(v.Replicas)}
	if len(v.Members) == 0 { // nothing was written yet
		if !a.storeUp {
			r.Left = 0
			r.miss("no store is up", false)
		}
		return r
	}
	r.Risk, r.layouts = riskOf(kv, a.view, v, unreachable)
	for _, m := range v.Members {
		if state.Awaited(m) && r.Left >= r.wanted { // its chunks have been rebuilt
			continue
		}
		if why := a.absent(m, unreachable); why != "" {
			r.miss(why, a.hosts[m.Host].maintenance)
		} else if _, is := slices.BinarySearch(a.stores[string(m.Store)].damaged, v.Id); is {
			r.damagedOn = m.Host
		}
	}
	if r.Short {
		r.miss("the others are being created", false)
	}
	for _, set := range r.layouts.GetSets() {
		r.shared = cmp.Or(r.shared, a.sharedDomain(v, set.Stores))
	}
	return r
}

// sharedDomain describes two of a chunk's stores that are in one failure domain, or returns "".
// Placement never chooses those, but a disk can move to another host, and a host's labels can change.
func (a *Assessor) sharedDomain(v *pb.Volume, stores [][]byte) string {
	domain := func(store []byte) string { return state.Label(a.stores[string(store)].host, v.Domain) }
	for _, m := range v.Members {
		if state.Awaited(m) || state.Diverged(m) { // it may stay beside its successor
			stores = slices.DeleteFunc(slices.Clone(stores), func(id []byte) bool { return string(id) == string(m.Store) })
		}
	}
	for i, one := range stores {
		for _, other := range stores[:i] {
			if domain(one) == domain(other) {
				return fmt.Sprintf("two replicas in %s %s (stores %x and %x)", cmp.Or(v.Domain, "host"), domain(one), other[:4], one[:4])
			}
		}
	}
	return ""
}

// absent returns the reason why a member's replicas are unavailable, or "".
func (a *Assessor) absent(m *pb.Member, unreachable [][]byte) string {
	switch host := a.hosts[m.Host]; {
	case host.beat == nil && host.maintenance:
		return m.Host + " is down for maintenance"
	case host.beat == nil:
		return m.Host + " is down"
	case !a.stores[string(m.Store)].up:
		return "a store on " + m.Host + " is down"
	case state.Diverged(m):
		return m.Host + " has diverged"
	case !m.InSync:
		return m.Host + " is out of sync"
	case slices.ContainsFunc(unreachable, func(id []byte) bool { return string(id) == string(m.Store) }):
		return "the gateway cannot reach " + m.Host
	}
	return ""
}

// worstOrigin returns the replication of the clone's ancestor that has the fewest replicas left.
// All chunks of an ancestor count, even those that the clone has overwritten, because the metadata
// does not know which blocks a layer has.
func (a *Assessor) worstOrigin(kv state.KV, v *pb.Volume) replication {
	if v.GetOrigin() == nil {
		return replication{}
	}
	id := v.Origin.VolumeId
	if r, known := a.origins[id]; known {
		return r
	}
	r := replication{missing: []string{"it no longer exists"}, unplanned: true}
	if o := state.VolumeByID(kv, id); o != nil {
		r = a.replication(kv, o, nil)
		next := a.worstOrigin(kv, o)
		damagedOn, shared, unplanned := cmp.Or(r.damagedOn, next.damagedOn), cmp.Or(r.shared, next.shared), r.unplanned || next.unplanned
		if next.lacks() && (!r.lacks() || next.Left < r.Left) {
			r = next
		}
		r.damagedOn, r.shared, r.unplanned = damagedOn, shared, unplanned
	}
	a.origins[id] = r
	return r
}
