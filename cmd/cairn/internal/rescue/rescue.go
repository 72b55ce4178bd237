// Package rescue reads volumes from stopped stores, without a cluster.
//
// A [Record] in each store stands in for the metadata, and chunk/survey finds what has changed since it was
// written. Whatever could make an image differ from the volume is reported as a doubt. The package never
// writes to a store, and rebuilds no metadata.
package rescue

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Disk is the disk of a stopped store.
type Disk struct {
	disk.Disk
	Path string
}

// source is one of the given stores.
type source struct {
	Disk
	store.Label
	index *store.Offline
}

// Stores is a set of stopped stores of one cluster.
type Stores struct {
	all     []*source
	cluster string // its random ID, if any store has it
	volumes map[ids.VolumeID]*recorded
}

// recorded is a volume's newest record. If there is none, it is made up and has no time.
type recorded struct {
	*Record
	doubts []string
}

// Open recovers the stores on some disks, and reads their records.
func Open(disks []Disk) (*Stores, error) {
	s := &Stores{volumes: map[ids.VolumeID]*recorded{}}
	for _, d := range disks {
		s.all = append(s.all, &source{Disk: d})
	}
	err := s.each(func(_ int, src *source) (err error) {
		if src.index, err = store.OpenOffline(src.Disk.Disk); err == nil {
			src.Label, err = store.ReadLabel(src.Disk.Disk)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	for _, src := range s.all {
		for id := range src.index.State().Sealed {
			if err := s.readRecord(src, id); err != nil {
				return nil, src.failed(err)
			}
		}
	}
	return s, s.checkOneCluster()
}

// each calls f for all stores at once.
func (s *Stores) each(f func(int, *source) error) error {
	errs := make([]error, len(s.all))
	var wg sync.WaitGroup
	for i, src := range s.all {
		wg.Go(func() { errs[i] = src.failed(f(i, src)) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (src *source) failed(err error) error {
	switch status.Of(err) { // the store's own advice is for a cluster that has other replicas
	case status.OK:
		return nil
	case status.NotFound:
		return status.Errorf(status.NotFound, "%s is not a store, or its start was overwritten: do not write to it; check whether the store is in a partition or an encrypted device, or leave it out", src.Path)
	case status.Corrupt:
		return status.Errorf(status.Corrupt, "the superblocks or the log of %s are too damaged to read: do not write to it; make a better copy of the disk, or leave it out", src.Path)
	}
	return fmt.Errorf("cannot read the store on %s (%w): check the disk, or leave it out", src.Path, err)
}

func (s *Stores) checkOneCluster() error {
	for i, a := range s.all {
		s.cluster = cmp.Or(s.cluster, a.ClusterUUID)
		for _, b := range s.all[i+1:] {
			if a.ID == b.ID {
				return status.Errorf(status.Invalid, "%s and %s are both store %s: give only the one that was used last", a.Path, b.Path, a.ID.Short())
			}
			if a.Cluster != b.Cluster || a.ClusterUUID != b.ClusterUUID && a.ClusterUUID != "" && b.ClusterUUID != "" {
				return status.Errorf(status.Invalid, "%s and %s belong to different clusters (%s %s and %s %s): give the stores of one cluster",
					a.Path, b.Path, a.Cluster, a.ClusterUUID, b.Cluster, b.ClusterUUID)
			}
		}
	}
	return nil
}

func (s *Stores) readRecord(src *source, id ids.VolumeID) error {
	v := s.volumes[id]
	if v == nil {
		v = &recorded{Record: &Record{Volume: &pb.Volume{Id: uint64(id), Name: idName(uint64(id)), ChunkBytes: ids.DefaultChunkBytes, Replicas: uint32(len(s.all))}}}
		s.volumes[id] = v
	}
	b, err := src.index.VolumeRecord(id)
	if err != nil || len(b) == 0 {
		return err
	}
	r, err := Decode(b)
	if err == nil && r.Volume.Id != uint64(id) {
		err = errDamagedRecord
	}
	if err != nil {
		v.doubts = append(v.doubts, fmt.Sprintf("its record on %s cannot be used: %v", src.Path, err))
		return nil
	}
	src.ClusterUUID = cmp.Or(src.ClusterUUID, r.Cluster)
	if r.compare(v.Record) >= 0 {
		r, v.Record = v.Record, r
	}
	switch older, newer := r.Volume, v.Volume; {
	case older.Epoch > newer.Epoch || older.LastLayer > newer.LastLayer:
		v.doubts = append(v.doubts, "its records contradict each other, as after two restores of the metadata")
	case older.Revision == newer.Revision && older.SizeBytes == newer.SizeBytes:
		v.Highest = max(v.Highest, r.Highest)
	}
	return nil
}

// Damage describes the stores that may have lost writes, and with them records or whole volumes.
func (s *Stores) Damage() []string { return damageOf(s.all) }

func damageOf(stores []*source) (all []string) {
	for _, src := range stores {
		if damage := src.index.State().Damage; damage != "" {
			all = append(all, fmt.Sprintf("%s may have lost writes: %s", src.Path, damage))
		}
	}
	return all
}

func idName(id uint64) string { return fmt.Sprint("id:", id) }

func (s *Stores) store(id []byte) *source {
	for _, src := range s.all {
		if string(src.ID[:]) == string(id) {
			return src
		}
	}
	return nil
}

// lineage returns a volume and the parents that the stores have of it, nearest first.
func (s *Stores) lineage(v *recorded) (all []*recorded) {
	for ; v != nil && !slices.Contains(all, v); v = s.volumes[ids.VolumeID(v.Volume.Origin.GetVolumeId())] {
		all = append(all, v)
	}
	return all
}

// absent describes the member stores of a volume that were not given.
func (s *Stores) absent(v *pb.Volume) (names []string) {
	for _, m := range v.Members {
		if s.store(m.Store) == nil {
			names = append(names, fmt.Sprintf("store %s of host %s", ids.StoreID(m.Store).Short(), m.Host))
		}
	}
	return names
}

// Volume describes a volume that was found.
type Volume struct {
	ID        uint64     `json:"id"`
	Name      string     `json:"name"`
	Tenant    string     `json:"tenant"`
	Size      uint64     `json:"sizeBytes"`
	Key       string     `json:"key"`    // the name of its encryption key
	Parent    string     `json:"parent"` // the snapshot that a clone reads from
	Deleted   bool       `json:"deleted"`
	Recorded  time.Time  `json:"recorded,omitzero"` // zero if it has no record
	Snapshots []Snapshot `json:"snapshots"`
	Missing   []string   `json:"missing"` // stores and parents
}

// Snapshot describes a snapshot of a Volume.
type Snapshot struct {
	Name string `json:"name"`
	Size uint64 `json:"sizeBytes"`
}

// List describes all volumes, by name.
func (s *Stores) List() []Volume {
	all := []Volume{}
	for _, r := range s.volumes {
		v := r.Volume
		out := Volume{ID: v.Id, Name: v.Name, Tenant: v.Tenant, Size: v.SizeBytes, Key: v.WrappedBy, Parent: s.parentName(v.Origin),
			Deleted: v.DeletedUnixNs > 0, Recorded: r.Time, Snapshots: []Snapshot{}, Missing: []string{}}
		for _, l := range v.Layers {
			if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT {
				out.Snapshots = append(out.Snapshots, Snapshot{l.Name, l.SizeBytes})
			}
		}
		for _, p := range s.lineage(r) {
			out.Missing = append(out.Missing, s.absent(p.Volume)...)
			if o := p.Volume.Origin; o != nil && s.volumes[ids.VolumeID(o.VolumeId)] == nil {
				out.Missing = append(out.Missing, "parent "+idName(o.VolumeId))
			}
		}
		slices.Sort(out.Missing)
		out.Missing = slices.Compact(out.Missing)
		all = append(all, out)
	}
	slices.SortFunc(all, func(a, b Volume) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	return all
}

func (s *Stores) parentName(o *pb.Origin) string {
	if o == nil {
		return ""
	}
	if p := s.volumes[ids.VolumeID(o.VolumeId)]; p != nil {
		for _, l := range p.Volume.Layers {
			if l.Id == o.Layer {
				return ids.SnapshotName(p.Volume.Name, l.Name)
			}
		}
	}
	return idName(o.VolumeId)
}

// find returns the volume with a name, or with the ID in id:N. A deleted one needs its ID, because the name
// may have passed to a volume that these stores do not have.
func (s *Stores) find(name string) (*recorded, error) {
	var live []*recorded
	var choices, unnamed []string
	for _, id := range slices.Sorted(maps.Keys(s.volumes)) {
		switch v := s.volumes[id]; name {
		case idName(uint64(id)):
			return v, nil
		case v.Volume.Name:
			if choices = append(choices, idName(uint64(id))); v.Volume.DeletedUnixNs == 0 {
				live = append(live, v)
			}
		default:
			if v.Time.IsZero() {
				unnamed = append(unnamed, v.Volume.Name)
			}
		}
	}
	switch {
	case len(live) == 1:
		return live[0], nil
	case len(live) > 1:
		return nil, status.Errorf(status.Conflict, "several volumes had the name %s: specify %s", name, strings.Join(choices, " or "))
	case len(choices) > 0:
		return nil, status.Errorf(status.NotFound, "volume %s was deleted: specify %s to rescue it nevertheless", name, strings.Join(choices, " or "))
	case len(unnamed) > 0:
		return nil, status.Errorf(status.NotFound, "these stores have no record of volume %s: add the other stores, or try a volume that is listed without a record, such as %s", name, unnamed[0])
	}
	return nil, status.Errorf(status.NotFound, "these stores have no volume %s: specify a name or id:N, or add the other stores; if it is a clone that was never written, rescue its parent snapshot", name)
}
