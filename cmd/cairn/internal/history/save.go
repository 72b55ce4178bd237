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
	All      savedRing
	Volumes  map[string]savedRing
	Rebuilds []Rebuild

	Disks, Hosts map[string]savedRing // earlier releases ignore them
}

type savedRing struct {
	Fine, Coarse, Since []Rate
	Busy                int64
}

func (x *ring) saved(busy int64) savedRing { return savedRing{x.fine, x.coarse, x.since, busy} }

func (s savedRing) ring(fines, many int) ring {
	last := func(rs []Rate, n int) []Rate { return rs[max(0, len(rs)-n):] }
	return ring{fine: last(s.Fine, fines), coarse: last(s.Coarse, many), since: last(s.Since, CoarseStep/FineStep-1), fines: fines, many: many}
}

func (cs charts) saved() map[string]savedRing {
	out := map[string]savedRing{}
	for name, s := range cs {
		out[name] = s.saved(s.busy)
	}
	return out
}

func (cs charts) load(rings map[string]savedRing, most int) {
	for name, r := range rings {
		if len(cs) < most {
			cs[name] = &series{ring: r.ring(volumeFine, volumeMany), busy: r.Busy}
		}
	}
}

// Save writes the history.
func (l *Log) Save(w io.Writer) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := saved{Version: saveVersion, All: l.all.saved(0), Volumes: l.by.saved(), Disks: l.disks.saved(), Hosts: l.hosts.saved(), Rebuilds: l.rebuilds}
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
	l.by.load(s.Volumes, maxVolumes)
	l.disks.load(s.Disks, maxDisks)
	l.hosts.load(s.Hosts, maxDisks)
	for _, r := range s.Rebuilds {
		if r.State == "running" { // its end was not observed
			r.State = "unknown"
		}
		l.rebuilds = append(l.rebuilds, r)
	}
	return nil
}
