// This file validates how a VM's disks are connected to its host.

package state

import (
	"maps"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The transports of a disk. A definition lists only the disks that do not use NBD.
const (
	TransportNBD       = "nbd"
	TransportVhostUser = "vhost-user"
)

// WithoutVhostUser says why a host that lacks FeatureVhostUser cannot run a VM.
const WithoutVhostUser = "runs a version of cairn that cannot serve the VM's vhost-user-blk disks: upgrade it"

// UsesVhostUser reports whether a VM, which may be nil, has a vhost-user-blk disk.
func UsesVhostUser(vm *pb.VM) bool { return len(vm.GetTransports()) > 0 }

// CheckTransport returns an error unless a user's word names a transport.
func CheckTransport(transport string) error {
	if transport != TransportNBD && transport != TransportVhostUser {
		return status.Errorf(status.Invalid, "%.40q is not a valid transport: use %s or %s", transport, TransportNBD, TransportVhostUser)
	}
	return nil
}

// SetTransport sets the transport of one of a VM's disks.
func SetTransport(vm *pb.VM, volume, transport string) {
	if transport == TransportNBD {
		delete(vm.Transports, volume)
		return
	}
	if vm.Transports == nil {
		vm.Transports = map[string]string{}
	}
	vm.Transports[volume] = transport
}

// checkTransports validates a VM's transports. It drops those of volumes that the VM no longer has,
// which an older client leaves behind.
func (a *apply) checkTransports(vm *pb.VM) error {
	for _, volume := range slices.Sorted(maps.Keys(vm.Transports)) {
		switch transport := vm.Transports[volume]; {
		case !slices.Contains(VolumesOf(vm), volume):
			delete(vm.Transports, volume)
		case transport != TransportVhostUser:
			return status.Errorf(status.Invalid, "VM %s cannot have %.40q as the transport of volume %s", vm.Name, transport, volume)
		case vm.Roles[volume] != "":
			return status.Errorf(status.Invalid, "volume %s is the %s of VM %s, and only a disk can use vhost-user-blk", volume, vm.Roles[volume], vm.Name)
		}
	}
	return nil
}

// dropEarlyTransports removes the transports that an older leader has stored without authorizing them.
func (a *apply) dropEarlyTransports() {
	for _, vm := range VMs(a.kv) {
		if UsesVhostUser(vm) {
			vm.Transports = nil
			put(a.kv, key(tVM, vm.Name), vm)
		}
	}
}

// transports refuses a tenant's first vhost-user-blk disk. Such a disk exposes the host process to
// its guest, so an administrator decides which tenants have one. Further ones expose nothing new.
func (s scope) transports(vm *pb.VM) error {
	if !UsesVhostUser(vm) || slices.ContainsFunc(VMs(s.kv), func(o *pb.VM) bool { return o.GetNeeds().GetTenant() == s.tenant && UsesVhostUser(o) }) {
		return nil
	}
	return s.adminOnly("giving a tenant its first vhost-user-blk disk")
}
