package leader

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/risk"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// maintenance finds unserved volumes that need repair, a few per heartbeat, and assigns each to a
// host, normally one with an in-sync replica. Its state is in memory only. A new leader may pick
// another host, whose attach is then either refused or ends the first host's session.
type maintenance struct {
	mu    sync.Mutex        // guards all fields
	after map[string]uint64 // by host, the last volume examined; a shared position could skip the same volumes each time
	asked map[uint64]repairRequest
	queue map[string][]waiting // by host, the volumes that wait for a session there, by rank and then by age
	tried map[uint64]progress  // by volume, how far it was when its last session was requested

	damaged map[string]map[uint64][]string // by host and volume, the stores that cannot read some of its blocks
}

// repairFacts is what the leader knows beyond the state.
type repairFacts struct {
	held      func(*pb.Volume) bool // its epoch is alive
	abandoned func(*pb.Volume) bool // another host may stand in for its holder
	moves     func(*pb.Volume) bool // placement or an outage moves some of its replicas
	risk      func(*pb.Volume) risk.Risk
	up        func(host string) bool
}

// waiting is a volume in a host's queue.
type waiting struct {
	volume uint64
	rank   int // the replicas that it has left, or one of the constants below
}

const (
	rankUrgent = 0           // it is down to its last replica
	rankLast   = math.MaxInt // nothing can be copied, or its last session has achieved nothing
)

// progress changes when a volume's replicas do.
type progress struct {
	revision uint64
	left     int
	repair   pb.VolumeHealth_Repair
}

// rank returns a volume's place among the repairs. The caller holds m.mu.
func (m *maintenance) rank(v *pb.Volume, r risk.Risk) (int, progress) {
	switch now := (progress{v.Revision, r.Left, r.Repair}); {
	case !r.Rebuilds && !r.Resyncs, m.tried[v.Id] == now:
		return rankLast, now
	case r.Left <= 1 && v.Replicas > 1:
		return rankUrgent, now
	default:
		return r.Left, now
	}
}

// repairRequest records that a host was asked to repair a volume.
type repairRequest struct {
	host string
	at   time.Duration
	keys bool // the request was only to verify keys or finish a rekey

	revision uint64 // of the volume, if the request was for a session
	tries    int    // consecutive requests for the volume before this one
}

// noteDamage takes a host's damaged volumes from its heartbeat. Damage on another store is new, so
// the earlier tries do not count against it.
func (m *maintenance) noteDamage(host string, stores []*pb.StoreUsage) {
	m.mu.Lock()
	defer m.mu.Unlock()
	damaged := map[uint64][]string{}
	for _, u := range stores {
		for _, volume := range u.DamagedVolumes {
			damaged[volume] = append(damaged[volume], string(u.Store))
			if last, ok := m.asked[volume]; ok && !slices.Contains(m.damaged[host][volume], string(u.Store)) {
				last.tries = 0
				m.asked[volume] = last
			}
		}
	}
	if m.damaged == nil {
		m.damaged = map[string]map[uint64][]string{}
	}
	m.damaged[host] = damaged
}

// has reports whether a host was recently asked to repair a volume.
func (m *maintenance) has(volume uint64, host string, now time.Duration) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	a, ok := m.asked[volume]
	return ok && a.host == host && now-a.at < maintainAgain
}

const (
	maintainLooked = 64 // volumes examined per heartbeat
	maintainAsked  = 2  // repairs that a host runs at once, and other work assigned per heartbeat
	maintainUrgent = 4  // repairs at once, so that a last replica need not wait for long copies
	maintainAgain  = 30 * time.Second
	// A block may have no good copy, so the time between tries to repair damage doubles, up to about an hour.
	damageDoublings = 7
)

// chore is the kind of work that a host is asked to do on a detached volume.
type chore int

const (
	noChore chore = iota
	choreRepair
	choreVerify // a maintenance session that only verifies keys
	chorePart
	choreRekey
)

// find returns work for a host: volumes to repair or whose keys to verify, cross-tenant clones to
// copy, and rekeys to finish. active is the number of repairs that the host is busy with.
func (m *maintenance) find(kv state.KV, host string, active int, now time.Duration, f repairFacts) (repair, part, rekey []string) {
	if state.TakesNothing(state.HostByName(kv, host)) {
		return nil, nil, nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.asked == nil {
		m.after, m.asked, m.queue = map[string]uint64{}, map[uint64]repairRequest{}, map[string][]waiting{}
		m.tried = map[uint64]progress{}
	}
	vs := state.VolumesAfter(kv, m.after[host], maintainLooked)
	delete(m.after, host)
	if len(vs) == maintainLooked {
		m.after[host] = vs[len(vs)-1].Id
	}
	queue := m.queue[host]
	for _, v := range vs {
		switch c := m.due(kv, v, host, now, f); {
		case c == choreRepair || c == choreVerify:
			rank, _ := m.rank(v, f.risk(v))
			if i := slices.IndexFunc(queue, func(w waiting) bool { return w.volume == v.Id }); i >= 0 {
				queue[i].rank = rank
			} else {
				queue = append(queue, waiting{v.Id, rank})
			}
		case len(part)+len(rekey) == maintainAsked:
		case c == chorePart:
			part, m.asked[v.Id] = append(part, v.Name), repairRequest{host: host, at: now}
		case c == choreRekey:
			rekey, m.asked[v.Id] = append(rekey, v.Name), repairRequest{host: host, at: now, keys: true}
		}
	}
	slices.SortStableFunc(queue, func(a, b waiting) int { return cmp.Compare(a.rank, b.rank) })
	for looked := 0; len(queue) > 0 && looked < maintainLooked; looked++ {
		if busy := active + len(repair); busy >= maintainUrgent || busy >= maintainAsked && queue[0].rank != rankUrgent {
			break
		}
		v := state.VolumeByID(kv, queue[0].volume)
		if queue = queue[1:]; v == nil {
			continue
		}
		if c := m.due(kv, v, host, now, f); c == choreRepair || c == choreVerify {
			next := repairRequest{host: host, at: now, keys: c == choreVerify, revision: v.Revision}
			if last, ok := m.asked[v.Id]; ok {
				next.tries = last.tries + 1
			}
			if v.DeletedUnixNs > 0 { // another volume may have its name
				v.Name = fmt.Sprintf("id:%d", v.Id)
			}
			_, m.tried[v.Id] = m.rank(v, f.risk(v))
			repair, m.asked[v.Id] = append(repair, v.Name), next
		}
	}
	m.queue[host] = queue
	return repair, part, rekey
}

// due returns what a host can be asked to do on a volume now, and forgets a request that is over.
// The caller holds m.mu.
func (m *maintenance) due(kv state.KV, v *pb.Volume, host string, now time.Duration, f repairFacts) chore {
	last, ok := m.asked[v.Id]
	idle := v.HolderSession == "" || v.Maintenance && !f.held(v)
	open := idle && v.DeletedUnixNs == 0
	// A shrink postpones the flatten, because undoing it needs the origin. Repairs must not wait.
	parts := open && v.Parting && v.Origin.GetSizeBytes() <= v.SizeBytes && state.MayOpen(kv, v, host)
	kept := open || idle && v.RestoredUnixNs == 0
	rekeys := open && v.Rekeying && v.RestoredUnixNs == 0 && state.MayOpen(kv, v, host)
	// A host without a replica takes the repair's turn too, or it could try a stuck rekey for ever.
	repairs := kept && (rekeys && last.keys || mayRepair(kv, v, host, f.up)) && (state.NeedsMaintenance(kv, v) || f.moves(v) || open && behindInMerges(v))
	if !idle && host != v.HolderHost && f.abandoned(v) && mayRepair(kv, v, host, f.up) {
		r := f.risk(v)
		repairs = r.Rebuilds || r.Resyncs
	}
	verifies := open && v.KeysUnverified && v.RestoredUnixNs == 0 && hasGood(v, host)
	heals := kept && v.RestoredUnixNs == 0 && m.mayHeal(kv, v, host, f.up)
	repairs = repairs || heals && (!ok || now-last.at >= maintainAgain<<min(last.tries, damageDoublings))
	switch {
	case !parts && !repairs && !verifies && !rekeys:
		if was, tried := m.tried[v.Id]; tried && was.revision != v.Revision {
			delete(m.tried, v.Id)
		}
		pausing := ok && m.mayHeal(kv, v, last.host, f.up)
		if ok && !pausing && (now-last.at >= maintainAgain || last.keys && !v.KeysUnverified && !v.Rekeying) {
			delete(m.asked, v.Id)
		}
		return noChore
	case repairs && !parts && !rekeys && v.HolderSession == "" && last.revision > 0 && v.Revision > last.revision && f.moves(v):
		return choreRepair // its last session has made progress and ended, so the next moves need not wait
	case ok && now-last.at < maintainAgain:
		return noChore
	case parts: // the host that copies it is its writer, and also repairs it
		return chorePart
	case rekeys && !(repairs && last.keys): // alternate rekey and repair, because either may be stuck
		return choreRekey
	case repairs:
		return choreRepair
	}
	return choreVerify
}

// mayHeal reports whether a volume has damage that a host may repair: its own, or that of a host that is
// given no work. The caller holds m.mu.
func (m *maintenance) mayHeal(kv state.KV, v *pb.Volume, host string, up func(string) bool) bool {
	return slices.ContainsFunc(v.Members, func(on *pb.Member) bool {
		_, damaged := m.damaged[on.Host][v.Id]
		return damaged && on.InSync && (on.Host == host || up(on.Host) && state.TakesNothing(state.HostByName(kv, on.Host)))
	})
}

// mergeBacklog is the number of deleted snapshots for which a detached volume is attached to merge
// them. Fewer wait for its next attach, unless one is urgent.
const mergeBacklog = 8

func behindInMerges(v *pb.Volume) bool {
	if !slices.ContainsFunc(v.Layers, state.AwaitsMerge) || v.RestoredUnixNs > 0 {
		return false
	}
	children, n := map[uint32]int{}, 0
	for _, l := range slices.Backward(v.Layers) { // children come after their parent
		if l.HasParent {
			children[l.Parent]++
		}
		if state.AwaitsMerge(l) && children[l.Id] == 1 {
			if n++; l.Urgent || n >= mergeBacklog {
				return true
			}
		}
	}
	return false
}

// hasGood reports whether a host has an in-sync member of a volume.
func hasGood(v *pb.Volume, host string) bool {
	return slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return m.Host == host && m.InSync })
}

// mayRepair reports whether a host that is in service may be asked to repair a volume. That is
// normally one with an in-sync member. Hosts that are drained or in maintenance are given no work,
// so if all reachable in-sync members are on those, any host may. Members on a host in maintenance
// stay there, so only a missing or outdated replica is then a reason.
func mayRepair(kv state.KV, v *pb.Volume, host string, up func(string) bool) bool {
	if hasGood(v, host) || v.ChunkCount == 0 && len(v.Members) > 0 {
		return true
	}
	var reachable, drained bool
	for _, m := range v.Members {
		if !m.InSync || !up(m.Host) {
			continue
		}
		h := state.HostByName(kv, m.Host)
		if !state.TakesNothing(h) {
			return false
		}
		reachable = true
		drained = drained || h.Drained || state.StoreByID(kv, m.Store).GetRetired()
	}
	down := func(m *pb.Member) bool { return state.OutageOf(kv, m.Store) != nil }
	return drained || reachable && (state.NeedsMaintenance(kv, v) || slices.ContainsFunc(v.Members, down))
}
