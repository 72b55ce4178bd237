// Package history remembers how fast volumes were read and written.
//
// Duty: rates of what clients did between two looks, and rings of them whose size is
// bounded. Layer: F1. It asks nobody and has no clock.
package history

import (
	"cmp"
	"maps"
	"slices"
	"sync"
)

// Counts are what a volume's clients have done since it was attached.
type Counts struct {
	ReadOps, ReadBytes, ReadUs    uint64
	WriteOps, WriteBytes, WriteUs uint64
}

// Rate is what was done over some seconds, for each of them.
type Rate struct {
	At         int64   `json:"at"`      // Unix seconds, of the end
	Seconds    float32 `json:"seconds"` // how long it was looked at
	Reads      float32 `json:"readsPerSecond"`
	Writes     float32 `json:"writesPerSecond"`
	ReadBytes  float32 `json:"readBytesPerSecond"`
	WriteBytes float32 `json:"writeBytesPerSecond"`
	ReadUs     float32 `json:"readUs"` // mean
	WriteUs    float32 `json:"writeUs"`
}

// Since is the rate since an earlier look. Counts that went down began anew meanwhile.
func (c Counts) Since(o Counts, at int64, seconds float64) Rate {
	if c.ReadOps < o.ReadOps || c.WriteOps < o.WriteOps {
		o = Counts{}
	}
	each := func(now, before uint64) float32 { return float32(float64(now-before) / max(seconds, 0.001)) }
	mean := func(us, ops uint64) float32 { return float32(float64(us) / float64(max(ops, 1))) }
	return Rate{At: at, Seconds: float32(seconds), Reads: each(c.ReadOps, o.ReadOps), Writes: each(c.WriteOps, o.WriteOps),
		ReadBytes: each(c.ReadBytes, o.ReadBytes), WriteBytes: each(c.WriteBytes, o.WriteBytes),
		ReadUs: mean(c.ReadUs-o.ReadUs, c.ReadOps-o.ReadOps), WriteUs: mean(c.WriteUs-o.WriteUs, c.WriteOps-o.WriteOps)}
}

// Steps between two points, in seconds, and how many of each are kept: the cluster's for a
// day and a month, a volume's for an hour and a day.
const (
	FineStep, CoarseStep     = 10, 300
	clusterFine, clusterMany = 24 * 3600 / FineStep, 30 * 24 * 3600 / CoarseStep
	volumeFine, volumeMany   = 3600 / FineStep, 24 * 3600 / CoarseStep
	maxVolumes               = 500 // with a chart of their own, of 27 KiB each; the cluster's counts all
)

// ring keeps the last points of both steps.
type ring struct {
	fine, coarse []Rate
	fines, many  int // 0 ≤ len ≤ these
	since        []Rate
}

func keep(rs []Rate, r Rate, most int) []Rate {
	if len(rs) < most {
		if len(rs) == cap(rs) { // append would take half as much again as is ever used
			rs = append(make([]Rate, 0, min(most, 2*len(rs)+8)), rs...)
		}
		return append(rs, r)
	}
	copy(rs, rs[1:])
	rs[len(rs)-1] = r
	return rs
}

// add takes a point; CoarseStep/FineStep of them make a coarse one.
func (x *ring) add(r Rate) {
	x.fine = keep(x.fine, r, x.fines)
	if x.since = append(x.since, r); len(x.since) == CoarseStep/FineStep {
		x.coarse = keep(x.coarse, mean(x.since), x.many)
		x.since = x.since[:0]
	}
}

// mean is one point for several: latencies count by the requests that had them.
func mean(rs []Rate) Rate {
	var out Rate
	for _, r := range rs {
		out.At, out.Seconds = r.At, out.Seconds+r.Seconds
		out.Reads, out.Writes = out.Reads+r.Reads*r.Seconds, out.Writes+r.Writes*r.Seconds
		out.ReadBytes, out.WriteBytes = out.ReadBytes+r.ReadBytes*r.Seconds, out.WriteBytes+r.WriteBytes*r.Seconds
		out.ReadUs, out.WriteUs = out.ReadUs+r.ReadUs*r.Reads*r.Seconds, out.WriteUs+r.WriteUs*r.Writes*r.Seconds
	}
	out.ReadUs, out.WriteUs = out.ReadUs/max(out.Reads, 1), out.WriteUs/max(out.Writes, 1)
	for _, v := range []*float32{&out.Reads, &out.Writes, &out.ReadBytes, &out.WriteBytes} {
		*v /= max(out.Seconds, 0.001)
	}
	return out
}

// series is one volume's.
type series struct {
	ring
	busy int64 // when it was last used
}

// Log remembers a cluster. It is safe for concurrent use.
type Log struct {
	mu       sync.Mutex // guards what follows
	all      ring
	by       map[string]*series // len ≤ maxVolumes
	last     map[string]Counts  // of all volumes, at the last look
	lastAt   float64            // in Unix seconds
	rebuilds []Rebuild          // the newest last
}

// NewLog returns an empty one.
func NewLog() *Log {
	return &Log{all: ring{fines: clusterFine, many: clusterMany}, by: map[string]*series{}}
}

// Take notes what the clients of each attached volume have done until a moment, in Unix
// seconds. It keeps counts.
func (l *Log) Take(now float64, counts map[string]Counts) {
	l.mu.Lock()
	defer l.mu.Unlock()
	sum := Rate{At: int64(now)}
	readUs, writeUs := float32(0), float32(0)
	without := map[string]Rate{} // a chart
	for name, c := range counts {
		before, seen := l.last[name]
		if !seen {
			continue
		}
		r := c.Since(before, int64(now), now-l.lastAt)
		if s := l.by[name]; s != nil {
			s.take(r)
		} else if r.busy() || len(l.by)+len(without) < maxVolumes {
			without[name] = r
		}
		sum.Seconds = max(sum.Seconds, r.Seconds)
		sum.Reads, sum.Writes, sum.ReadBytes, sum.WriteBytes = sum.Reads+r.Reads, sum.Writes+r.Writes, sum.ReadBytes+r.ReadBytes, sum.WriteBytes+r.WriteBytes
		readUs, writeUs = readUs+r.ReadUs*r.Reads, writeUs+r.WriteUs*r.Writes
	}
	if sum.Seconds == 0 {
		sum.Seconds = FineStep
	}
	if sum.Reads > 0 {
		sum.ReadUs = readUs / sum.Reads
	}
	if sum.Writes > 0 {
		sum.WriteUs = writeUs / sum.Writes
	}
	l.all.add(sum)
	l.begin(without, int64(now))
	l.last, l.lastAt = counts, now
}

func (r Rate) busy() bool { return r.Reads+r.Writes > 0 }

func (s *series) take(r Rate) {
	if s.add(r); r.busy() {
		s.busy = r.At
	}
}

// begin gives volumes a chart. Beyond maxVolumes a busy one takes the place of the one that
// has been quiet for longest; a volume that is busy now keeps its own.
func (l *Log) begin(first map[string]Rate, now int64) {
	quiet := slices.SortedFunc(maps.Keys(l.by), func(a, b string) int { return cmp.Compare(l.by[a].busy, l.by[b].busy) })
	for name, r := range first {
		if len(l.by) >= maxVolumes {
			if !r.busy() || len(quiet) == 0 || l.by[quiet[0]].busy == now {
				continue
			}
			delete(l.by, quiet[0])
			quiet = quiet[1:]
		}
		l.by[name] = &series{ring: ring{fines: volumeFine, many: volumeMany}}
		l.by[name].take(r)
	}
}

// Points are a volume's, or the cluster's with "", of the last so many seconds: fine ones as
// far as they reach.
func (l *Log) Points(volume string, now, seconds int64) []Rate {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := &l.all
	if volume != "" {
		s := l.by[volume]
		if s == nil {
			return []Rate{}
		}
		r = &s.ring
	}
	from, points := now-seconds, r.fine
	if seconds > int64(r.fines*FineStep) {
		points = r.coarse
	}
	i, _ := slices.BinarySearchFunc(points, from, func(p Rate, at int64) int { return cmp.Compare(p.At, at) })
	return append([]Rate{}, points[i:]...)
}
