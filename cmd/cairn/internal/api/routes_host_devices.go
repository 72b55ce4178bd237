// This file defines the operation that lists a host's block devices.

package api

import (
	"context"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
)

var hostDeviceOps = []op{
	get("/hosts/{name}/devices", "hostDevices", "List a host's block devices, and what each one holds", []rpc{hostRPC("ListBlockDevices")},
		withFlags[clusterops.ListHostDevices]("host devices {Name} -o json"),
		func(ctx context.Context, s *admin.Session, in clusterops.ListHostDevices) (*clusterops.HostDevices, error) {
			return clusterops.Hosts(s).Devices(ctx, in)
		}),
}
