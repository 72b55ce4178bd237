package state

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file limits the snapshots of a volume. Each snapshot is a layer, and so is a deleted one
// until it is merged. Users, clones and policies have separate shares of the layers, so that none
// of them can use up another's. The last layers are reserved for backups, exports and what
// rollbacks keep.
//
// Earlier releases support wire.FewLayers layers. Any host may come to store or serve a volume, so
// a volume gets more only if all hosts support that, and from then on no other host can register.

// Limits of one volume's snapshots, and of a chain of clones.
const (
	MaxSnapshots       = 512 // users' snapshots
	MaxCloneSnapshots  = 256 // snapshots that OwnerClone owns
	MaxPolicySnapshots = 256 // snapshots that policies keep; they enforce this themselves
	// MaxCloneDepth is the number of volumes that a clone can read through. A read of an unwritten
	// block queries each of them.
	MaxCloneDepth = 15
)

// LayerLimit returns the number of layers that a volume can have in this cluster.
func LayerLimit(kv KV) int { return LayerLimitOf(FormatOf(kv), Hosts(kv)) }

// LayerLimitOf is LayerLimit for a cluster with this state version and these hosts.
func LayerLimitOf(format uint32, hosts []*pb.Host) int {
	if format < 7 || slices.ContainsFunc(hosts, hasFewLayers) {
		return wire.FewLayers
	}
	return wire.MaxLayers
}

func hasFewLayers(h *pb.Host) bool { return !HasFeature(h, FeatureManyLayers) }

// MaxAttachedSnapshots limits the snapshots that are attached on one host.
const MaxAttachedSnapshots = 64

// ReservedLayers returns how many of a volume's limit of layers only backups, exports and rollbacks may use.
func ReservedLayers(limit int) int { return limit / 15 }

// SnapshotCounts says what a volume's layers are used for.
type SnapshotCounts struct {
	Users, Clones int // snapshots that count towards MaxSnapshots and MaxCloneSnapshots
	Undos         int // of rollbacks; those beyond ReservedUndos are among Users too
	Others        int // snapshots of backups, policies, tasks and exports
	Deleted       int // layers of deleted snapshots that have not been merged
	Holds         int // of the snapshot that has most
}

// CountSnapshots counts the layers of a volume.
func CountSnapshots(v *pb.Volume) (n SnapshotCounts) {
	for _, l := range v.Layers {
		n.Holds = max(n.Holds, len(l.Holds))
		switch {
		case AwaitsMerge(l):
			n.Deleted++
		case l.State != pb.LayerState_LAYER_STATE_SNAPSHOT:
		case l.Owner == OwnerRollback:
			if n.Undos++; n.Undos > ReservedUndos {
				n.Users++
			}
		case OwnerOf(l) == "":
			n.Users++
		case OwnerOf(l) == OwnerClone:
			n.Clones++
		default:
			n.Others++
		}
	}
	return n
}

// checkLayerRoom refuses another snapshot if the volume would then have more layers than it may.
// With reserve, the snapshot may use the reserved layers.
func (a *apply) checkLayerRoom(v *pb.Volume, layers int, reserve bool) error {
	if layers <= wire.FewLayers-ReservedLayers(wire.FewLayers) { // spare the scan of the hosts
		return nil
	}
	limit := LayerLimit(a.kv)
	if layers <= limit-ReservedLayers(limit) || reserve && layers <= limit {
		return nil
	}
	n := CountSnapshots(v)
	advice := "delete some"
	if n.Deleted > 0 {
		advice = fmt.Sprintf("%d deleted ones still count, because their data has not been merged; wait for that, or delete more", n.Deleted)
	}
	if store := MergesWaitFor(v); store != "" {
		advice = fmt.Sprintf("%d deleted ones still count, and merging them waits until %s is in sync; start that host, or drain the store", n.Deleted, store)
	}
	if limit < wire.MaxLayers {
		advice += fmt.Sprintf("; or upgrade all hosts and metadata nodes and run `cairn upgrade finish`, which raises the limit to %d", MaxSnapshots)
	}
	return status.Errorf(status.TooBig, "volume %s has reached its limit with %d snapshots: %s", v.Name, n.Users+n.Clones+n.Others, advice)
}

// checkShare refuses a snapshot beyond its owner's share. layers is the number of layers that the
// volume has with it.
func (a *apply) checkShare(v *pb.Volume, owner string, layers int) error {
	if FormatOf(a.kv) < 7 {
		return nil
	}
	switch n := CountSnapshots(v); {
	case owner == "" && n.Users >= MaxSnapshots:
		return status.Errorf(status.TooBig, "volume %s has reached the limit of %d snapshots: delete some with `cairn snapshot rm`%s", v.Name, MaxSnapshots,
			map[bool]string{true: "; `cairn snapshot ls --all` also lists those that rollbacks keep"}[n.Undos > ReservedUndos])
	case owner == OwnerExport && len(exportLayers(v)) >= MaxExportSnapshots:
		return status.Errorf(status.TooBig, "volume %s already has the snapshots of %d exports, which is the limit: wait until one has ended", v.Name, MaxExportSnapshots)
	case owner == OwnerClone && n.Clones >= MaxCloneSnapshots:
		return status.Errorf(status.TooBig, "volume %s has reached the limit of %d clones that each have their own snapshot: "+
			"flatten or remove some (deleted ones count until they are purged), or clone one snapshot repeatedly", v.Name, MaxCloneSnapshots)
	}
	return a.checkRoomFor(v, owner, layers)
}

// spareLayers is how many of the reserved layers an owner must leave to those that are more urgent. A
// rollback adds its layer before it gives up the top one. The key "" stands for the remaining owners.
var spareLayers = map[string]int{OwnerExport: 0, OwnerRollback: MaxExportSnapshots, "": MaxExportSnapshots + ReservedUndos + 1}

// checkRoomFor is checkLayerRoom for an owner's snapshot.
func (a *apply) checkRoomFor(v *pb.Volume, owner string, layers int) error {
	reserve := owner != "" && owner != OwnerClone
	if reserve && layers > wire.FewLayers && FormatOf(a.kv) >= rollbackUndoFormat {
		spare, listed := spareLayers[owner]
		if !listed {
			spare = spareLayers[""]
		}
		layers += spare
	}
	return a.checkLayerRoom(v, layers, reserve)
}

// checkHostLayers refuses a host that could neither store nor serve one of the volumes.
func (a *apply) checkHostLayers(h *pb.Host) (err error) {
	if FormatOf(a.kv) < 7 || !hasFewLayers(h) {
		return nil
	}
	EachVolume(a.kv, func(v *pb.Volume) {
		if err == nil && len(v.Layers) > wire.FewLayers {
			err = status.Errorf(status.Unsupported, "the cairn version on host %s supports %d snapshots of a volume, and volume %s has more: upgrade the host",
				h.Name, wire.FewLayers-1, v.Name)
		}
	})
	return err
}
