package leader

import (
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// maintenance finds detached volumes that need repair, a few per heartbeat, and assigns each to a
// host, normally one with an in-sync replica. Its state is in memory only. A new leader may pick
// another host, whose attach is then either refused or ends the first host's session.
type maintenance struct {
	mu    sync.Mutex        // guards all fields
	after map[string]uint64 // by host, the last volume examined; a shared position could skip the same volumes each time
	asked map[uint64]repairRequest
}

// repairRequest records that a host was asked to repair a volume.
type repairRequest struct {
	host string
	at   time.Duration
	keys bool // the request was only to verify keys or finish a rekey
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
	maintainAsked  = 2  // volumes assigned per heartbeat
	maintainAgain  = 30 * time.Second
)

// find returns work for a host: volumes to repair or whose keys to verify, cross-tenant clones to
// copy, and rekeys to finish. held reports whether a maintenance session's epoch is alive,
// hinted whether placement wants to move any of a volume's replicas, and up whether a host is up.
func (m *maintenance) find(kv state.KV, host string, now time.Duration, held func(*pb.Volume) bool, hinted func(uint64) bool, up func(string) bool) (repair, part, rekey []string) {
	if state.TakesNothing(state.HostByName(kv, host)) {
		return nil, nil, nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.asked == nil {
		m.after, m.asked = map[string]uint64{}, map[uint64]repairRequest{}
	}
	vs := state.VolumesAfter(kv, m.after[host], maintainLooked)
	delete(m.after, host)
	if len(vs) == maintainLooked {
		m.after[host] = vs[len(vs)-1].Id
	}
	for _, v := range vs {
		last, ok := m.asked[v.Id]
		idle := v.HolderSession == "" || v.Maintenance && !held(v)
		// A shrink postpones the flatten, because undoing it needs the origin. Repairs must not wait.
		parts := v.Parting && v.Origin.GetSizeBytes() <= v.SizeBytes && state.MayOpen(kv, v, host)
		open := idle && v.DeletedUnixNs == 0
		repairs := open && mayRepair(kv, v, host, up) && (state.NeedsMaintenance(kv, v) || hinted(v.Id) || behindInMerges(v))
		verifies := open && v.KeysUnverified && v.RestoredUnixNs == 0 && hasGood(v, host)
		rekeys := open && v.Rekeying && v.RestoredUnixNs == 0 && state.MayOpen(kv, v, host)
		switch {
		case !open || !parts && !repairs && !verifies && !rekeys:
			if ok && (now-last.at >= maintainAgain || last.keys && !v.KeysUnverified && !v.Rekeying) {
				delete(m.asked, v.Id)
			}
		case len(repair)+len(part)+len(rekey) < maintainAsked && (!ok || now-last.at >= maintainAgain):
			ask := repairRequest{host: host, at: now}
			switch {
			case parts: // the host that copies it is its writer, and also repairs it
				part = append(part, v.Name)
			case rekeys && !(repairs && last.keys): // alternate rekey and repair, because either may be stuck
				rekey, ask.keys = append(rekey, v.Name), true
			default:
				repair, ask.keys = append(repair, v.Name), !repairs
			}
			m.asked[v.Id] = ask
		}
	}
	return repair, part, rekey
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
	return drained || reachable && state.NeedsMaintenance(kv, v)
}
