package keeper

import (
	"errors"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A host may shut down without a quorum while one of its VMs is to migrate. That migration fails after
// the reboot, and the VM must start then.
func TestKeeperRestartsVMThatWasMigratingAtReboot(t *testing.T) {
	h := newFakeHost(t)
	k := h.keeper(time.UnixMilli(0))
	vm := h.put("a", 1, "me", false, nil)
	vm = k.bound(t.Context(), vm, "me", &pb.VMQueue{Step: state.StepMigrating, NextHost: "other"})
	if err := k.Rebooted(t.Context(), "a"); !errors.Is(err, status.Unavailable) {
		t.Fatalf("during the migration: %v; it would never start again", err)
	}
	k.bind(t.Context(), vm, "me", "running", &pb.VMQueue{})
	if err := k.Rebooted(t.Context(), "a"); err != nil {
		t.Fatal(err)
	}
	h.check("a", "me", "running", state.StepStarting, "")
}
