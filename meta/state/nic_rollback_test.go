package state

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestVMRollbackOpensNoNIC(t *testing.T) {
	for version, want := range map[uint32]string{8: "", 9: "tcp:22"} {
		c := newVMCluster(t)
		c.raw(commandOf(&pb.Housekeeping{Format: version}))
		c.snapshotWeb("a", "")
		c.edit(func(vm *pb.VM) { vm.Nics[0].Allow = []string{"tcp:22"} })
		if got := strings.Join(c.ok(rollbackVM("a")).Vm.Nics[0].Allow, " "); got != want {
			t.Errorf("state version %d: the rules are %q, want %q", version, got, want)
		}
	}
}
