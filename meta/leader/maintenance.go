package leader

import (
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// maintenance finds volumes that nobody has attached and that need repair, a few at
// each renewal, and asks a host with a good copy to do it. It is a leader's
// memory: another leader may ask another host, whose attach is then refused or
// ends the first one's session.
type maintenance struct {
	mu    sync.Mutex // guards all fields
	after uint64     // the volume looked at last
	asked map[uint64]asking
}

// asking is a host that was asked to repair a volume.
type asking struct {
	host string
	at   time.Duration
	keys bool // it was only asked to verify keys, or to finish a rekey
}

// has reports whether a host was asked to repair a volume, and not long ago.
func (m *maintenance) has(volume uint64, host string, now time.Duration) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	a, ok := m.asked[volume]
	return ok && a.host == host && now-a.at < maintainAgain
}

const (
	maintainLooked = 64 // volumes looked at
	maintainAsked  = 2  // named in one answer
	maintainAgain  = 30 * time.Second
)

// find names volumes for a host to repair or to verify the keys of, clones to copy from another
// tenant's, and rekeys to finish. held
// says whether a maintenance session's epoch is alive, hinted whether placement wants
// anything of a volume.
func (m *maintenance) find(kv state.KV, host string, now time.Duration, held func(*pb.Volume) bool, hinted func(uint64) bool) (repair, part, rekey []string) {
	if state.TakesNothing(state.HostByName(kv, host)) {
		return nil, nil, nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.asked == nil {
		m.asked = map[uint64]asking{}
	}
	vs := state.VolumesAfter(kv, m.after, maintainLooked)
	m.after = 0
	if len(vs) == maintainLooked {
		m.after = vs[len(vs)-1].Id
	}
	for _, v := range vs {
		last, ok := m.asked[v.Id]
		idle := v.HolderSession == "" || v.Maintenance && !held(v)
		parts := v.Parting && state.MayOpen(kv, v, host)
		open := idle && v.DeletedUnixNs == 0
		repairs := open && hasGood(v, host) && (state.NeedsMaintenance(kv, v) || hinted(v.Id))
		verifies := open && v.KeysUnverified && v.RestoredUnixNs == 0 && hasGood(v, host)
		rekeys := open && v.Rekeying && v.RestoredUnixNs == 0 && state.MayOpen(kv, v, host)
		switch {
		case !open || !parts && !repairs && !verifies && !rekeys:
			if ok && (now-last.at >= maintainAgain || last.keys && !v.KeysUnverified && !v.Rekeying) {
				delete(m.asked, v.Id)
			}
		case len(repair)+len(part)+len(rekey) < maintainAsked && (!ok || now-last.at >= maintainAgain):
			ask := asking{host: host, at: now}
			switch {
			case parts: // the host that copies it is its writer, and also repairs it
				part = append(part, v.Name)
			case rekeys && !(repairs && last.keys): // they take turns: either may be stuck
				rekey, ask.keys = append(rekey, v.Name), true
			default:
				repair, ask.keys = append(repair, v.Name), !repairs
			}
			m.asked[v.Id] = ask
		}
	}
	return repair, part, rekey
}

// hasGood reports whether a host has a member that is in sync.
func hasGood(v *pb.Volume, host string) bool {
	return slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return m.Host == host && m.InSync })
}
