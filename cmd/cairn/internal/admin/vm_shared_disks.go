// This file explains volumes that are disks of several VMs, of which only one can run at a time.

package admin

import (
	"context"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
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
	if status.Of(err) != status.Held {
		return err
	}
	vms, _ := s.List(ctx) // without them, the refusal stands
	for _, other := range vms {
		for _, disk := range state.VolumesOf(other) {
			elsewhere := strings.Contains(err.Error(), "volume "+disk+" is held by host "+other.Host+" ")
			here := strings.HasSuffix(err.Error(), "volume "+disk+" is in use by VM "+other.Name)
			if other.Name != vm.Name && other.Host != "" && (elsewhere || here) {
				return status.Errorf(status.Held, "volume %s is in use by VM %s on host %s: stop that VM first with `cairn vm stop %[2]s`", disk, other.Name, other.Host)
			}
		}
	}
	return err
}
