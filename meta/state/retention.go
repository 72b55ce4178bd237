// This file implements the minimum undelete period. For that long, only an administrator can destroy a
// deleted volume or VM, or the data that a shrink has cut off. Anybody else's deletion succeeds, and is
// merely kept for longer than was asked.

package state

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// newClusterRetention is the minimum of a new cluster, in seconds. An upgraded one has none.
	newClusterRetention = 24 * 3600
	// discardWithinNs is how long after its creation a failed command can discard an unused object.
	discardWithinNs = int64(time.Hour)
	// purgeRetryNs is how long the purge of a volume waits if clones still read from it.
	purgeRetryNs = int64(time.Minute)
)

// PartOfTag marks a volume that an import or a restore is filling. Its value is the final name.
const PartOfTag = "part-of"

var retentionKey = key(tMeta, "retention")

// MinimumRetention returns the minimum undelete period in seconds, or 0 if there is none.
func MinimumRetention(kv KV) int64 { return int64(u64(kv.Get(retentionKey))) }

func (a *apply) setRetention(op *pb.SetRetention) (*pb.Result, error) {
	keep, err := keepNs(op.MinimumSeconds)
	if err != nil {
		return nil, err
	}
	a.kv.Set(retentionKey, put64(uint64(op.MinimumSeconds)))
	a.redateRollbacks(0)
	a.event("minimum undelete period set to %s", time.Duration(keep))
	return &pb.Result{}, nil
}

// minimumNs returns the minimum undelete period that applies to the command's caller.
func (a *apply) minimumNs() int64 {
	if !a.notAdmin {
		return 0
	}
	return MinimumRetention(a.kv) * 1e9
}

// volumePurgeTime returns when a volume that is deleted now is purged, if the caller asks for keep.
// The minimum does not apply to a volume that is empty, or was never handed to a user. A parent outlasts
// its clones.
func (a *apply) volumePurgeTime(v *pb.Volume, keep int64, discard bool) int64 {
	unused := v.WriterHost == "" && (v.Unfinished || discard && a.now-v.CreatedUnixNs < discardWithinNs)
	if v.Owner == "" && !unused && (v.Origin != nil || a.mayHaveData(v)) {
		keep = max(keep, a.minimumNs())
	}
	return max(a.now+keep, a.afterClones(v), 1)
}

// mayHaveData reports whether a volume has chunks other than its encryption header. After a restore of
// the metadata, the stores may have chunks that the map lacks.
func (a *apply) mayHaveData(v *pb.Volume) bool {
	return v.RestoredUnixNs > 0 || v.ChunkCount > 1 || v.ChunkCount == 1 && (v.WrappedBy == "" || ChunkAt(a.kv, v.Id, uint32(ids.HeaderChunk)) == nil)
}

// vmKeepSeconds is volumePurgeTime for a VM.
func (a *apply) vmKeepSeconds(vm *pb.VM, op *pb.DeleteVM) int64 {
	if vm.Owner != "" || op.Discard && op.KeepSeconds == 0 && a.now-vm.CreatedUnixNs < discardWithinNs {
		return op.KeepSeconds
	}
	return max(op.KeepSeconds, a.minimumNs()/1e9)
}

// isProtected reports whether the minimum keeps the caller from having a deleted volume purged early.
func (a *apply) isProtected(v *pb.Volume) bool {
	return a.minimumNs() > 0 && a.now < v.DeletedUnixNs+a.minimumNs() && a.mayHaveData(v)
}

// protectTail returns for how long a shrink can be undone, if the caller asks for keep.
func (a *apply) protectTail(v *pb.Volume, op *pb.ShrinkVolume, keep int64) int64 {
	if !op.DiscardTail || op.ByAdmin || v.Owner != "" || a.minimumNs() == 0 {
		return keep
	}
	v.TailKeptUnixNs = max(v.TailKeptUnixNs, a.now+a.minimumNs())
	return max(keep, a.minimumNs())
}

// checkMayForget refuses to make a shrink final within the minimum period.
func (a *apply) checkMayForget(v *pb.Volume) error {
	if a.minimumNs() == 0 || v.TailKeptUnixNs <= a.now {
		return nil
	}
	return status.Errorf(status.Permission, "the shrink of volume %s has discarded data, which the cluster's minimum undelete period keeps "+
		"until %s: wait, or ask an administrator to make it final", v.Name, stamp(v.TailKeptUnixNs))
}

// checkMayCutAgain refuses a rollback that would make a shrink final at once. Otherwise a shrink, a
// snapshot, the undo and a rollback would destroy data that is older than the snapshot.
func (a *apply) checkMayCutAgain(v *pb.Volume, l *pb.Layer) error {
	if a.minimumNs() == 0 || l.SizeBytes >= v.SizeBytes {
		return nil
	}
	return status.Errorf(status.Permission, "snapshot %s of volume %s was taken while the volume was shrunk, and a rollback would discard the rest "+
		"without the cluster's minimum undelete period: clone the snapshot, or ask an administrator to roll back", l.Name, v.Name)
}

// A program that deletes a clone permanently and then its snapshot or its parent must succeed although
// the clone is kept. The snapshot or parent therefore gives up its name at once, and goes after the clone.

// onlyKeptClones reports whether all clones of a volume, or of one layer if l is not nil, are deleted
// and remain only because of the minimum.
func (a *apply) onlyKeptClones(v *pb.Volume, l *pb.Layer) bool {
	return !slices.ContainsFunc(cloneVolumes(a.kv, v), func(c *pb.Volume) bool {
		_, auxiliary := c.Tags[AuxiliaryTag]
		kept := c.DeletedUnixNs > 0 && (c.Prolonged || auxiliary && a.isProtected(c) || l == nil && a.isPurgeable(c))
		return !kept && (l == nil || c.Origin.GetLayer() == l.Id)
	})
}

// afterClones returns a time just after the purge of a volume's last clone, or 0 if it has none.
func (a *apply) afterClones(v *pb.Volume) (unixNs int64) {
	for _, c := range cloneVolumes(a.kv, v) {
		unixNs = max(unixNs, c.PurgeUnixNs+1, a.now+1)
	}
	return unixNs
}

// awaitClones postpones the purge of a volume that clones still read from, and reports whether it did.
func (a *apply) awaitClones(v *pb.Volume, due []byte) bool {
	after := a.afterClones(v)
	if after == 0 {
		return false
	}
	a.kv.Delete(due)
	v.PurgeUnixNs = after + purgeRetryNs
	a.kv.Set(key(tDue, uint64(v.PurgeUnixNs), v.Id), []byte{})
	put(a.kv, key(tVolume, v.Id), v)
	return true
}

// leaveToClones frees a snapshot's name, and has it deleted with its last clone. Released drivers refuse
// to delete a volume with snapshots: the CSI driver unless their names begin with "csi-base-", and the
// Cinder driver unless they begin with "clone-".
func (a *apply) leaveToClones(v *pb.Volume, l *pb.Layer) {
	form := "clone-base-%d"
	if strings.HasPrefix(l.Name, "csi-") {
		form = "csi-base-%040x"
	}
	name := fmt.Sprintf(form, l.Id)
	for n := uint64(l.Id); snapshot(v, name) != nil && snapshot(v, name) != l; name = fmt.Sprintf(form, n) {
		n += 1 << 32
	}
	a.event("snapshot %s of %s deleted: its data stays as %s until its clones are purged", l.Name, v.Name, name)
	l.Name, l.Owner = name, OwnerClone
}

// leaveCloneBase is dropCloneBase for a clone that the minimum keeps. The CSI driver derives the
// snapshot's name from the clone's, and would give the next clone of that name this snapshot's old data.
func (a *apply) leaveCloneBase(o *pb.Origin) {
	v := VolumeByID(a.kv, o.GetVolumeId())
	if v == nil || v.RestoredUnixNs > 0 {
		return
	}
	if l := layer(v, o.Layer); l != nil && OwnerOf(l) == OwnerClone && len(l.Holds) == 0 && a.onlyKeptClones(v, l) {
		a.leaveToClones(v, l)
		put(a.kv, key(tVolume, v.Id), v)
	}
}

// checkParentLives refuses to undelete a clone whose parent is deleted.
func (a *apply) checkParentLives(v *pb.Volume) error {
	if o := VolumeByID(a.kv, v.Origin.GetVolumeId()); o.GetDeletedUnixNs() > 0 {
		return status.Errorf(status.Held, "volume %s is a clone of a volume that is deleted too: run `cairn volume undelete id:%d` first", v.Name, o.Id)
	}
	return nil
}
