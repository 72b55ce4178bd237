package state

import (
	"cmp"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file authorizes the commands of tenant users, who see the cluster as if it held only their
// tenant's objects. Another tenant's object and a missing object produce the same error, from the
// same line of code. The names of the objects that they create begin with the tenant's name and a
// dot, so "already exists" reveals nothing about other tenants.
//
// The leader runs these checks before it appends a command to the log. Between the check and the
// apply, only an administrator can make a name refer to another tenant's object: tenant users can
// neither give a name away nor take one from another tenant.

// scope is one tenant's view of the state.
type scope struct {
	kv     KV
	tenant string
}

// NoVM returns the error for an unknown VM.
func NoVM(name string) error {
	return status.Errorf(status.NotFound, "there is no VM %q: `cairn vm ls` lists them", name)
}

func (s scope) volume(name string) error {
	if v := VolumeByName(s.kv, name); v.GetTenant() != s.tenant {
		return NoVolume(name)
	}
	return nil
}

// TheirVolume returns a not-found error unless a volume, or VOLUME@SNAPSHOT, belongs to the tenant.
func TheirVolume(kv KV, tenant, name string) error {
	name, _ = ids.ParseName(name)
	return scope{kv, tenant}.volume(name)
}

func (s scope) vm(name string) error {
	if VMByName(s.kv, name).GetNeeds().GetTenant() != s.tenant {
		return NoVM(name)
	}
	return nil
}

// disks checks that all of a VM's disks belong to the tenant.
func (s scope) disks(vm *pb.VM) error {
	for _, name := range append([]string{vm.GetVolume()}, vm.GetDisks()...) {
		if err := s.volume(name); err != nil {
			return err
		}
	}
	return nil
}

// name validates the name of a new object.
func (s scope) name(what, name string) error {
	if err := CheckName(what, name); err != nil || strings.HasPrefix(name, s.tenant+".") {
		return err
	}
	return status.Errorf(status.Invalid, "the name of a %s of tenant %s must begin with %s and a dot, as in %s.%s", what, s.tenant, s.tenant, s.tenant, name)
}

func (s scope) adminOnly(what string) error {
	return status.Errorf(status.Permission, "%s is reserved for cluster administrators: tenant users cannot do it", what)
}

// Narrow restricts a tenant user's command to the tenant's objects, and assigns the objects that it
// creates to the tenant.
func Narrow(kv KV, tenant string, cmd *pb.Command) error {
	c, op := rowOf(cmd)
	return c.checkTenant(scope{kv, tenant}, op)
}

func (s scope) clone(op *pb.CloneVolume) error {
	if op.Tenant != nil && *op.Tenant != s.tenant {
		return s.adminOnly("creating a volume for another tenant")
	}
	return cmp.Or(s.cloneSource(op), s.name("volume", op.Name))
}

// deletable checks the deletion of a snapshot, or of the whole volume if snap is "".
func (s scope) deletable(volume, snap string) error {
	return cmp.Or(s.volume(volume), s.othersClones(volume, snap))
}

func (s scope) create(op *pb.CreateVolume, names ...string) error {
	for _, name := range names {
		if err := s.name("volume", name); err != nil {
			return err
		}
	}
	switch {
	case op == nil:
		return nil // rejected later as invalid
	case op.Tenant != "" && op.Tenant != s.tenant:
		return s.adminOnly("creating a volume for another tenant")
	case op.Qos != nil:
		return s.adminOnly("setting a QoS limit or reservation")
	case op.Thick:
		return s.adminOnly("reserving space")
	}
	op.Tenant = s.tenant
	return nil
}

// othersClones refuses to delete data that another tenant's clone reads, without revealing the
// clone's name. Only an administrator can have created such a clone. If snap is "", the check
// covers the whole volume.
func (s scope) othersClones(name, snap string) (err error) {
	v := VolumeByName(s.kv, name)
	if v == nil {
		return nil
	}
	l := snapshot(v, snap)
	s.kv.Scan(key(tOrigin, v.Id), nil, func(k, _ []byte) bool {
		c := VolumeByID(s.kv, u64(k[9:]))
		if c.GetTenant() != s.tenant && (snap == "" || l != nil && c.GetOrigin().GetLayer() == l.Id) {
			err = status.Errorf(status.Held, "volume %s has a clone outside your tenant that reads from it: ask a cluster administrator to flatten the clone", v.Name)
		}
		return err == nil
	})
	return err
}

func (s scope) undelete(op *pb.UndeleteVolume) error {
	v, err := deletedAmong(s.kv, op.Volume, func(v *pb.Volume) bool { return v.Tenant == s.tenant })
	if err != nil {
		return err
	}
	op.Volume = fmt.Sprintf("id:%d", v.Id)
	return s.name("volume", cmp.Or(op.Name, v.Name))
}

func (s scope) update(op *pb.UpdateVolume) error {
	switch err := s.volume(op.Volume); {
	case err != nil:
		return err
	case op.Tenant != nil && *op.Tenant != s.tenant:
		return s.adminOnly("moving a volume to another tenant")
	case op.Qos != nil:
		return s.adminOnly("setting a QoS limit or reservation")
	}
	return nil
}

func (s scope) cuts(op *pb.NameSnapshots) error {
	for _, c := range op.Cuts {
		if err := s.volume(fmt.Sprintf("id:%d", c.VolumeId)); err != nil {
			return err
		}
	}
	return cmp.Or(s.owner(op.Owner), s.holders(op.Holds...))
}

func (s scope) updateSnapshot(op *pb.UpdateSnapshot) error {
	err := cmp.Or(s.volume(op.Volume), s.holders(op.Hold, op.Release))
	if err != nil || op.Owner == nil {
		return err
	}
	return cmp.Or(s.owner(*op.Owner), s.owner(snapshot(VolumeByName(s.kv, op.Volume), op.Name).GetOwner()))
}

// owner allows the owners of snapshots that a user's own commands need: backups and clones.
func (s scope) owner(owner string) error {
	if kind := OwnerKind(owner); kind == OwnerTask || kind == OwnerPolicy {
		return s.adminOnly("giving a snapshot to a " + kind + ", or taking one from it,")
	}
	return nil
}

// holders allows only the holds that users name.
func (s scope) holders(holders ...string) error {
	for _, h := range holders {
		if !IsUsersHold(h) {
			return s.adminOnly("changing the holds of tasks and policies")
		}
	}
	return nil
}

// putVM allows a VM definition that leaves the choice of host to the scheduler and has no priority
// over other VMs.
func (s scope) putVM(op *pb.PutVM) error {
	vm := op.GetVm()
	err := s.vm(vm.GetName())
	if op.Create {
		err = s.name("VM", vm.GetName())
	}
	if err = cmp.Or(err, s.disks(vm), s.nics(vm), s.transports(vm)); err != nil {
		return err
	}
	if err := CheckTenantVM(s.tenant, vm, VMByName(s.kv, vm.Name).GetHost()); err != nil {
		return err
	}
	if vm.Needs == nil {
		vm.Needs = &pb.VMNeeds{}
	}
	vm.Needs.Tenant = s.tenant
	return nil
}

// CheckTenantVM refuses the settings of a VM that a tenant's users may not choose, apart from its
// disks and NICs. host is the VM's present host.
func CheckTenantVM(tenant string, vm *pb.VM, host string) (err error) {
	s, n := scope{tenant: tenant}, vm.GetNeeds()
	switch {
	case vm.Kernel+vm.Initrd+vm.Append != "":
		return s.adminOnly("booting a kernel from a host's files")
	case vm.Host != host || len(n.GetLabels())+len(n.GetNetworks()) > 0:
		return s.adminOnly("choosing a VM's host")
	case n.GetPriority() > 0:
		return s.adminOnly("setting a priority above 0")
	case n.GetTenant() != "" && n.GetTenant() != s.tenant:
		return s.adminOnly("creating a VM for another tenant")
	}
	for _, group := range []string{n.GetGroup(), n.GetNear(), n.GetApart()} {
		if group != "" {
			err = cmp.Or(err, s.name("group", group))
		}
	}
	return err
}

// bind allows starting, stopping and queueing a VM. The leader checks separately that a new host is
// the one that placement chooses.
func (s scope) bind(op *pb.BindVM) error {
	if err := s.vm(op.Vm); err != nil {
		return err
	}
	if q := op.Queue; q != nil && !proto.Equal(q, &pb.VMQueue{Step: StepQueued, Reason: q.Reason}) {
		return s.adminOnly("moving a VM")
	}
	if op.Desired == "stopped" {
		return nil
	}
	return s.disks(VMByName(s.kv, op.Vm))
}
