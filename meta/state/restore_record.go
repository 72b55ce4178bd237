// This file adopts a volume record, which stores keep of each volume, where it is newer than a restored or reverted
// state. A volume gets its name and its tenant first, and stays closed. The rest comes with its survey (restore_survey.go).

package state

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const maxAdoptedID = 1 << 62

// SameVolume reports whether a record with the ID of v describes v. Reverted metadata may have given the ID
// out again before a store proved the revert. The records of release 1.2.0 have no time of creation.
func SameVolume(v, record *pb.Volume) bool {
	return record.CreatedUnixNs == 0 || record.CreatedUnixNs == v.CreatedUnixNs
}

// NeedsAdoption reports whether TrustVolume.adopt would apply to a closed volume.
func NeedsAdoption(v, record *pb.Volume) bool {
	return v.Tenant != record.Tenant || !v.NameSettled && (v.Name != record.Name || (v.DeletedUnixNs > 0) != (record.DeletedUnixNs > 0))
}

// settleName keeps a record from undoing an administrator's rename, delete or undelete of a closed volume.
func (a *apply) settleName(v *pb.Volume) {
	if FormatOf(a.kv) >= RevertFormat {
		v.NameSettled = v.RestoredUnixNs > 0
	}
}

func (a *apply) adopt(r *pb.Volume) (res *pb.Result, err error) {
	if r.Id == 0 || r.Id > maxAdoptedID || !validName(r.Name) || r.Tenant != "" && !validName(r.Tenant) {
		return nil, status.Errorf(status.Invalid, "the record of volume id:%d has an invalid ID, name or tenant: copy its data with `cairn store rescue`", r.Id)
	}
	err = a.atomically(func(a *apply) (err error) {
		v := VolumeByID(a.kv, r.Id)
		switch {
		case v != nil && v.RestoredUnixNs == 0:
			return status.Errorf(status.Conflict, "volume %s is open, so the stores' records no longer apply to it", v.Name)
		case v != nil && SameVolume(v, r):
			err = a.adoptIdentity(v, r)
		default:
			v, err = a.recreate(v, r)
		}
		if err == nil {
			put(a.kv, key(tVolume, v.Id), v)
			res = &pb.Result{Volume: v}
		}
		return err
	})
	return res, err
}

// adoptIdentity gives a volume the tenant, the name and the deletion of its record. VMs, tasks and standbys refer
// to their volumes by name, so those keep it.
func (a *apply) adoptIdentity(v, r *pb.Volume) error {
	if v.Tenant != r.Tenant {
		if vm := a.vmWithDisk(v); vm != nil && vm.GetNeeds().GetTenant() != r.Tenant {
			return status.Errorf(status.Held, "volume %s stays closed: it was given to another tenant, but is still a disk of VM %s: take it out of the VM, or remove the VM", v.Name, vm.Name)
		}
		v.Tenant, v.SharedWith = r.Tenant, nil
		a.event("volume %s belongs to tenant %q, as its stores have recorded", v.Name, v.Tenant)
	}
	if v.NameSettled || a.boundToName(v) {
		v.NameSettled = true
		return nil
	}
	old := v.Name
	if v.DeletedUnixNs == 0 {
		a.kv.Delete(key(tName, v.Name))
	} else if v.PurgeUnixNs <= a.now {
		return status.Errorf(status.Unavailable, "volume %s is being purged: retry", v.Name)
	}
	a.takeName(v, r, func(*pb.Volume) bool { return true })
	a.event("volume %s is %s, as its stores have recorded", old, describeName(v))
	return nil
}

// recreate adds a volume that the state lacks. It has no layers and chunks until it is trusted. usurper has its ID, or is nil.
func (a *apply) recreate(usurper, r *pb.Volume) (*pb.Volume, error) {
	if usurper != nil {
		if err := a.renumber(usurper); err != nil {
			return nil, err
		}
	}
	if err := a.checkRecreatable(r); err != nil {
		return nil, err
	}
	if counter := key(tMeta, "volume"); r.Id > u64(a.kv.Get(counter)) { // given out after another restore
		a.markLost(u64(a.kv.Get(counter)), r.Id+idGap)
		a.kv.Set(counter, put64(r.Id+idGap))
	}
	a.markFound(r.Id)
	v := &pb.Volume{Id: r.Id, Tenant: r.Tenant, SizeBytes: r.SizeBytes, ChunkBytes: r.ChunkBytes, Replicas: r.Replicas, Domain: cmp.Or(r.Domain, "host"),
		CreatedUnixNs: cmp.Or(r.CreatedUnixNs, a.now), Tags: r.Tags, Thick: r.Thick, Uncompressed: r.Uncompressed, Unfinished: r.Unfinished, Origin: r.Origin, Parting: r.Parting,
		WrappedBy: r.WrappedBy, WasPlain: r.WasPlain || r.WrappedBy != "" && r.CreatedUnixNs == 0,
		Epoch: min(r.Epoch, ids.MaxEpoch), Revision: max(r.Revision, 1) - 1} // so that the record is newer
	closeVolume(v, max(a.now, 1))
	if v.Origin != nil {
		a.kv.Set(key(tOrigin, v.Origin.VolumeId, v.Id), []byte{})
	}
	a.takeName(v, r, func(holder *pb.Volume) bool { return holder.Id < v.Id })
	a.event("volume id:%d was found on the stores, and is %s", v.Id, describeName(v))
	return v, nil
}

func (a *apply) checkRecreatable(r *pb.Volume) error {
	if len(Gone(a.kv, []uint64{r.Id})) > 0 {
		return status.Errorf(status.NotFound, "volume %s (id:%d) was purged", r.Name, r.Id)
	}
	if o := r.Origin; o != nil && (o.VolumeId >= r.Id || VolumeByID(a.kv, o.VolumeId) == nil) {
		return status.Errorf(status.Held, "volume %s (id:%d) is a clone of id:%d, which is missing: start all hosts, and retry", r.Name, r.Id, o.VolumeId)
	}
	if r.Replicas == 0 || r.ChunkBytes < 1<<20 || r.ChunkBytes > 1<<30 || r.ChunkBytes&(r.ChunkBytes-1) != 0 || r.WrappedBy != "" && !validName(r.WrappedBy) ||
		!slices.Contains([]string{"", "host", "rack", "zone"}, r.Domain) {
		return status.Errorf(status.Invalid, "the record of volume %s (id:%d) has invalid settings: copy its data with `cairn store rescue`", r.Name, r.Id)
	}
	return cmp.Or(checkSize(r.SizeBytes), CheckReplicas(r.Replicas), checkTags(r.Tags))
}

// renumber gives a new ID to a volume that nothing refers to by its ID.
func (a *apply) renumber(v *pb.Volume) error {
	if v.ChunkCount > 0 || len(v.Members)+len(v.Layers) > 0 || v.DeletedUnixNs > 0 || v.ShrunkFrom > 0 || v.Owner != "" {
		return ErrIDReused(v)
	}
	dropVolume(a.kv, v)
	old := v.Id
	v = proto.CloneOf(v)
	v.Id = next(a.kv, "volume")
	put(a.kv, key(tVolume, v.Id), v)
	a.kv.Set(key(tName, v.Name), put64(v.Id))
	if o := v.Origin; o != nil {
		a.kv.Delete(key(tOrigin, o.VolumeId, old))
		a.kv.Set(key(tOrigin, o.VolumeId, v.Id), []byte{})
	}
	a.markLost(old-1, old)
	a.event("volume %s is now id:%d, because another volume had id:%d before the metadata went back in time", v.Name, v.Id, old)
	return nil
}

// ErrIDReused is the error for a volume whose ID some stores know as that of another volume.
func ErrIDReused(v *pb.Volume) error {
	return status.Errorf(status.Held, "volume %s stays closed: the metadata went back in time and gave its ID to two volumes; "+
		"stop the hosts, and copy each from its own stores with `cairn store rescue`", v.Name)
}

// takeName gives a volume that has no name the name of its record, or deletes it as the record says. Such a
// volume is kept until it is purged by hand (postpone). A closed volume that may have given the name up since
// gets a spare one, if it yields. Otherwise v does.
func (a *apply) takeName(v, r *pb.Volume, yields func(holder *pb.Volume) bool) {
	a.kv.Delete(key(tDue, uint64(v.PurgeUnixNs), v.Id))
	v.Name, v.NameSettled, v.DeletedUnixNs, v.PurgeUnixNs, v.Prolonged = r.Name, true, 0, 0, false
	if r.DeletedUnixNs > 0 {
		v.DeletedUnixNs, v.PurgeUnixNs = v.RestoredUnixNs, max(a.now, v.RestoredUnixNs)+postponeBy
		a.kv.Set(key(tDue, uint64(v.PurgeUnixNs), v.Id), []byte{})
		return
	}
	switch holder := VolumeByName(a.kv, v.Name); {
	case holder == nil:
	case holder.RestoredUnixNs > 0 && !holder.NameSettled && !a.boundToName(holder) && yields(holder):
		holder.Name = a.spareName(holder)
		put(a.kv, key(tVolume, holder.Id), holder)
		a.kv.Set(key(tName, holder.Name), put64(holder.Id))
		a.event("volume %s is named %s, because a later volume has its name", v.Name, holder.Name)
	default:
		v.Name = a.spareName(v)
	}
	a.kv.Set(key(tName, v.Name), put64(v.Id))
	if v.ShrunkFrom > 0 { // housekeeping drops this deadline of a deleted volume
		a.kv.Set(key(tDue, uint64(v.UndoUnixNs), v.Id), []byte{})
	}
}

func (a *apply) spareName(v *pb.Volume) string {
	for n := v.Id; ; n++ {
		suffix := fmt.Sprint("-", n)
		if name := v.Name[:min(len(v.Name), maxNameBytes-len(suffix))] + suffix; a.kv.Get(key(tName, name)) == nil {
			return name
		}
	}
}

func describeName(v *pb.Volume) string {
	if v.DeletedUnixNs > 0 {
		return "deleted"
	}
	return "named " + v.Name
}

func (a *apply) boundToName(v *pb.Volume) bool { return v.Owner != "" || a.vmWithDisk(v) != nil }

func (a *apply) vmWithDisk(v *pb.Volume) *pb.VM {
	for _, vm := range VMs(a.kv) {
		if v.DeletedUnixNs == 0 && slices.Contains(VolumesOf(vm), v.Name) {
			return vm
		}
	}
	return nil
}

// takeRecord gives a volume the size, the pending shrink, the replica count and the tags of its newest record. A record
// can end the sharing of an image, but not begin it. The caller stores the volume.
func (a *apply) takeRecord(v, r *pb.Volume) {
	if r.CreatedUnixNs != 0 && checkTags(r.Tags) == nil {
		task := v.Tags[UnfinishedTag] // the restore has set it
		if v.Tags, v.Unfinished = maps.Clone(r.Tags), v.Unfinished && r.Tags[PartOfTag] != ""; task != "" {
			setTag(v, UnfinishedTag, task)
		}
		v.SharedWith = sharedByBoth(v.SharedWith, r.SharedWith)
	}
	if v.ShrunkFrom > 0 && r.ShrunkFrom == 0 { // it was undone, or has become final
		v.Rekeying, v.TailNotRekeyed = v.Rekeying || v.TailNotRekeyed && v.WrappedBy != "", false
	}
	v.SizeBytes, v.ShrunkFrom, v.UndoUnixNs, v.TailKeptUnixNs = r.SizeBytes, r.ShrunkFrom, 0, 0
	if v.ShrunkFrom > 0 {
		v.UndoUnixNs = max(r.UndoUnixNs, a.now+postponeBy)
		v.TailKeptUnixNs = v.UndoUnixNs
		a.kv.Set(key(tDue, uint64(v.UndoUnixNs), v.Id), []byte{})
	}
	v.History = max(v.History, r.History)
	if r.CutUpto != v.CutUpto {
		v.Cuts, v.CutUpto = v.Cuts+1, r.CutUpto
		if v.Origin != nil && r.Origin != nil {
			v.Origin.SizeBytes = min(v.Origin.SizeBytes, r.Origin.SizeBytes)
		}
	}
	if r.Replicas != v.Replicas {
		if v.Replicas = r.Replicas; v.ReplicasWanted <= r.Replicas {
			v.ReplicasWanted = 0
		}
	}
	if r.Revision >= v.Revision { // it was written after another restore
		v.Revision, v.Epoch = r.Revision+idGap, max(v.Epoch, min(min(r.Epoch, ids.MaxEpoch)+epochGap, ids.MaxEpoch))
	}
}

func sharedByBoth(was, recorded []string) []string {
	if slices.Contains(recorded, AllTenants) {
		return was
	}
	return slices.DeleteFunc(slices.Clone(was), func(tenant string) bool { return !slices.Contains(recorded, tenant) })
}
