// This file tracks resyncs and store rebuilds, and estimates their remaining time.

package history

import "slices"

// Copy is an out-of-sync replica of a volume on one store.
type Copy struct {
	Volume, Host, Store string
	Joining             bool   // it is resyncing
	Bytes               uint64 // sent to it so far
	Left, All           uint64 // chunks still to compare, and the initial number
	Ms                  uint64 // time since the resync began
}

// Store is a sample of one store.
type Store struct {
	Host, ID string
	Lost     bool   // it is down
	Leaves   bool   // it is retired or its host is drained; if Lost, its chunks are being rebuilt elsewhere
	Live     uint64 // bytes stored; if Lost, the full size of the chunks assigned to it
	Unknown  bool   // it exists, but its state is unknown at the moment
}

// Rebuild is a current or past resync of a replica, or the evacuation or rebuild of a store.
type Rebuild struct {
	_ struct{} `doc:"a resync of a replica, or the drain or rebuild of a store"`

	Volume  string `json:"volume" doc:"name of the volume; empty if all data moves off the store"`
	Host    string `json:"host" doc:"name of the host"`
	Store   string `json:"store" doc:"ID of the store"`
	Lost    bool   `json:"lost" doc:"whether the store is offline, so that its data comes from other replicas"`
	State   string `json:"state" enum:"running,done,broken off,unknown" doc:"its state"`
	Began   int64  `json:"began" doc:"when it began, in Unix seconds"`
	TookMs  int64  `json:"tookMs" doc:"duration, or the time so far if it has not ended"`
	Bytes   uint64 `json:"sentBytes" doc:"bytes copied so far"`
	Percent uint64 `json:"percent" doc:"how much is done"`
	LeftMs  int64  `json:"leftMs" doc:"estimated time until it is complete; 0 if that is unknown"`
	SaidMs  int64  `json:"estimatedMs" doc:"first estimate of the total duration; 0 if there was none"`

	LeftBytes uint64 `json:"leftBytes" doc:"bytes that remain to be copied"` // for a resync, assuming that the remaining chunks differ as much as the earlier ones
	Rate      uint64 `json:"bytesPerSecond" doc:"average rate so far"`
}

// note records the progress. left and all may be in any common unit.
func (r *Rebuild) note(sent, left, all, ms uint64) {
	r.TookMs, r.Bytes, r.LeftMs = int64(ms), sent, EstimateMs(left, all, ms)
	r.Percent, r.Rate = (all-min(left, all))*100/max(all, 1), sent*1000/max(ms, 1)
	if r.SaidMs == 0 && r.LeftMs > 0 && left > 0 { // an estimate at the very end is worthless
		r.SaidMs = r.TookMs + r.LeftMs
	}
}

func (r *Rebuild) end(state string, now int64) {
	r.State, r.TookMs, r.LeftMs, r.LeftBytes = state, max(0, now-r.Began)*1000, 0, 0
	if state == "done" {
		r.Percent = 100
	}
}

// minEstimateMs is how long a rebuild must run before its rate is meaningful.
const minEstimateMs = 2000

// EstimateMs estimates the remaining time of a resync from its rate so far. It returns 0 if it is
// too early to tell.
func EstimateMs(left, all, ms uint64) int64 {
	if left < all && ms >= minEstimateMs {
		return int64(max(1, Rest(ms, left, all)))
	}
	return 0
}

// Rest extrapolates the cost of the remaining work from spent, the cost of the completed work. It
// returns 0 if nothing is complete yet.
func Rest(spent, left, all uint64) uint64 {
	if left >= all {
		return 0
	}
	return uint64(float64(spent) * float64(left) / float64(all-left))
}

const maxRebuilds = 500 // the oldest finished ones are dropped first

// Copies records a sample of the out-of-sync replicas. known reports whether the sample covers a
// volume at all.
func (l *Log) Copies(now int64, out []Copy, known func(volume string) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.rebuilds {
		r := &l.rebuilds[i]
		if r.State != "running" || r.Volume == "" {
			continue
		}
		at := slices.IndexFunc(out, func(c Copy) bool { return c.Volume == r.Volume && c.Store == r.Store })
		switch {
		case at >= 0 && out[at].Joining:
			continue
		case at >= 0:
			r.end("broken off", now)
		case !known(r.Volume):
			r.end("unknown", now)
		default:
			r.end("done", now)
		}
	}
	for _, c := range out {
		if !c.Joining {
			continue
		}
		r := l.running(c.Volume, c.Store)
		if r == nil {
			r = l.add(Rebuild{Volume: c.Volume, Host: c.Host, Store: c.Store, Began: now - int64(c.Ms/1000)})
		}
		r.note(c.Bytes, c.Left, c.All, c.Ms)
		r.LeftBytes = Rest(c.Bytes, c.Left, c.All)
	}
}

// Stores records a sample of all stores of the cluster.
func (l *Log) Stores(now int64, all []Store) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.rebuilds {
		// A store can be removed only when it has no replica left, which may happen between two
		// samples.
		if r := &l.rebuilds[i]; r.State == "running" && r.Volume == "" && !slices.ContainsFunc(all, func(s Store) bool { return s.ID == r.Store }) {
			r.Bytes += r.LeftBytes
			r.end("done", now)
		}
	}
	for _, s := range all {
		r := l.running("", s.ID)
		switch {
		case s.Unknown:
		case r == nil && s.Leaves && s.Live > 0:
			l.add(Rebuild{Host: s.Host, Store: s.ID, Lost: s.Lost, Began: now, LeftBytes: s.Live})
		case r == nil:
		case s.Lost != r.Lost, !s.Leaves && !s.Lost: // a lost store has no active rebuild between two volumes
			r.end("broken off", now)
		default:
			whole := max(r.Bytes+r.LeftBytes, s.Live)
			r.note(whole-s.Live, s.Live, whole, uint64(max(0, now-r.Began))*1000)
			if r.LeftBytes = s.Live; s.Live == 0 {
				r.end("done", now)
			}
		}
	}
}

func (l *Log) running(volume, store string) *Rebuild {
	i := slices.IndexFunc(l.rebuilds, func(r Rebuild) bool { return r.State == "running" && r.Volume == volume && r.Store == store })
	if i < 0 {
		return nil
	}
	return &l.rebuilds[i]
}

func (l *Log) add(r Rebuild) *Rebuild {
	for len(l.rebuilds) >= maxRebuilds {
		i := max(0, slices.IndexFunc(l.rebuilds, func(r Rebuild) bool { return r.State != "running" }))
		l.rebuilds = slices.Delete(l.rebuilds, i, i+1)
	}
	r.State = "running"
	l.rebuilds = append(l.rebuilds, r)
	return &l.rebuilds[len(l.rebuilds)-1]
}

// Rebuilds returns the running and finished rebuilds, newest first.
func (l *Log) Rebuilds() []Rebuild {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := append([]Rebuild{}, l.rebuilds...)
	slices.Reverse(out)
	return out
}
