// This file changes the owners and holds of snapshots, and deletes the snapshots that block an
// operation.

package volumeops

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// SnapshotHold names a hold on a snapshot.
type SnapshotHold struct {
	request.Sets `kind:"snapshot"`

	Volume   string `json:"-" path:"name" doc:"name"`
	Snapshot string `json:"-" path:"snapshot" doc:"snapshot name"`
	Hold     string `json:"hold,omitempty" flag:"name" default:"keep" doc:"name of the hold"`
}

// Hold keeps a snapshot from being deleted until the hold is released. It is idempotent.
func (s SnapshotService) Hold(ctx context.Context, r SnapshotHold) error {
	if r.Hold == "" {
		return state.CheckName("hold", r.Hold)
	}
	return s.update(ctx, &pb.UpdateSnapshot{Volume: r.Volume, Name: r.Snapshot, Hold: r.Hold})
}

// Release removes a hold from a snapshot, if the snapshot has it.
func (s SnapshotService) Release(ctx context.Context, r SnapshotHold) error {
	if r.Hold == "" {
		return state.CheckName("hold", r.Hold)
	}
	return s.update(ctx, &pb.UpdateSnapshot{Volume: r.Volume, Name: r.Snapshot, Release: r.Hold})
}

// SetOwner hands a snapshot over to another owner.
func (s SnapshotService) SetOwner(ctx context.Context, volume, snapshot, owner string) error {
	return s.update(ctx, &pb.UpdateSnapshot{Volume: volume, Name: snapshot, Owner: &owner})
}

func (s SnapshotService) update(ctx context.Context, op *pb.UpdateSnapshot) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_UpdateSnapshot{UpdateSnapshot: op}})
}

// blockingSnapshots returns the snapshots of v that keep it from being changed, as blocks decides.
// It returns them only if drop is set and all of them may be deleted: users' snapshots never are,
// nor those that have holds or clones. Otherwise the error names them. why completes the sentence
// "its snapshots …".
func (s SnapshotService) blockingSnapshots(ctx context.Context, v *pb.Volume, drop bool, verb, why string, blocks func(*pb.Layer) bool) ([]*pb.Layer, error) {
	if v.Owner != "" && s.TaskRun == nil { // the operation would be refused after the snapshots are gone
		return nil, cmp.Or(state.CheckNotStandby("volume", v.Name, v.Owner), status.Errorf(status.Held, "cannot %s volume %s while %s owns it: see `cairn task ls`", verb, v.Name, v.Owner))
	}
	var owned []*pb.Layer
	var users, named []string
	for _, l := range v.Layers {
		switch owner := state.OwnerOf(l); {
		case l.State != pb.LayerState_LAYER_STATE_SNAPSHOT || !blocks(l):
		case owner == "":
			users = append(users, l.Name)
		default:
			owned, named = append(owned, l), append(named, fmt.Sprintf("%s (owner %s)", l.Name, owner))
		}
	}
	var advice []string
	if len(users) > 0 {
		advice = append(advice, fmt.Sprintf("delete %s with `cairn snapshot rm`", someOf(users)))
	}
	if len(named) > 0 && !drop {
		advice = append(advice, fmt.Sprintf("add --drop-snapshots to delete %s; without its snapshot, a backup reads the whole volume, and a rollback cannot be undone", someOf(named)))
	}
	if len(advice) > 0 {
		return nil, status.Errorf(status.Held, "cannot %s volume %s, because its snapshots %s: %s", verb, v.Name, why, strings.Join(advice, ", and "))
	}
	if len(owned) == 0 {
		return nil, nil
	}
	return owned, s.checkDeletable(ctx, v, owned)
}

// checkDeletable returns the reason why one of the snapshots cannot be deleted, so that either all
// of them are deleted or none.
func (s SnapshotService) checkDeletable(ctx context.Context, v *pb.Volume, snapshots []*pb.Layer) error {
	clones, err := s.Clones(ctx)
	if err != nil {
		return err
	}
	for _, l := range snapshots {
		if err := state.CheckNotHeld(v, l); err != nil {
			return err
		}
		if id, ok := strings.CutPrefix(l.Owner, state.OwnerTask+":"); ok {
			return status.Errorf(status.Held, "task %s is using snapshot %s of volume %s: wait until it has ended, or run `cairn task cancel %[1]s`", id, l.Name, v.Name)
		}
		if names := clones[SnapshotKey{v.Id, l.Id}]; len(names) > 0 {
			return status.Errorf(status.Held, "snapshot %s of volume %s has clones that read from it: %s: flatten or remove them first", l.Name, v.Name, someOf(names))
		}
		if err := s.Meta.Unused(ctx, ids.SnapshotName(v.Name, l.Name), ""); err != nil {
			return err
		}
	}
	return nil
}

// dropSnapshots deletes the result of blockingSnapshots.
func (s SnapshotService) dropSnapshots(ctx context.Context, v *pb.Volume, snapshots []*pb.Layer) error {
	for _, l := range snapshots {
		if err := s.MarkDeleted(ctx, v.Name, l.Name); err != nil && status.Of(err) != status.NotFound {
			return err
		}
		s.Say("deleted snapshot %s (owner %s)", ids.SnapshotName(v.Name, l.Name), state.OwnerOf(l))
	}
	return nil
}

// ClearForFlatten returns an error that names the snapshots that keep a clone from being flattened.
// With drop, it deletes them instead if they all have owners.
func (s SnapshotService) ClearForFlatten(ctx context.Context, v *pb.Volume, drop bool) error {
	owned, err := s.blockingSnapshots(ctx, v, drop, "flatten", "still read from its parent", func(*pb.Layer) bool { return true })
	if err != nil {
		return err
	}
	if err := s.ClearUnfinished(ctx, v); err != nil {
		return err
	}
	return s.dropSnapshots(ctx, v, owned)
}

// someOf joins names for a message, and abbreviates a long list.
func someOf(names []string) string {
	const most = 8
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}
