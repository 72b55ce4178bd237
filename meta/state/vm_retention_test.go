// This file tests that the commands for whole VMs destroy no volume that is still needed.

package state

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// replaceDevices gives the VM new volumes for these roles, and returns the old ones.
func (c vmCluster) replaceDevices(firmware string, roles ...string) []*pb.Volume {
	c.t.Helper()
	op := &pb.AssembleVM{Put: &pb.PutVM{Vm: c.web()}}
	op.Put.Vm.Firmware = firmware
	for _, role := range roles {
		op.Retire = append(op.Retire, webVM+"-"+role)
		addAuxiliary(op, role)
	}
	return c.ok(assemble(op)).Volumes
}

func TestRefusedTenantRemovalPurgesNothing(t *testing.T) {
	c := newVMCluster(t)
	c.ok(dropVM(webVM, 60))
	c.ok(remove(webVM))
	c.ok(remove("acme.data"))
	put(c.kv, key(tPolicy, "p"), &pb.ProtectionPolicy{Name: "p", Tenant: "acme"})
	c.refused(&pb.Command{Op: &pb.Command_RemoveTenant{RemoveTenant: &pb.RemoveTenant{Tenant: "acme"}}}, status.Held, "policy p")
}

func TestVMSnapshotsOutlastReplacedDevices(t *testing.T) {
	c := newVMCluster(t)
	c.snapshotWeb("a", "")
	c.replaceDevices("uefi-secure", RoleFirmware, RoleTPM)
	c.snapshotWeb("b", "")
	for i, to := range []struct{ snapshot, firmware string }{{"a", "uefi"}, {"b", "uefi-secure"}} {
		late := rollbackVM(to.snapshot)
		late.ClockNs = int64(i+1) * 2 * retiredKeepSeconds * 1e9
		late.TimeUnixNs = late.ClockNs
		c.seq = 0 // its session has expired
		c.raw(&pb.Command{Session: "s", ClockNs: late.ClockNs, TimeUnixNs: late.TimeUnixNs, Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
		if vm := c.ok(late).Vm; vm.Firmware != to.firmware {
			t.Errorf("rolled back to %s: %v", to.snapshot, vm)
		}
	}
	c.ok(dropVMSnapshot("b"))
	if v := c.replaceDevices("uefi-secure", RoleTPM)[0]; v.PurgeUnixNs-v.DeletedUnixNs > retiredKeepSeconds*1e9 {
		t.Errorf("no snapshot needs %v", v)
	}
}

func TestVMRollbackWithoutDeviceKeepsItsSuccessor(t *testing.T) {
	c := newVMCluster(t)
	c.snapshotWeb("a", "")
	for _, v := range c.replaceDevices("uefi-secure", RoleFirmware, RoleTPM) {
		c.ok(&pb.Command{Op: &pb.Command_PurgeVolume{PurgeVolume: &pb.PurgeVolume{Volume: idName(v.Id)}}})
	}
	tpm := c.volume("acme.web-tpm").Id
	c.refused(rollbackVM("a", "acme.web-firmware"), status.NotFound, "--without acme.web-tpm")
	res := c.ok(rollbackVM("a", "acme.web-firmware", "acme.web-tpm"))
	if vm := res.Vm; len(res.Volumes) > 0 || c.volume(VolumeWithRole(vm, RoleTPM)).GetId() != tpm || vm.Firmware != "uefi-secure" || len(vm.Disks) != 4 {
		t.Errorf("rolled back: %v; deleted: %v", vm, res.Volumes)
	}
}

func TestVMRollbackSparesOtherTenants(t *testing.T) {
	c := newVMCluster(t)
	c.snapshotWeb("a", "")
	c.edit(func(vm *pb.VM) { vm.Disks, vm.Boot = vm.Disks[1:], nil })
	c.ok(&pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: "acme.data", Tenant: new("beta")}}})
	c.refused(rollbackVM("a"), status.Held, "tenant beta", "--without acme.data")
	c.ok(rollbackVM("a", "acme.data"))
}

// A script that removes a VM and creates it again needs no more quota than one VM.
func TestDeletedAuxiliaryVolumesYieldTheirQuota(t *testing.T) {
	c := newVMCluster(t)
	c.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "acme", LogicalQuotaBytes: 5 << 20}}})
	c.ok(dropVM(webVM, 2*retiredKeepSeconds))
	c.refused(newDisk("acme.a"), status.NoSpace, "quota")
	c.ok(undeleteVM(&pb.UndeleteVM{Vm: webVM}))
	c.ok(dropVM(webVM, retiredKeepSeconds))
	large := newDisk("acme.a")
	large.GetCreateVolume().SizeBytes = 4 << 20
	c.refused(large, status.NoSpace, "quota")
	for i, name := range []string{"acme.a", "acme.b", "acme.c"} {
		if c.ok(newDisk(name)); len(DeletedVolumes(c.kv)) != 2-i {
			t.Errorf("after %s, the deleted volumes are %v", name, DeletedVolumes(c.kv))
		}
	}
	c.ok(&pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "acme.data", KeepSeconds: 60}}})
	c.refused(newDisk("acme.d"), status.NoSpace, "quota")
}

func TestDeletedAuxiliaryVolumesYieldTheirPhysicalQuota(t *testing.T) {
	c := newVMCluster(t)
	tpm := c.ok(attach("acme.web-tpm", "host-1", false)).Volume
	c.ok(allocate(tpm, tpm.Epoch, 0))
	c.ok(detachOf(tpm))
	c.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "acme", PhysicalQuotaBytes: placed(c.volume(tpm.Name))}}})
	write := func(name string) *pb.Command {
		c.ok(newDisk(name))
		v := c.ok(attach(name, "host-1", false)).Volume
		return allocate(v, v.Epoch, 0)
	}
	c.ok(dropVM(webVM, 2*retiredKeepSeconds))
	c.refused(write("acme.a"), status.NoSpace, "quota")
	c.ok(undeleteVM(&pb.UndeleteVM{Vm: webVM}))
	c.ok(dropVM(webVM, retiredKeepSeconds))
	c.ok(write("acme.b"))
	c.refused(write("acme.c"), status.NoSpace, "quota")
	if left := DeletedVolumes(c.kv); len(left) != 2 || VolumeByID(c.kv, tpm.Id) != nil {
		t.Errorf("only the TPM's volume used space, and the deleted volumes are %v", left)
	}
	c.audit()
}

// An administrator who needs quota has not asked to end the undelete period of a TPM's keys.
func TestDeletedAuxiliaryDataDoesNotYieldWithinTheMinimum(t *testing.T) {
	c := newVMCluster(t)
	c.raise(Format)
	c.ok(commandOf(&pb.SetRetention{MinimumSeconds: retiredKeepSeconds}))
	c.ok(commandOf(&pb.SetTenant{Tenant: "acme", LogicalQuotaBytes: 5 << 20}))
	tpm := c.ok(attach("acme.web-tpm", "host-1", false)).Volume
	c.ok(allocate(tpm, tpm.Epoch, 0))
	c.ok(detachOf(tpm))
	c.ok(dropVM(webVM, retiredKeepSeconds))
	c.ok(newDisk("acme.a")) // the other two are empty
	c.ok(newDisk("acme.b"))
	c.refused(newDisk("acme.c"), status.NoSpace, "quota")
}

// A user's restore gets the quota of deleted auxiliary volumes, and a policy's drill does not.
func TestDeletedAuxiliaryVolumesDoNotYieldToDrills(t *testing.T) {
	for _, policy := range []string{"", "nightly"} {
		c := newVMCluster(t)
		for _, h := range Hosts(c.kv) {
			h.Features = []string{FeatureTasks}
			c.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: h}}})
		}
		tpm := c.ok(attach("acme.web-tpm", "host-1", false)).Volume
		c.ok(allocate(tpm, tpm.Epoch, 0))
		c.ok(detachOf(tpm))
		c.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "acme", LogicalQuotaBytes: 6 << 20, PhysicalQuotaBytes: placed(c.volume(tpm.Name))}}})
		c.ok(dropVM(webVM, retiredKeepSeconds))
		at := c.runTask(&pb.TaskScope{Creates: true})
		task := TaskByID(c.kv, at.Id)
		task.Policy = policy
		put(c.kv, key(tTask, task.Id), task)
		c.ok(sentBy(at, newDisk("acme.a")))
		v := c.ok(borrowFor(at, "acme.a", "host-2")).Volume
		for _, cmd := range []*pb.Command{sentBy(at, newDisk("acme.b")), allocate(v, v.Epoch, 0)} {
			if policy == "" {
				c.ok(cmd)
			} else {
				c.refused(cmd, status.NoSpace, "quota")
			}
		}
	}
}

// The fixture is the row of a deleted VM that has no tenant, and whose five volumes are acme's.
func TestTenantsOfADeletedVMInStateVersion7(t *testing.T) {
	text, err := os.ReadFile("testdata/deleted-vm-tenants-state7.txt")
	if err != nil {
		t.Fatal(err)
	}
	k, val, _ := strings.Cut(strings.TrimSpace(string(text)), "=")
	c := newVMCluster(t)
	c.edit(func(vm *pb.VM) { vm.Needs = nil })
	c.ok(dropVM(webVM, 60))
	if got := c.kv.Get(fromHex(t, k)); !bytes.Equal(got, fromHex(t, val)) {
		t.Fatalf("the row is %q", got)
	}
	if c.ok(undeleteVM(&pb.UndeleteVM{Vm: webVM})); c.kv.Get(fromHex(t, k)) != nil {
		t.Error("the row outlasts the undelete")
	}
}

func TestVMUndeleteSparesOtherTenants(t *testing.T) {
	c := newVMCluster(t)
	give := func(tenant string) {
		c.ok(&pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: "acme.data", Tenant: &tenant}}})
	}
	c.edit(func(vm *pb.VM) { vm.Needs = nil }) // an administrator's VM with a tenant's disks
	c.ok(dropVM(webVM, 60))
	give("beta")
	c.refused(undeleteVM(&pb.UndeleteVM{Vm: webVM}), status.Held, "tenant beta", "--without acme.data")
	c.ok(undeleteVM(&pb.UndeleteVM{Vm: webVM, Without: []string{"acme.data"}}))
}

func TestRunningVMIsTheLastReasonToRefuseARollback(t *testing.T) {
	c := newVMCluster(t)
	c.snapshotWeb("a", "")
	c.edit(func(vm *pb.VM) { vm.Disks, vm.Boot = vm.Disks[1:], nil })
	c.other("db", "acme.data")
	running := c.web()
	running.Desired, running.Host = "running", "host-1"
	put(c.kv, key(tVM, webVM), running)
	for _, disk := range VolumesOf(running) {
		c.ok(attach(disk, "host-1", false))
	}
	c.refused(rollbackVM("a"), status.Held, "is now a disk of")
	c.refused(rollbackVM("a", "acme.data"), status.Held, "is running: stop it first with `cairn vm stop acme.web`")
	if !IsNotStopped(checkStopped(running)) || c.volume(webVM).HolderSession == "" {
		t.Errorf("after the refusal: %v", c.volume(webVM))
	}
}

func TestTenantsLeaveTheOwnersAndHoldsOfTasksAndPolicies(t *testing.T) {
	c := newVMCluster(t)
	c.snapshotWeb("base", OwnerBackup)
	c.snapshotWeb("hourly", "policy:p")
	check := func(want status.Kind, cmd *pb.Command) {
		t.Helper()
		if err := Narrow(c.kv, "acme", cmd); status.Of(err) != want {
			t.Errorf("%v: %v, want %v", cmd.Op, err, want)
		}
	}
	for op, want := range map[*pb.UpdateSnapshot]status.Kind{
		{Name: "base", Hold: "keep", Release: "audit"}: status.OK,
		{Name: "base", Owner: new("backup:aa.1")}:      status.OK,
		{Name: "base", Owner: new("policy:p")}:         status.Permission,
		{Name: "hourly", Owner: new("")}:               status.Permission,
		{Name: "base", Hold: "task:1"}:                 status.Permission,
		{Name: "base", Release: "task:1"}:              status.Permission,
	} {
		op.Volume = webVM
		check(want, &pb.Command{Op: &pb.Command_UpdateSnapshot{UpdateSnapshot: op}})
	}
	for op, want := range map[*pb.NameSnapshots]status.Kind{
		{Owner: "backup:aa.1"}: status.OK, {Owner: OwnerClone}: status.OK, {Owner: "task:1"}: status.Permission, {Holds: []string{"task:1"}}: status.Permission,
	} {
		check(want, &pb.Command{Op: &pb.Command_SnapshotVm{SnapshotVm: &pb.SnapshotVM{Vm: webVM, Snapshots: op}}})
	}
}
