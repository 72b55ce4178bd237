package gateway

import (
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// The detach comes after the restarted host has read which volumes it holds.
func TestRestartDoesNotUndoAForcedDetach(t *testing.T) {
	r := newRig(t, "", state.Format)
	r.write(r.attach(), 0, 1)
	r.restart()
	r.inject(faults{command: func(cmd *pb.Command) error {
		if v := r.volume(); cmd.GetAttach() != nil && v.HolderHost != "" {
			r.meta.ok(&pb.Command{Op: &pb.Command_ForceDetach{ForceDetach: &pb.ForceDetach{VolumeId: v.Id, Epoch: v.Epoch}}})
		}
		return nil
	}})
	if r.g.Recover(r.patience()); r.volume().HolderHost != "" {
		t.Fatalf("the volume is attached again: %v", r.volume())
	}
	if r.g.Keeps("v") {
		t.Errorf("the attach is being retried: %v", r.g.whyPending("v"))
	}
}
