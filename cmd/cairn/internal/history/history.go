// Package history records the I/O rates of volumes and the progress of rebuilds, for the console's
// charts.
//
// It computes rates between samples and keeps them in fixed-size ring buffers. The caller supplies
// the samples and the time.
package history

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
)

// Counts are a volume's I/O counters since it was attached.
type Counts struct {
	ReadOps, ReadBytes, ReadUs    uint64
	WriteOps, WriteBytes, WriteUs uint64
}

// Rate is the average I/O per second over an interval.
type Rate struct {
	At         int64   `json:"at"`      // end of the interval, in Unix seconds
	Seconds    float32 `json:"seconds"` // length of the interval
	Reads      float32 `json:"readsPerSecond"`
	Writes     float32 `json:"writesPerSecond"`
	ReadBytes  float32 `json:"readBytesPerSecond"`
	WriteBytes float32 `json:"writeBytesPerSecond"`
	ReadUs     float32 `json:"readUs"` // mean latency
	WriteUs    float32 `json:"writeUs"`
}

// Since returns the rate since an earlier sample. Counters that decreased were reset in between.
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

// Intervals between points, in seconds, and the number of points kept at each resolution: a day and
// a month for the cluster, an hour and a day for a volume.
const (
	FineStep, CoarseStep     = 10, 300
	clusterFine, clusterMany = 24 * 3600 / FineStep, 30 * 24 * 3600 / CoarseStep
	volumeFine, volumeMany   = 3600 / FineStep, 24 * 3600 / CoarseStep
	maxVolumes               = 500 // volumes with their own chart, at 27 KiB each; the cluster's chart covers all
)

// ring keeps the most recent points at both resolutions.
type ring struct {
	fine, coarse []Rate
	fines, many  int // capacities of fine and coarse
	since        []Rate
}

func keep(rs []Rate, r Rate, most int) []Rate {
	if len(rs) < most {
		if len(rs) == cap(rs) { // append would over-allocate by half
			rs = append(make([]Rate, 0, min(most, 2*len(rs)+8)), rs...)
		}
		return append(rs, r)
	}
	copy(rs, rs[1:])
	rs[len(rs)-1] = r
	return rs
}

// add appends a fine point. Every CoarseStep/FineStep of them produce a coarse point.
func (x *ring) add(r Rate) {
	x.fine = keep(x.fine, r, x.fines)
	if x.since = append(x.since, r); len(x.since) == CoarseStep/FineStep {
		x.coarse = keep(x.coarse, mean(x.since), x.many)
		x.since = x.since[:0]
	}
}

// mean merges several points into one. Latencies are weighted by the number of requests.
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

// series is the history of one volume.
type series struct {
	ring
	busy int64 // when it last had I/O
}

// Log is the history of a cluster. It is safe for concurrent use.
type Log struct {
	mu       sync.Mutex // guards the fields below
	all      ring
	by       map[string]*series // at most maxVolumes entries
	last     map[string]Counts  // the last sample of every volume
	lastAt   float64            // in Unix seconds
	rebuilds []Rebuild          // oldest first
}

// NewLog returns an empty Log.
func NewLog() *Log {
	return &Log{all: ring{fines: clusterFine, many: clusterMany}, by: map[string]*series{}}
}

// Key returns the key of a volume's chart. Unlike a name, it is never given to another volume.
func Key(volume uint64) string { return fmt.Sprintf("id:%d", volume) }

// Take records a sample of all attached volumes, by Key, at a time in Unix seconds. It retains counts.
func (l *Log) Take(now float64, counts map[string]Counts) {
	l.mu.Lock()
	defer l.mu.Unlock()
	sum := Rate{At: int64(now)}
	readUs, writeUs := float32(0), float32(0)
	without := map[string]Rate{} // volumes that have no chart yet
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

// begin starts charts for volumes. Beyond maxVolumes, an active volume replaces the one that has
// been idle longest; a volume that is active now is never replaced.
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

// VolumePoints returns the points of the last seconds for a volume that was created at a time in Unix
// seconds. Earlier releases saved charts by name; their points count from the volume's creation on.
func (l *Log) VolumePoints(id uint64, name string, created, now, seconds int64) []Rate {
	own := l.Points(Key(id), now, seconds)
	earlier := slices.DeleteFunc(l.Points(name, now, seconds), func(p Rate) bool {
		return p.At-int64(p.Seconds) < created || len(own) > 0 && p.At >= own[0].At
	})
	return append(earlier, own...)
}

// Points returns the points of the last seconds for a volume's Key, or for the cluster if volume is "".
// It uses the fine resolution if that covers the period.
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
