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

// A tenant's people work with the cluster as if it had their tenant's things only. A thing
// that is somebody else's and one that is not there get the same answer, from the same
// line here. What they make has a name that begins with the tenant's and a dot, so that
// "exists already" tells them of nobody else.
//
// The leader checks that before the log. Until the command is done a name can only have
// come to mean another's thing by those who run the cluster: no tenant's people can give a
// name away, or take one of another tenant's.

// scope is what one tenant has.
type scope struct {
	kv     KV
	tenant string
}

// NoVM says that a name is no VM's.
func NoVM(name string) error {
	return status.Errorf(status.NotFound, "there is no VM %q: `cairn vm ls` lists them", name)
}

func (s scope) volume(name string) error {
	if v := VolumeByName(s.kv, name); v.GetTenant() != s.tenant {
		return NoVolume(name)
	}
	return nil
}

// TheirVolume refuses a volume, or VOLUME@SNAPSHOT, that is not a tenant's.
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

// disks checks what a VM reads and writes.
func (s scope) disks(vm *pb.VM) error {
	for _, name := range append([]string{vm.GetVolume()}, vm.GetDisks()...) {
		if err := s.volume(name); err != nil {
			return err
		}
	}
	return nil
}

// name checks how something new is to be called.
func (s scope) name(what, name string) error {
	if err := CheckName(what, name); err != nil || strings.HasPrefix(name, s.tenant+".") {
		return err
	}
	return status.Errorf(status.Invalid, "a %s of tenant %s has a name that begins with %s and a dot, as %s.%s", what, s.tenant, s.tenant, s.tenant, name)
}

func (s scope) notYours(what string) error {
	return status.Errorf(status.Permission, "%s is for those who run the cluster, not for people of a tenant", what)
}

// Narrow holds a command of a tenant's people to that tenant's things, and makes what it
// creates the tenant's.
func Narrow(kv KV, tenant string, cmd *pb.Command) error {
	s := scope{kv, tenant}
	switch op := cmd.Op.(type) {
	case nil, *pb.Command_OpenSession:
		return nil
	case *pb.Command_CreateVolume:
		return s.create(op.CreateVolume, op.CreateVolume.Name)
	case *pb.Command_CreateVolumes:
		return s.create(op.CreateVolumes.Like, op.CreateVolumes.Names...)
	case *pb.Command_RenameVolume:
		return cmp.Or(s.volume(op.RenameVolume.Volume), s.name("volume", op.RenameVolume.Name))
	case *pb.Command_CloneVolume:
		if t := op.CloneVolume.Tenant; t != nil && *t != s.tenant {
			return s.notYours("making a volume of another tenant")
		}
		return cmp.Or(s.volume(op.CloneVolume.Volume), s.name("volume", op.CloneVolume.Name))
	case *pb.Command_UndeleteVolume:
		return s.undelete(op.UndeleteVolume)
	case *pb.Command_UpdateVolume:
		return s.update(op.UpdateVolume)
	case *pb.Command_NameSnapshots:
		return s.cuts(op.NameSnapshots)
	case *pb.Command_ResizeVolume:
		return s.volume(op.ResizeVolume.Volume)
	case *pb.Command_DeleteVolume:
		return cmp.Or(s.volume(op.DeleteVolume.Volume), s.othersClones(op.DeleteVolume.Volume, ""))
	case *pb.Command_ForceDetach:
		return s.volume(fmt.Sprintf("id:%d", op.ForceDetach.VolumeId))
	case *pb.Command_UndoShrink:
		return s.volume(op.UndoShrink.Volume)
	case *pb.Command_SetReplicas:
		return s.volume(op.SetReplicas.Volume)
	case *pb.Command_DeleteSnapshot:
		return cmp.Or(s.volume(op.DeleteSnapshot.Volume), s.othersClones(op.DeleteSnapshot.Volume, op.DeleteSnapshot.Name))
	case *pb.Command_RollbackVolume:
		return s.volume(op.RollbackVolume.Volume)
	case *pb.Command_PutVm:
		return s.putVM(op.PutVm)
	case *pb.Command_DeleteVm:
		return s.vm(op.DeleteVm.Name)
	case *pb.Command_BindVm:
		return s.bind(op.BindVm)
	}
	return s.notYours("this")
}

func (s scope) create(op *pb.CreateVolume, names ...string) error {
	for _, name := range names {
		if err := s.name("volume", name); err != nil {
			return err
		}
	}
	switch {
	case op == nil:
		return nil // refused as what it is
	case op.Tenant != "" && op.Tenant != s.tenant:
		return s.notYours("making a volume of another tenant")
	case op.Qos != nil:
		return s.notYours("a limit or a minimum rate")
	case op.Thick:
		return s.notYours("setting space aside")
	}
	op.Tenant = s.tenant
	return nil
}

// othersClones refuses to take away what somebody else's clone reads, without its name.
// Only those who run the cluster can have made one. Snapshot "": the whole volume.
func (s scope) othersClones(name, snap string) (err error) {
	v := VolumeByName(s.kv, name)
	if v == nil {
		return nil
	}
	l := snapshot(v, snap)
	s.kv.Scan(key(tOrigin, v.Id), nil, func(k, _ []byte) bool {
		c := VolumeByID(s.kv, u64(k[9:]))
		if c.GetTenant() != s.tenant && (snap == "" || l != nil && c.GetOrigin().GetLayer() == l.Id) {
			err = status.Errorf(status.Held, "volume %s has a clone that is not yours and reads from it: those who run the cluster can flatten it", v.Name)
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
		return s.notYours("giving a volume away")
	case op.Qos != nil:
		return s.notYours("a limit or a minimum rate")
	}
	return nil
}

func (s scope) cuts(op *pb.NameSnapshots) error {
	for _, c := range op.Cuts {
		if err := s.volume(fmt.Sprintf("id:%d", c.VolumeId)); err != nil {
			return err
		}
	}
	return nil
}

// putVM lets a VM be defined that runs wherever there is room, before nobody else's.
func (s scope) putVM(op *pb.PutVM) error {
	vm := op.GetVm()
	err := s.vm(vm.GetName())
	if op.Create {
		err = s.name("VM", vm.GetName())
	}
	if err = cmp.Or(err, s.disks(vm), s.nics(vm)); err != nil {
		return err
	}
	n := vm.GetNeeds()
	switch {
	case vm.Kernel+vm.Initrd+vm.Append != "":
		return s.notYours("a kernel from a host's files")
	case vm.Host != VMByName(s.kv, vm.Name).GetHost() || len(n.GetLabels())+len(n.GetNetworks()) > 0:
		return s.notYours("the choice of a VM's host")
	case n.GetPriority() > 0:
		return s.notYours("a priority above 0")
	case n.GetTenant() != "" && n.GetTenant() != s.tenant:
		return s.notYours("making a VM of another tenant")
	}
	for _, group := range []string{n.GetGroup(), n.GetNear(), n.GetApart()} {
		if group != "" {
			err = cmp.Or(err, s.name("group", group))
		}
	}
	if n == nil {
		vm.Needs = &pb.VMNeeds{}
	}
	vm.Needs.Tenant = s.tenant
	return err
}

// bind lets a VM be started, stopped and queued. Whether a new host is the one that
// placement chooses is for the leader to say.
func (s scope) bind(op *pb.BindVM) error {
	if err := s.vm(op.Vm); err != nil {
		return err
	}
	if q := op.Queue; q != nil && !proto.Equal(q, &pb.VMQueue{Step: StepQueued, Reason: q.Reason}) {
		return s.notYours("moving a VM")
	}
	if op.Desired == "stopped" {
		return nil
	}
	return s.disks(VMByName(s.kv, op.Vm))
}
