// Package history records the I/O rates and the space of volumes, disks, hosts and the cluster, the
// load of hosts and VMs, and the progress of rebuilds, for the console's charts.
//
// It computes rates between samples and keeps them in fixed-size ring buffers. The caller supplies
// the samples and the time.
package history

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
)

// Intervals between points, in seconds, and the number of points kept at each resolution: a day and
// a month for the cluster, an hour and a day for the rest.
const (
	FineStep, CoarseStep     = 10, 300
	clusterFine, clusterMany = 24 * 3600 / FineStep, 30 * 24 * 3600 / CoarseStep
	volumeFine, volumeMany   = 3600 / FineStep, 24 * 3600 / CoarseStep
	maxVolumes               = 500  // volumes with their own chart, at 41 KiB each; the cluster's chart covers all
	maxDisks                 = 1000 // likewise
)

// point is a Rate or a loadPoint.
type point[P any] interface {
	end() int64  // in Unix seconds
	merge([]P) P // ignores its receiver
}

// ring keeps the most recent points at both resolutions.
type ring[P point[P]] struct {
	fine, coarse []P
	fines, many  int // capacities of fine and coarse
	since        []P
}

func keep[P any](rs []P, r P, most int) []P {
	if len(rs) < most {
		if len(rs) == cap(rs) { // append would over-allocate by half
			rs = append(make([]P, 0, min(most, 2*len(rs)+8)), rs...)
		}
		return append(rs, r)
	}
	copy(rs, rs[1:])
	rs[len(rs)-1] = r
	return rs
}

// add appends a fine point. Every CoarseStep/FineStep of them produce a coarse point.
func (x *ring[P]) add(r P) {
	x.fine = keep(x.fine, r, x.fines)
	if x.since = append(x.since, r); len(x.since) == CoarseStep/FineStep {
		x.coarse = keep(x.coarse, r.merge(x.since), x.many)
		x.since = x.since[:0]
	}
}

// series is the history of one volume, disk, host or VM.
type series[P point[P]] struct {
	ring[P]
	busy int64 // when it last had I/O
}

func newSeries[P point[P]]() *series[P] {
	return &series[P]{fines: volumeFine, many: volumeMany}
}

// charts are the series of one kind of object.
type charts map[string]*series[Rate]

// Log is the history of a cluster. It is safe for concurrent use.
type Log struct {
	mu       sync.Mutex // guards the fields below
	all      ring[Rate]
	by       charts // of volumes; at most maxVolumes entries
	disks    charts // at most maxDisks entries
	hosts    charts
	last     Sample
	lastAt   float64   // in Unix seconds
	rebuilds []Rebuild // oldest first

	hostLoads, vmLoads loadCharts
}

// NewLog returns an empty Log.
func NewLog() *Log {
	return &Log{all: ring[Rate]{fines: clusterFine, many: clusterMany}, by: charts{}, disks: charts{}, hosts: charts{},
		hostLoads: loadCharts{}, vmLoads: loadCharts{}}
}

// Key returns the key of a volume's chart. Unlike a name, it is never given to another volume.
func Key(volume uint64) string { return fmt.Sprintf("id:%d", volume) }

// Sample holds what the hosts that replied have reported at one time.
type Sample struct {
	Volumes map[string]Counts // the attached ones, by Key
	Disks   map[string]Counts // by store ID
	Hosts   map[string]Space  // by name
	Cluster Space             // for volumes with the default number of replicas

	HostLoads map[string]LoadCounts // by name
	VMLoads   map[string]LoadCounts // by VMKey
}

// Take records a sample at a time in Unix seconds. It retains the sample's maps.
func (l *Log) Take(now float64, s Sample) {
	l.mu.Lock()
	defer l.mu.Unlock()
	at, seconds := int64(now), now-l.lastAt
	if l.lastAt == 0 || seconds <= 0 { // or the clock was set back
		seconds = FineStep
	}
	all, hosts := Counts{Space: s.Cluster}, map[string]Counts{}
	for name, space := range s.Hosts {
		hosts[name] = Counts{Space: space}
	}
	volumes := since(s.Volumes, l.last.Volumes)
	for _, c := range volumes {
		all.Add(c)
		if sum, known := hosts[c.Host]; known {
			sum.Add(c)
			hosts[c.Host] = sum
		}
	}
	l.all.add(all.Rate(at, seconds))
	l.by.take(volumes, at, seconds, maxVolumes)
	l.disks.take(since(s.Disks, l.last.Disks), at, seconds, maxDisks)
	l.hosts.take(hosts, at, seconds, maxDisks)
	l.hostLoads.take(s.HostLoads, l.last.HostLoads, at)
	l.vmLoads.take(s.VMLoads, l.last.VMLoads, at)
	l.last, l.lastAt = s, now
}

// since returns the I/O of the objects that are in both samples.
func since(now, before map[string]Counts) map[string]Counts {
	out := map[string]Counts{}
	for name, c := range now {
		if was, seen := before[name]; seen {
			out[name] = c.Minus(was)
		}
	}
	return out
}

func addRate(s *series[Rate], r Rate) {
	if s.add(r); r.busy() {
		s.busy = r.At
	}
}

// take adds the I/O of an interval. Beyond most charts, an active object replaces the one that has
// been idle longest; an object that is active now is never replaced.
func (cs charts) take(counts map[string]Counts, now int64, seconds float64, most int) {
	first := map[string]Rate{} // of objects that have no chart yet
	for name, c := range counts {
		if s := cs[name]; s != nil {
			addRate(s, c.Rate(now, seconds))
		} else if c.ReadOps+c.WriteOps > 0 || len(cs)+len(first) < most {
			first[name] = c.Rate(now, seconds)
		}
	}
	quiet := slices.SortedFunc(maps.Keys(cs), func(a, b string) int { return cmp.Compare(cs[a].busy, cs[b].busy) })
	for name, r := range first {
		if len(cs) >= most {
			if !r.busy() || len(quiet) == 0 || cs[quiet[0]].busy == now {
				continue
			}
			delete(cs, quiet[0])
			quiet = quiet[1:]
		}
		cs[name] = newSeries[Rate]()
		addRate(cs[name], r)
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
func (l *Log) Points(volume string, now, seconds int64) []Rate {
	l.mu.Lock()
	defer l.mu.Unlock()
	if volume == "" {
		return l.all.points(now, seconds)
	}
	return l.by.points(volume, now, seconds)
}

// HostPoints returns the points of the last seconds for the volumes that a host serves.
func (l *Log) HostPoints(host string, now, seconds int64) []Rate {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.hosts.points(host, now, seconds)
}

// DiskPoints returns the points of the last seconds for the device of a store.
func (l *Log) DiskPoints(store string, now, seconds int64) []Rate {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.disks.points(store, now, seconds)
}

func (cs charts) points(name string, now, seconds int64) []Rate {
	if s := cs[name]; s != nil {
		return s.points(now, seconds)
	}
	return []Rate{}
}

// points uses the fine resolution if that covers the period.
func (x *ring[P]) points(now, seconds int64) []P {
	points := x.fine
	if seconds > int64(x.fines*FineStep) {
		points = x.coarse
	}
	// If the clock was set back, a point hides the earlier ones that are dated after it. They return with the clock.
	out, before := []P{}, int64(math.MaxInt64)
	for _, p := range slices.Backward(points) {
		if at := p.end(); at >= now-seconds && at <= before {
			out, before = append(out, p), at
		}
	}
	slices.Reverse(out)
	return out
}
