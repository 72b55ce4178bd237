package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func forceDetachOf(v *pb.Volume) *pb.Command {
	return &pb.Command{Op: &pb.Command_ForceDetach{ForceDetach: &pb.ForceDetach{VolumeId: v.Id, Epoch: v.Epoch}}}
}

func TestForceDetachMakesNextAttachWait(t *testing.T) {
	c := newCluster(t)
	c.raise(7)
	c.ok(create("v"))
	first := c.ok(attach("v", "host-1", false)).Volume
	if v := c.ok(forceDetachOf(first)).Volume; v.HolderHost != "" || v.HolderSession != "" {
		t.Fatalf("still attached: %v", v)
	}
	c.refused(status.Fenced, "has ended", allocate(first, first.Epoch, 0))
	second := c.ok(attach("v", "host-2", false)).Volume
	if !second.Moved {
		t.Error("the next attach does not wait for the previous holder's lease")
	}
	c.refused(status.Fenced, "has ended", forceDetachOf(first)) // a late request does not affect the new holder
	c.ok(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: second.Id, Epoch: second.Epoch}}})
	if c.ok(attach("v", "host-1", false)).Volume.Moved {
		t.Error("an attach after a regular detach waits for a lease")
	}
}

func TestForceDetachRefusesDiskOfRunningVM(t *testing.T) {
	c := newCluster(t)
	c.raise(7)
	c.ok(create("v"))
	v := c.ok(attach("v", "host-1", false)).Volume
	c.ok(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Create: true, Vm: &pb.VM{Name: "m", Volume: "v", Desired: "stopped"}}}})
	bind := func(host, desired string) {
		c.ok(&pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "m", Revision: VMByName(c.kv, "m").Revision, Host: host, Desired: desired}}})
	}
	bind("host-1", "running")
	c.refused(status.Held, "cairn vm stop m", forceDetachOf(v))
	bind("", "stopped")
	c.ok(forceDetachOf(v))
}

// An older leader logs a command that it does not know. All nodes must reach the same state.
func TestForceDetachIsUnknownToOlderStateVersions(t *testing.T) {
	var hashes [2]uint64
	for i := range hashes {
		c := newCluster(t)
		c.raise(6)
		c.ok(create("v"))
		cmd := forceDetachOf(c.ok(attach("v", "host-1", false)).Volume)
		if i == 1 {
			cmd.Op = nil
		}
		c.refused(status.Unsupported, "newer", cmd)
		hashes[i] = HashAll(c.kv)
	}
	if hashes[0] != hashes[1] {
		t.Error("a node that knows the command reaches another state than one that does not")
	}
}
