// This file checks the part of a client's binding that the metadata provides. The gateway's exports
// and the NBD server, which enforce it, do not run in the simulator.

package sim

import (
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// checkBinding requires that a client of the last attach could not go on after a rollback. v is the
// volume in a committed command's result, or nil.
func (c *checker) checkBinding(cmd *pb.Command, v *pb.Volume) {
	switch {
	case v.GetName() != volumeName:
	case cmd.GetAttach() != nil:
		c.binding = state.BindingOf(v, "")
	case cmd.GetRollbackVolume() != nil && c.binding.Known() && c.binding.Check(volumeName, state.BindingOf(v, "")) == nil:
		c.w.violate("binding", "a client from before the rollback to %s could reconnect", cmd.GetRollbackVolume().Snapshot)
	}
}
