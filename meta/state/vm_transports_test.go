package state

import (
	"maps"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// vhostVM returns a stopped VM whose first disk has the VM's name and uses vhost-user-blk.
func vhostVM(name string) *pb.VM {
	return &pb.VM{Name: name, Volume: name, Cpus: 1, Desired: "stopped", Transports: map[string]string{name: TransportVhostUser}}
}

func TestTransportsNeedFinishedUpgrade(t *testing.T) {
	c := newYard(t, 1)
	c.raise(6)
	if err := CheckFormat(c.kv, putVM(vhostVM("m"), true)); status.Of(err) != status.Unsupported || !strings.Contains(err.Error(), "cairn upgrade finish") {
		t.Errorf("before the upgrade is finished: %v", err)
	}
	c.raise(7)
	if err := CheckFormat(c.kv, putVM(vhostVM("m"), true)); err != nil {
		t.Error(err)
	}
}

func TestTransportsAreValidated(t *testing.T) {
	c := newYard(t, 1)
	c.raise(Format)
	vm := vhostVM("m")
	vm.Transports["m"] = "iscsi"
	wantKind(t, c.do(putVM(vm, true)), status.Invalid, "as the transport")
	vm = vhostVM("m")
	vm.Disks, vm.Roles, vm.Transports["disc"] = []string{"disc"}, map[string]string{"disc": RoleCDROM}, TransportVhostUser
	wantKind(t, c.do(putVM(vm, true)), status.Invalid, "only a disk can")
	vm.Disks, vm.Roles = nil, nil
	if got := c.ok(putVM(vm, true)).Vm.Transports; !maps.Equal(got, vhostVM("m").Transports) {
		t.Errorf("a removed disk keeps its transport: %v", got)
	}
}

func TestTransportsFollowRenamedVolumes(t *testing.T) {
	vm := vhostVM("m")
	vm.Disks, vm.Transports["gone"] = []string{"plain", "gone"}, TransportVhostUser
	if err := RenameVolumes(vm, map[string]string{"m": "plain", "plain": "m"}); err != nil || !maps.Equal(vm.Transports, vhostVM("plain").Transports) {
		t.Errorf("%v, %v", vm.Transports, err)
	}
}

func TestTransportsNeedHostFeature(t *testing.T) {
	c := newYard(t, 1)
	c.raise(Format)
	c.ok(registerHost(&pb.Host{Name: "new", Cpus: 4, Features: Features()}))
	c.ok(putVM(vhostVM("m"), true))
	wantKind(t, c.to("m", "h0"), status.Unsupported, WithoutVhostUser)
	vm := c.to("m", "new").GetVm()
	wantKind(t, c.do(bindVM(&pb.BindVM{Vm: "m", Revision: vm.GetRevision(), Host: "new", Desired: "running", Queue: &pb.VMQueue{Step: StepMigrating, NextHost: "h0"}})),
		status.Unsupported, WithoutVhostUser)

	c.vmOf("running", 1, nil)
	vm = c.to("running", "h0").GetVm()
	vm.Volume, vm.Transports = "v", vhostVM("v").Transports
	wantKind(t, c.do(putVM(vm, false)), status.Unsupported, WithoutVhostUser)
}

func TestTenantsFirstVhostDiskNeedsAdministrator(t *testing.T) {
	c := newYard(t, 1)
	c.raise(Format)
	vms := map[string]*pb.VM{}
	for _, name := range []string{"acme.a", "acme.b", "other.a"} {
		tenant, _, _ := strings.Cut(name, ".")
		c.kv.Set(key(tName, name), put64(uint64(100+len(vms))))
		put(c.kv, key(tVolume, uint64(100+len(vms))), &pb.Volume{Id: uint64(100 + len(vms)), Name: name, Tenant: tenant})
		vms[name] = vhostVM(name)
		vms[name].Needs = &pb.VMNeeds{Tenant: tenant}
	}
	c.ok(putVM(vms["other.a"], true))
	if err := Narrow(c.kv, "acme", putVM(vms["acme.b"], true)); status.Of(err) != status.Permission || !strings.Contains(err.Error(), "vhost-user-blk") {
		t.Errorf("the first: %v", err)
	}
	if err := (scope{kv: c.kv, tenant: "acme"}).reinstate(vms["acme.b"], nil, nil, nil); status.Of(err) != status.Permission {
		t.Errorf("the first, by a rollback or an undelete: %v", err)
	}
	c.ok(putVM(vms["acme.a"], true))
	if err := Narrow(c.kv, "acme", putVM(vms["acme.b"], true)); err != nil {
		t.Errorf("the second: %v", err)
	}
}

// An older leader lets any transports into the log, and the nodes must agree on the outcome.
func TestTransportsOfAnOlderLeaderAreStoredAndDropped(t *testing.T) {
	c := newYard(t, 1)
	c.raise(TransportsFormat - 1)
	vm := vhostVM("m")
	vm.Transports["m"] = "iscsi"
	c.ok(putVM(vm, true))
	if c.raise(TransportsFormat); UsesVhostUser(VMByName(c.kv, "m")) {
		t.Error("a transport that nobody has authorized takes effect")
	}
}
