// This file explains volumes that are disks of several VMs, of which only one can run at a time.

package vmops

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// warnOfSharedDisks warns about those of a VM's disks that other VMs have too.
func (s VMService) warnOfSharedDisks(ctx context.Context, name string, disks []string) {
	vms, _ := s.List(ctx) // the change has succeeded
	for _, other := range vms {
		for _, disk := range disks {
			if other.Name != name && slices.Contains(state.VolumesOf(other), disk) {
				s.Say("warning: volume %s is also a disk of VM %s: only one of the two VMs can run at a time", disk, other.Name)
			}
		}
	}
}

// explainHeldDisk replaces the refusal to attach a disk of vm if another VM runs with that disk, because
// the refusal advises a takeover. It returns any other error as it is.
func (s VMService) explainHeldDisk(ctx context.Context, vm *pb.VM, err error) error {
	why := reason.Of(err)
	if why.GetCode() != pb.Reason_VOLUME_HELD && why.GetCode() != pb.Reason_VOLUME_IN_USE {
		return err
	}
	vms, _ := s.List(ctx) // without them, the refusal stands
	for _, other := range vms {
		holds := other.Host != "" && (other.Host == why.Host || other.Name == why.Vm)
		if holds && other.Name != vm.Name && slices.Contains(state.VolumesOf(other), why.Volume) {
			return status.Errorf(status.Held, "volume %s is in use by VM %s on host %s: stop that VM first with `cairn vm stop %[2]s`", why.Volume, other.Name, other.Host)
		}
	}
	return err
}
