package history

import (
	"compress/gzip"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
)

// This file saves the history and loads it again.

// saveVersion is the format version that Save writes. Any other version is not read, and the charts
// start empty.
const saveVersion = 1

type saved struct {
	Version  int
	All      savedRing[Rate]
	Volumes  map[string]savedRing[Rate]
	Rebuilds []Rebuild

	// Earlier releases ignore these.
	Disks, Hosts       map[string]savedRing[Rate]
	HostLoads, VMLoads map[string]savedRing[loadPoint]
}

type savedRing[P point[P]] struct {
	Fine, Coarse, Since []P
	Busy                int64
}

func (x *ring[P]) saved(busy int64) savedRing[P] {
	return savedRing[P]{x.fine, x.coarse, x.since, busy}
}

func (s savedRing[P]) ring(fines, many int) ring[P] {
	last := func(rs []P, n int) []P { return rs[max(0, len(rs)-n):] }
	return ring[P]{fine: last(s.Fine, fines), coarse: last(s.Coarse, many), since: last(s.Since, CoarseStep/FineStep-1), fines: fines, many: many}
}

func savedCharts[P point[P]](cs map[string]*series[P]) map[string]savedRing[P] {
	out := map[string]savedRing[P]{}
	for name, s := range cs {
		out[name] = s.saved(s.busy)
	}
	return out
}

func restoreCharts[P point[P]](cs map[string]*series[P], rings map[string]savedRing[P], most int) {
	for name, r := range rings {
		if len(cs) < most {
			cs[name] = &series[P]{ring: r.ring(volumeFine, volumeMany), busy: r.Busy}
		}
	}
}

// Save writes the history.
func (l *Log) Save(w io.Writer) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := saved{Version: saveVersion, All: l.all.saved(0), Volumes: savedCharts(l.by), Disks: savedCharts(l.disks), Hosts: savedCharts(l.hosts), Rebuilds: l.rebuilds,
		HostLoads: savedCharts(l.hostLoads), VMLoads: savedCharts(l.vmLoads)}
	z := gzip.NewWriter(w)
	return errors.Join(gob.NewEncoder(z).Encode(s), z.Close())
}

// Load reads a saved history into an empty Log.
func (l *Log) Load(r io.Reader) error {
	var s saved
	z, err := gzip.NewReader(r)
	if err == nil {
		err = gob.NewDecoder(z).Decode(&s)
	}
	if err == nil && s.Version != saveVersion {
		err = fmt.Errorf("it has format version %d, but this cairn reads version %d", s.Version, saveVersion)
	}
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = s.All.ring(clusterFine, clusterMany)
	restoreCharts(l.by, s.Volumes, maxVolumes)
	restoreCharts(l.disks, s.Disks, maxDisks)
	restoreCharts(l.hosts, s.Hosts, maxDisks)
	restoreCharts(l.hostLoads, s.HostLoads, maxLoads)
	restoreCharts(l.vmLoads, s.VMLoads, maxLoads)
	for _, r := range s.Rebuilds {
		if r.State == "running" { // its end was not observed
			r.State = "unknown"
		}
		l.rebuilds = append(l.rebuilds, r)
	}
	return nil
}
