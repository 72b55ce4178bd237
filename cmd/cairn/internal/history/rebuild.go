package history

import "slices"

// Copy is a volume's copy on one store that is not in sync.
type Copy struct {
	Volume, Host, Store string
	Joining             bool   // it catches up
	Bytes               uint64 // sent to it so far
	Left, All           uint64 // chunks that are not compared yet, and at first
	Ms                  uint64 // since it began
}

// Store is one at a moment.
type Store struct {
	Host, ID string
	Lost     bool   // it is not up
	Leaves   bool   // it is retired, or its host is drained; lost: its chunks are being made elsewhere
	Live     uint64 // bytes on it; lost: of the chunks that count on it, each taken whole
	Unknown  bool   // it exists, and nothing else is known of it at the moment
}

// Rebuild is a copy that catches up or a store that is emptied or rebuilt, now or earlier.
type Rebuild struct {
	Volume  string `json:"volume"` // "": all that is on the store moves away
	Host    string `json:"host"`
	Store   string `json:"store"`
	Lost    bool   `json:"lost"`  // the store is away, and what it had is made of the other copies
	State   string `json:"state"` // running, done, broken off, unknown
	Began   int64  `json:"began"` // Unix seconds
	TookMs  int64  `json:"tookMs"`
	Bytes   uint64 `json:"sentBytes"`
	Percent uint64 `json:"percent"`
	LeftMs  int64  `json:"leftMs"`      // by the pace so far; 0: not known, or over
	SaidMs  int64  `json:"estimatedMs"` // what the first estimate was for the whole; 0: there was none

	LeftBytes uint64 `json:"leftBytes"`      // of a copy: if the chunks left differ as much as those so far
	Rate      uint64 `json:"bytesPerSecond"` // since it began
}

// note takes how far it is; left and all are of any one unit.
func (r *Rebuild) note(sent, left, all, ms uint64) {
	r.TookMs, r.Bytes, r.LeftMs = int64(ms), sent, EstimateMs(left, all, ms)
	r.Percent, r.Rate = (all-min(left, all))*100/max(all, 1), sent*1000/max(ms, 1)
	if r.SaidMs == 0 && r.LeftMs > 0 && left > 0 { // at the end anybody knows
		r.SaidMs = r.TookMs + r.LeftMs
	}
}

func (r *Rebuild) end(state string, now int64) {
	r.State, r.TookMs, r.LeftMs, r.LeftBytes = state, (now-r.Began)*1000, 0, 0
	if state == "done" {
		r.Percent = 100
	}
}

// sure is for how long a rebuild has to go on before its pace says something.
const sure = 2000

// EstimateMs is how long a copy takes until it has caught up, by the pace so far; 0: that
// says nothing yet.
func EstimateMs(left, all, ms uint64) int64 {
	if left < all && ms >= sure {
		return int64(max(1, Rest(ms, left, all)))
	}
	return 0
}

// Rest is how much more the part that is left takes of something, of which the part that is
// done has taken spent; 0: nothing is done yet.
func Rest(spent, left, all uint64) uint64 {
	if left >= all {
		return 0
	}
	return uint64(float64(spent) * float64(left) / float64(all-left))
}

const maxRebuilds = 500 // the oldest that are over go first

// Copies notes which copies are not in sync at a moment. known says whether a volume was
// told of at all.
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

// Stores notes what is on all stores of the cluster at a moment.
func (l *Log) Stores(now int64, all []Store) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.rebuilds {
		// A store can be removed only when it has no replica left, which may be between two looks.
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
		case s.Lost != r.Lost, !s.Leaves && !s.Lost: // between two volumes nothing of a lost one is being made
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

// Rebuilds are those that run and those that are over, the newest first.
func (l *Log) Rebuilds() []Rebuild {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := append([]Rebuild{}, l.rebuilds...)
	slices.Reverse(out)
	return out
}
