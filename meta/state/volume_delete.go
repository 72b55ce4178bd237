package state

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements delete, undelete and purge. A deleted volume keeps its id, chunks and
// replicas until its retention period ends or it is purged, and is repaired, but it has no name.
// Each Housekeeping command then removes a bounded number of its chunks, and the last one removes
// the volume. Stores find out by querying which ids are gone.

const (
	purgeChunks   = 2048                   // chunks removed per command
	maxKeepNs     = int64(366*86400) * 1e9 // longest retention of a deleted volume, and longest undo period of a shrink
	dueAtOnceNs   = int64(1)
	orphanAnswers = 1024 // orphaned replicas per reply
)

// DeletedVolumes returns the deleted volumes that have not been purged, ordered by id.
func DeletedVolumes(kv KV) []*pb.Volume {
	return volumesThat(kv, func(v *pb.Volume) bool { return v.DeletedUnixNs > 0 })
}

func volumesThat(kv KV, ok func(*pb.Volume) bool) (out []*pb.Volume) {
	EachVolume(kv, func(v *pb.Volume) {
		if ok(v) {
			out = append(out, v)
		}
	})
	return out
}

// EachVolume calls take for every volume, including deleted ones, in order of id. Unlike Volumes,
// it does not hold them all in memory.
func EachVolume(kv KV, take func(*pb.Volume)) {
	kv.Scan(key(tVolume), nil, func(_, b []byte) bool {
		v := &pb.Volume{}
		decode(b, v)
		take(v)
		return true
	})
}

func keepNs(seconds int64) (int64, error) {
	if seconds < 0 || seconds > maxKeepNs/1e9 {
		return 0, status.Errorf(status.Invalid, "invalid retention of %d seconds: it must be between 0 and one year", seconds)
	}
	return seconds * 1e9, nil
}

// checkNotInUse returns an error if a volume is attached or is a VM's disk. It ends a maintenance
// session.
func (a *apply) checkNotInUse(v *pb.Volume) error {
	endMaintenance(v)
	if v.HolderSession != "" {
		return inUse(v, "")
	}
	for _, vm := range VMs(a.kv) {
		if slices.Contains(append([]string{vm.Volume}, vm.Disks...), v.Name) {
			return status.Errorf(status.Held, "volume %s is a disk of VM %s: remove the VM first", v.Name, vm.Name)
		}
	}
	return nil
}

func (a *apply) deleteVolume(op *pb.DeleteVolume) (*pb.Result, error) {
	v, err := a.find(op.Volume)
	if err != nil {
		return nil, err
	}
	if err := cmp.Or(a.checkIfTags(v, op.IfTags), a.checkNotInUse(v)); err != nil {
		return nil, err
	}
	purgeable := a.purgeableClones(v)
	if op.AfterClones {
		if err := a.checkUnneeded(v); err != nil {
			return nil, err
		}
	} else if err := a.checkNoClones(v); err != nil && purgeable == nil && !a.onlyKeptClones(v, nil) {
		return nil, err
	}
	keep, err := keepNs(op.KeepSeconds)
	if err := cmp.Or(checkNoUsersHolds(v), err); err != nil {
		return nil, err
	}
	if purgeable != nil {
		a.purgeEarly(purgeable)
		v = VolumeByID(a.kv, v.Id) // it may have lost a snapshot with its last clone
	}
	a.kv.Delete(key(tName, v.Name))
	v.DeletedUnixNs, v.PurgeUnixNs = max(a.now, 1), a.volumePurgeTime(v, keep, op.Discard)
	v.Prolonged = v.PurgeUnixNs > max(a.now+keep, 1)
	a.settleName(v)
	put(a.kv, key(tVolume, v.Id), v)
	if v.Prolonged {
		a.leaveCloneBase(v.Origin)
	}
	if keep > 0 || v.Prolonged {
		a.kv.Set(key(tDue, uint64(v.PurgeUnixNs), v.Id), []byte{})
		a.event("volume %s removed: it can be undeleted until %s as id:%d", v.Name, stamp(v.PurgeUnixNs), v.Id)
		return &pb.Result{Volume: v}, nil
	}
	a.event("volume %s removed", v.Name)
	a.purgeSome(v)
	return &pb.Result{Volume: v}, nil
}

// deleted finds a deleted volume by name or id. See deletedAmong.
func (a *apply) deleted(name string) (*pb.Volume, error) {
	return deletedAmong(a.kv, name, func(*pb.Volume) bool { return true })
}

// deletedAmong finds a deleted volume that satisfies among, by "id:N" or, if that is unambiguous,
// by its former name.
func deletedAmong(kv KV, name string, among func(*pb.Volume) bool) (*pb.Volume, error) {
	var id uint64
	if n, err := fmt.Sscanf(name, "id:%d", &id); n == 1 && err == nil {
		if v := VolumeByID(kv, id); v != nil && v.DeletedUnixNs > 0 && among(v) && !ofOtherCluster(kv, name) {
			return v, nil
		}
		return nil, status.Errorf(status.NotFound, "there is no deleted volume %s: `cairn volume ls --deleted` lists them", name)
	}
	found := slices.DeleteFunc(DeletedVolumes(kv), func(v *pb.Volume) bool { return v.Name != name || !among(v) })
	switch len(found) {
	case 0:
		return nil, status.Errorf(status.NotFound, "there is no deleted volume %q: `cairn volume ls --deleted` lists them", name)
	case 1:
		return found[0], nil
	}
	var which []string
	for _, v := range found {
		which = append(which, fmt.Sprintf("id:%d (deleted %s)", v.Id, stamp(v.DeletedUnixNs)))
	}
	return nil, status.Errorf(status.Conflict, "%d deleted volumes had the name %s: specify one of %s", len(found), name, strings.Join(which, ", "))
}

func (a *apply) undeleteVolume(op *pb.UndeleteVolume) (*pb.Result, error) {
	v, err := a.deleted(op.Volume)
	if err != nil {
		return nil, err
	}
	name := cmp.Or(op.Name, v.Name)
	if !validName(name) {
		return nil, badName("volume", name)
	}
	if a.kv.Get(key(tName, name)) != nil {
		return nil, status.Errorf(status.Exists, "volume %s already exists: undelete the deleted one under another name", name)
	}
	if err := a.checkNameFree("volume", name, false); err != nil {
		return nil, err
	}
	if v.PurgeUnixNs <= a.now {
		return nil, status.Errorf(status.NotFound, "volume %s cannot be undeleted: its purge began at %s", v.Name, stamp(v.PurgeUnixNs))
	}
	if err := a.checkParentLives(v); err != nil {
		return nil, err
	}
	a.kv.Delete(key(tDue, uint64(v.PurgeUnixNs), v.Id))
	v.Name, v.DeletedUnixNs, v.PurgeUnixNs, v.Prolonged = name, 0, 0, false
	a.settleName(v)
	if FormatOf(a.kv) >= 7 {
		delete(v.Tags, AbandonedTag)
	}
	if v.ShrunkFrom > 0 && FormatOf(a.kv) >= 7 { // housekeeping drops this deadline of a deleted volume
		a.kv.Set(key(tDue, uint64(v.UndoUnixNs), v.Id), []byte{})
	}
	a.kv.Set(key(tName, name), put64(v.Id))
	put(a.kv, key(tVolume, v.Id), v)
	a.event("volume %s undeleted", name)
	return &pb.Result{Volume: v}, nil
}

func (a *apply) purgeVolume(op *pb.PurgeVolume) (*pb.Result, error) {
	v, err := a.deleted(op.Volume)
	if err != nil {
		return nil, err
	}
	if err := a.checkNoClones(v); err != nil {
		return nil, err
	}
	a.kv.Delete(key(tDue, uint64(v.PurgeUnixNs), v.Id))
	v.PurgeUnixNs = max(a.now, 1)
	put(a.kv, key(tVolume, v.Id), v)
	a.event("volume %s purged", v.Name)
	a.purgeSome(v)
	return &pb.Result{Volume: v}, nil
}

// purgeSome removes a batch of a volume's chunks, and with the last batch the volume itself. Until
// then the volume stays due for housekeeping.
func (a *apply) purgeSome(v *pb.Volume) {
	var some [][]byte
	a.kv.Scan(key(tChunk, v.Id), nil, func(k, _ []byte) bool {
		some = append(some, append([]byte(nil), k...))
		return len(some) < purgeChunks
	})
	for _, k := range some {
		a.kv.Delete(k)
	}
	if len(some) == purgeChunks {
		if FormatOf(a.kv) >= OutageFormat {
			endMaintenance(v)
		}
		v.ChunkCount -= min(v.ChunkCount, purgeChunks)
		put(a.kv, key(tVolume, v.Id), v)
		a.kv.Set(key(tDue, uint64(dueAtOnceNs), v.Id), []byte{})
		return
	}
	a.kv.Delete(key(tDue, uint64(dueAtOnceNs), v.Id))
	a.kv.Delete(key(tDue, uint64(v.PurgeUnixNs), v.Id))
	for _, m := range v.Members {
		a.kv.Delete(key(tUse, m.Store, v.Id))
	}
	a.forgetOrigin(v)
	dropVolume(a.kv, v)
	notePurge(a.kv, v.Id)
}

// dropVolume removes a volume's record and its accounting.
func dropVolume(kv KV, v *pb.Volume) {
	old := VolumeByID(kv, v.Id)
	recount(kv, old, nil)
	listWanting(kv, old, nil)
	listExports(kv, old, nil)
	forgetLayouts(kv, v.Id)
	kv.Delete(key(tVolume, v.Id))
}
