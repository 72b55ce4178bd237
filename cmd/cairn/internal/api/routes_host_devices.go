// This file defines the operation that lists a host's block devices.

package api

import (
	"context"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
)

var hostDeviceOps = []op{
	get("/hosts/{name}/devices", "hostDevices", "List a host's block devices, and what each one holds", []rpc{hostRPC("ListBlockDevices")},
		withFlags[admin.ListHostDevices]("host devices {Name} -o json"),
		func(ctx context.Context, s *admin.Session, in admin.ListHostDevices) (*admin.HostDevices, error) {
			return admin.Hosts(s).Devices(ctx, in)
		}),
}
