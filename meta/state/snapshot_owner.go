package state

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements the owners and holds of snapshots. An owner is the part of cairn that took a
// snapshot for its own use, and that deletes it again. A hold keeps a snapshot from being deleted
// by anybody. Owners and holders are written KIND or KIND:NAME, as in "task:12". A holder without a
// colon is a name that a user has chosen.

// The kinds of owners.
const (
	OwnerBackup = "backup" // the base of the next incremental backup
	OwnerClone  = "clone"  // taken only to be cloned; it is deleted with its last clone
	OwnerPolicy = "policy"
	OwnerTask   = "task"
)

// MaxHolds limits the holds of one snapshot.
const MaxHolds = 8

// Before owners were recorded, cairn recognized its own snapshots by their names.
var (
	backupName = lazy.Regexp(`^backup-\d{8}-\d{6}-\d{3}$`)
	cloneName  = lazy.Regexp(`^csi-base-[0-9a-f]{40}$`)
)

// OwnerOf returns the owner of a snapshot, or "" if it is a user's.
func OwnerOf(l *pb.Layer) string {
	switch {
	case l.Owner != "":
		return l.Owner
	case strings.HasPrefix(l.Name, "backup-") && backupName().MatchString(l.Name):
		return OwnerBackup
	case strings.HasPrefix(l.Name, "csi-base-") && cloneName().MatchString(l.Name):
		return OwnerClone
	}
	return ""
}

// OwnerKind returns the kind of an owner: "task" for "task:12".
func OwnerKind(owner string) string {
	kind, _, _ := strings.Cut(owner, ":")
	return kind
}

// IsUsersHold reports whether a holder is a name that a user has chosen.
func IsUsersHold(holder string) bool { return !strings.Contains(holder, ":") }

func checkOwner(owner string) error {
	kind, name, named := strings.Cut(owner, ":")
	known := slices.Contains([]string{OwnerBackup, OwnerClone, OwnerPolicy, OwnerTask}, kind)
	if owner == "" || known && (!named || name != "" && len(name) <= 2*maxNameBytes) {
		return nil
	}
	return status.Errorf(status.Invalid, "%q is not a valid owner of a snapshot", owner)
}

func checkHolds(holds []string) error {
	if len(holds) > MaxHolds {
		return status.Errorf(status.TooBig, "a snapshot can have at most %d holds: release one first", MaxHolds)
	}
	for _, h := range holds {
		if IsUsersHold(h) && !validName(h) {
			return badName("hold", h)
		}
		if !IsUsersHold(h) && checkOwner(h) != nil {
			return badName("hold", h)
		}
	}
	return nil
}

func (a *apply) updateSnapshot(op *pb.UpdateSnapshot) (*pb.Result, error) {
	v, err := a.findEvenStandby(op.Volume, op.Name)
	if err != nil {
		return nil, err
	}
	l := snapshot(v, op.Name)
	if l == nil {
		return nil, noSnapshot(v, op.Name)
	}
	if l.Owner == OwnerExport {
		return a.renewExport(v, l, op)
	}
	if l.Owner == OwnerRollback && op.Hold != "" && IsUsersHold(op.Hold) { // it becomes the user's
		counted := CountSnapshots(v).Undos > ReservedUndos
		if err := a.checkShare(v, "", len(v.Layers)); err != nil && !counted {
			return nil, err
		}
		l.Owner = ""
	}
	l.Holds = slices.DeleteFunc(l.Holds, func(h string) bool { return h == op.Release })
	if op.Hold != "" && !slices.Contains(l.Holds, op.Hold) {
		l.Holds = append(l.Holds, op.Hold)
	}
	if err := checkHolds(l.Holds); err != nil {
		return nil, err
	}
	if op.Owner != nil {
		if err := cmp.Or(checkOwner(*op.Owner), a.checkNotOwned("volume", v.Name, v.Owner)); err != nil {
			return nil, err
		}
		l.Owner = *op.Owner
	}
	put(a.kv, key(tVolume, v.Id), v)
	if op.Release != "" && IsUsersHold(op.Release) {
		a.event("snapshot %s of %s: hold %s released", l.Name, v.Name, op.Release)
	}
	if op.Hold != "" && IsUsersHold(op.Hold) {
		a.event("snapshot %s of %s: hold %s added", l.Name, v.Name, op.Hold)
	}
	return &pb.Result{Volume: v}, nil
}

// CheckNotHeld refuses to delete a snapshot that has a hold.
func CheckNotHeld(v *pb.Volume, l *pb.Layer) error {
	if len(l.Holds) == 0 {
		return nil
	}
	advice := fmt.Sprintf("release it with `cairn snapshot release %s@%s --name %s`", v.Name, l.Name, l.Holds[0])
	if id, ok := strings.CutPrefix(l.Holds[0], OwnerTask+":"); ok {
		advice = fmt.Sprintf("wait until the task has ended, or run `cairn task cancel %s`", id)
	}
	return status.Errorf(status.Held, "snapshot %s of volume %s is held by %s: %s", l.Name, v.Name, listed(l.Holds), advice)
}

// checkNoUsersHolds refuses to remove a volume while a user holds one of its snapshots. The holds
// of tasks and policies do not outlast the volume.
func checkNoUsersHolds(v *pb.Volume) error {
	for _, l := range v.Layers {
		if i := slices.IndexFunc(l.Holds, IsUsersHold); i >= 0 {
			return CheckNotHeld(v, &pb.Layer{Name: l.Name, Holds: l.Holds[i : i+1]})
		}
	}
	return nil
}

// dropSnapshot deletes a snapshot that has neither clones nor holds. The caller stores the volume.
func (a *apply) dropSnapshot(v *pb.Volume, l *pb.Layer) {
	if OwnerKind(l.Owner) != OwnerPolicy { // as in nameSnapshots
		a.event("snapshot %s of %s deleted", l.Name, v.Name)
	}
	l.State, l.Name, l.Owner, l.Description = pb.LayerState_LAYER_STATE_DELETED, "", "", ""
	l.MayStay = a.layersMayStay(v)
	reap(v)
}

// endOwner releases an owner's holds on the snapshots of a volume, and deletes the snapshots that it
// owns. With keep, or if they have another hold, they become users' snapshots instead. One that
// has clones stays until they are gone.
func (a *apply) endOwner(volume uint64, owner string, keep bool) {
	v := VolumeByID(a.kv, volume)
	changed := false
	for _, l := range slices.Clone(v.GetLayers()) {
		if i := slices.Index(l.Holds, owner); i >= 0 {
			l.Holds, changed = slices.Delete(l.Holds, i, i+1), true
		}
		if l.Owner == owner {
			a.disownSnapshot(v, l, keep)
			changed = true
		}
	}
	if changed {
		put(a.kv, key(tVolume, v.Id), v)
	}
}

// disownSnapshot is endOwner for one snapshot. The caller stores the volume.
func (a *apply) disownSnapshot(v *pb.Volume, l *pb.Layer, keep bool) {
	switch {
	case keep || len(l.Holds) > 0 || v.RestoredUnixNs > 0: // the layers of a closed volume must not change
		l.Owner = ""
	case len(a.clonesOf(v, l)) > 0:
		l.Owner = OwnerClone
	default:
		a.dropSnapshot(v, l)
	}
}

// dropCloneBase deletes a snapshot that was taken only to be cloned, once its last clone is gone.
func (a *apply) dropCloneBase(o *pb.Origin) {
	v := VolumeByID(a.kv, o.VolumeId)
	if v == nil || FormatOf(a.kv) < 7 || v.RestoredUnixNs > 0 {
		return
	}
	if l := layer(v, o.Layer); l != nil && OwnerOf(l) == OwnerClone && len(l.Holds)+len(a.clonesOf(v, l)) == 0 {
		a.dropSnapshot(v, l)
		put(a.kv, key(tVolume, v.Id), v)
	} else if l.GetOwner() == OwnerRollback { // it may have expired meanwhile
		listNextExpiry(a.kv, v)
	}
}
