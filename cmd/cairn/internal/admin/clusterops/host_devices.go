// This file lists the block devices of a host.

package clusterops

import (
	"context"
	"encoding/hex"
	"fmt"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// ListHostDevices names the host whose block devices to list.
type ListHostDevices struct {
	Name string `json:"-" path:"name" doc:"name"`
}

// HostDevices are the block devices of a host.
type HostDevices struct {
	_ struct{} `doc:"the block devices of a host"`

	Devices []HostDevice `json:"devices" doc:"at most 512 devices, by name"`
	Omitted uint32       `json:"omitted" doc:"number of further devices"`
}

// HostDevice is a drive, a partition or a logical volume.
type HostDevice struct {
	_ struct{} `doc:"a drive, a partition or a logical volume"`

	Path      string `json:"path" doc:"a path that survives a reboot, if it has one"`
	Model     string `json:"model" doc:"model of the drive; empty if it is unknown"`
	Serial    string `json:"serial" doc:"serial number of the drive; empty if it is unknown"`
	Device    string `json:"device" doc:"the kernel's name for it, such as /dev/sdb"`
	SizeBytes uint64 `json:"sizeBytes" doc:"size of the device"`
	State     string `json:"state" enum:"free,store,mounted,partitioned,signature,in-use,unusable,unresponsive" doc:"what it holds; a store needs a free device, or one that is partitioned or has a signature and is erased"`
	Detail    string `json:"detail,omitempty" doc:"more about its state, such as the mount point or the kind of signature"`
	Store     string `json:"store,omitempty" doc:"ID of the cluster's store on it"`
}

// Devices lists a host's block devices, and what each one holds.
func (s HostService) Devices(ctx context.Context, r ListHostDevices) (*HostDevices, error) {
	rep, err := metaclient.OnHost(ctx, s.Meta, r.Name, pb.HostControlClient.ListBlockDevices, &pb.ListBlockDevicesRequest{})
	if err != nil {
		return nil, err
	}
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	return viewHostDevices(rep, hosts), nil
}

// viewHostDevices counts a store that the cluster does not have as data that may be erased.
func viewHostDevices(rep *pb.ListBlockDevicesReply, hosts []*pb.HostState) *HostDevices {
	hostOf := map[string]string{}
	for _, h := range hosts {
		for _, st := range h.Stores {
			hostOf[string(st.Store.Id)] = h.Host.Name
		}
	}
	out := &HostDevices{Devices: []HostDevice{}, Omitted: rep.Omitted}
	for _, d := range rep.Devices {
		disk := health.ViewDisk(d.Disk)
		v := HostDevice{Path: disk.Path, Model: disk.Model, Serial: disk.Serial, Device: d.Device, SizeBytes: d.SizeBytes, State: d.State, Detail: d.Detail}
		if host, ours := hostOf[string(d.Store)]; ours {
			v.Store, v.Detail = hex.EncodeToString(d.Store), fmt.Sprintf("%.4x of host %s", d.Store, host)
		} else if len(d.Store) > 0 {
			v.State, v.Detail = "signature", fmt.Sprintf("store %.4x, which was removed or belongs to another cluster", d.Store)
		}
		out.Devices = append(out.Devices, v)
	}
	return out
}
