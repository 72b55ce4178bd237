// This file lists the machine's block devices, for an administrator who chooses a new disk.

package host

import (
	"context"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/drive"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// machineDevices is shared by the hosts of a process, as the devices are.
var machineDevices = drive.NewLister(deviceContent)

// deviceContent uses the probe of AddStore, so that both agree on what is empty.
func deviceContent(path string) (drive.Content, error) {
	switch found, err := mount.Probe(path); {
	case err != nil:
		return drive.Content{}, err
	case !found.Device:
		return drive.Content{}, status.Errorf(status.NotFound, "it has no device node or no medium")
	case found.Content == mount.OneStore:
		return drive.Content{Store: found.Label.ID[:]}, nil
	default:
		return drive.Content{Blank: found.Content == mount.Blank}, nil
	}
}

// ListBlockDevices implements pb.HostControlServer. It does not wait for a change of the host's disks.
func (c *control) ListBlockDevices(ctx context.Context, _ *pb.ListBlockDevicesRequest) (*pb.ListBlockDevicesReply, error) {
	devices, omitted, err := machineDevices.List(ctx)
	if err != nil {
		return &pb.ListBlockDevicesReply{Status: uint32(status.IO), Detail: "cannot list the devices of host " + c.h.cfg.Name + ": " + err.Error()}, nil
	}
	return &pb.ListBlockDevicesReply{Devices: devices, Omitted: uint32(omitted)}, nil
}
