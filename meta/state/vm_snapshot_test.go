package state

import (
	"fmt"
	"maps"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// vmCluster is a cluster with a network and a VM acme.web of tenant acme, which has a second disk,
// UEFI variables, a TPM and a seed.
type vmCluster struct{ *cluster }

const webVM = "acme.web"

func newVMCluster(t *testing.T) vmCluster {
	c := vmCluster{newCluster(t)}
	c.raw(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: 7}}})
	c.ok(c.network("acme"))
	op := &pb.AssembleVM{Put: &pb.PutVM{Create: true, Vm: &pb.VM{Name: webVM, Volume: webVM, Cpus: 1, Desired: "stopped", Firmware: "uefi", Needs: &pb.VMNeeds{Tenant: "acme"},
		Disks: []string{"acme.data"}, Boot: []string{"acme.data"}, Roles: map[string]string{}, Nics: []*pb.NIC{{Bridge: "br0"}}}}}
	c.ok(newDisk(webVM))
	c.ok(newDisk("acme.data"))
	for _, role := range []string{RoleFirmware, RoleTPM, RoleSeed} {
		addAuxiliary(op, role)
	}
	c.ok(assemble(op))
	return c
}

func (vmCluster) network(tenants ...string) *pb.Command {
	return &pb.Command{Op: &pb.Command_PutNetwork{PutNetwork: &pb.PutNetwork{Network: &pb.Network{Name: "lan", Bridge: "br0", Subnets: []string{"10.0.5.0/24"}, Tenants: tenants}}}}
}

func newDisk(name string) *pb.Command {
	return &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: name, SizeBytes: 1 << 20, Tenant: "acme"}}}
}

func addAuxiliary(op *pb.AssembleVM, role string) {
	vm := op.Put.Vm
	name := vm.Name + "-" + role
	op.Creates = append(op.Creates, &pb.CreateVolume{Name: name, SizeBytes: 1 << 20, Tenant: "acme", Tags: map[string]string{AuxiliaryTag: vm.Name}})
	if vm.Roles[name] == "" {
		vm.Disks, vm.Roles[name] = append(vm.Disks, name), role
	}
}

func assemble(op *pb.AssembleVM) *pb.Command {
	return &pb.Command{Op: &pb.Command_AssembleVm{AssembleVm: op}}
}

func rollbackVM(snapshot string, without ...string) *pb.Command {
	return &pb.Command{Op: &pb.Command_RollbackVm{RollbackVm: &pb.RollbackVM{Vm: webVM, Snapshot: snapshot, Without: without}}}
}

func dropVMSnapshot(name string) *pb.Command {
	return &pb.Command{Op: &pb.Command_DeleteVmSnapshot{DeleteVmSnapshot: &pb.DeleteVMSnapshot{Vm: webVM, Name: name}}}
}

func dropVM(name string, keepSeconds int64) *pb.Command {
	return &pb.Command{Op: &pb.Command_DeleteVm{DeleteVm: &pb.DeleteVM{Name: name, KeepSeconds: keepSeconds}}}
}

func undeleteVM(op *pb.UndeleteVM) *pb.Command {
	return &pb.Command{Op: &pb.Command_UndeleteVm{UndeleteVm: op}}
}

func (c vmCluster) web() *pb.VM { return VMByName(c.kv, webVM) }

func (c vmCluster) edit(change func(*pb.VM)) {
	c.t.Helper()
	vm := c.web()
	change(vm)
	c.ok(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: vm}}})
}

// other creates a VM with a disk and a NIC.
func (c vmCluster) other(name, disk string) {
	c.t.Helper()
	c.ok(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Create: true, Vm: &pb.VM{Name: name, Volume: disk, Desired: "stopped", Nics: []*pb.NIC{{Bridge: "br0"}}}}}})
}

// cutVM attaches and cuts the VM's volumes. It returns the command that names the cuts, and a
// function that detaches the volumes.
func (c vmCluster) cutVM(name, owner string) (cmd *pb.Command, detach func()) {
	op := &pb.SnapshotVM{Vm: webVM, Revision: c.web().Revision, Snapshots: &pb.NameSnapshots{Name: name, Owner: owner}}
	var held []*pb.Volume
	for _, disk := range VolumesOf(c.web()) {
		v := c.ok(attach(disk, "host-1", false)).Volume
		c.ok(prepare(v, v.Top))
		held, op.Snapshots.Cuts = append(held, v), append(op.Snapshots.Cuts, &pb.Cut{VolumeId: v.Id, Layer: v.Top, SizeBytes: v.SizeBytes})
	}
	return &pb.Command{Op: &pb.Command_SnapshotVm{SnapshotVm: op}}, func() {
		for _, v := range held {
			c.ok(detachOf(v))
		}
	}
}

func (c vmCluster) snapshotWeb(name, owner string) *pb.VMSnapshot {
	c.t.Helper()
	cmd, detach := c.cutVM(name, owner)
	defer detach()
	return c.ok(cmd).VmSnapshot
}

// refused is rejected, and also requires that no VM, snapshot of one, or address has changed.
func (c vmCluster) refused(cmd *pb.Command, k status.Kind, words ...string) {
	c.t.Helper()
	rows := func() map[string]string {
		out := map[string]string{}
		for _, table := range []byte{tVM, tVMSnapshot, tDeletedVM, tCard, tAddress, tDue, tTenant} {
			c.kv.Scan([]byte{table}, nil, func(k, v []byte) bool { out[string(k)] = string(v); return true })
		}
		return out
	}
	before := rows()
	if c.rejected(cmd, k, words...); !maps.Equal(before, rows()) {
		c.t.Fatalf("%v: refused, and changed a VM", cmd.Op)
	}
}

// rolledBack reports whether a volume was rolled back to a snapshot that is not its newest.
func (c vmCluster) rolledBack(volume, to string) bool {
	v := c.volume(volume)
	return layer(v, v.Top).Parent == snapshot(v, to).Id && v.Top > snapshot(v, to).Id+1
}

func TestVMSnapshotChecksRevisionAndDisks(t *testing.T) {
	c := newVMCluster(t)
	cmd, detach := c.cutVM("a", "")
	op := cmd.GetSnapshotVm()
	c.edit(func(vm *pb.VM) { vm.Cpus = 2 })
	c.refused(cmd, status.Conflict, "was changed")
	op.Revision++
	cuts := op.Snapshots.Cuts
	op.Snapshots.Cuts = cuts[1:]
	c.refused(cmd, status.Invalid, "each of its volumes")
	op.Snapshots.Cuts = append([]*pb.Cut{cuts[1]}, cuts[1:]...)
	c.refused(cmd, status.Invalid, "needs a cut of its volume acme.web")
	op.Snapshots.Cuts = cuts
	if snap := c.ok(cmd).VmSnapshot; snap.Vm.Cpus != 2 || len(snap.Volumes) != 5 || c.web().Revision != op.Revision {
		t.Errorf("the snapshot: %v; the VM: %v", snap, c.web())
	}
	detach()
	again, _ := c.cutVM("a", "")
	c.refused(again, status.Exists, "VM acme.web: snapshot a")
}

// Since the snapshot, a disk was added, one was removed, renamed and deleted, and the TPM was
// replaced by another of the same name.
func TestVMRollbackRestoresDefinitionAndDisks(t *testing.T) {
	c := newVMCluster(t)
	was, tpm := c.web(), c.volume("acme.web-tpm").Id
	c.snapshotWeb("a", "")
	c.ok(newDisk("acme.new"))
	c.edit(func(vm *pb.VM) {
		vm.Cpus, vm.Disks[0], vm.Boot, vm.Nics, vm.Needs.Priority = 4, "acme.new", nil, nil, -3
	})
	c.ok(&pb.Command{Op: &pb.Command_RenameVolume{RenameVolume: &pb.RenameVolume{Volume: "acme.data", Name: "acme.old"}}})
	c.ok(&pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "acme.old", KeepSeconds: 60}}})
	replace := &pb.AssembleVM{Retire: []string{"acme.web-tpm"}, Put: &pb.PutVM{Vm: c.web()}}
	addAuxiliary(replace, RoleTPM)
	c.ok(assemble(replace))
	c.snapshotWeb("b", "")

	held := c.ok(attach("acme.web-seed", "host-1", false)).Volume // the last step fails
	c.refused(rollbackVM("a"), status.Held, "acme.web-seed")
	c.ok(detachOf(held))
	res := c.ok(rollbackVM("a"))
	vm := res.Vm
	if fmt.Sprint(VolumesOf(vm), vm.Boot) != "[acme.web acme.old acme.web-firmware acme.web-tpm acme.web-seed] [acme.old]" || vm.Cpus != 1 || vm.Needs.Priority != -3 ||
		!proto.Equal(vm.Nics[0], was.Nics[0]) || vm.CreatedUnixNs != was.CreatedUnixNs {
		t.Errorf("rolled back: %v", vm)
	}
	if c.volume("acme.web-tpm").Id != tpm || len(res.Volumes) != 1 || res.Volumes[0].Id == tpm {
		t.Errorf("the TPM is volume %d, not %d; deleted: %v", c.volume("acme.web-tpm").Id, tpm, res.Volumes)
	}
	for _, disk := range VolumesOf(vm) {
		if !c.rolledBack(disk, "a") {
			t.Errorf("%s is not rolled back", disk)
		}
	}
	if vm = c.ok(rollbackVM("b")).Vm; vm.Disks[0] != "acme.new" || len(vm.Nics) != 0 || c.volume("acme.web-tpm").Id == tpm {
		t.Errorf("forward again: %v", vm)
	}
}

func TestVMRollbackSparesOtherVMs(t *testing.T) {
	c := newVMCluster(t)
	old := c.web().Nics[0]
	c.snapshotWeb("a", "")
	c.edit(func(vm *pb.VM) { vm.Disks, vm.Boot, vm.Nics = vm.Disks[1:], nil, nil })
	c.other("db", "acme.data") // it gets the free address
	c.refused(rollbackVM("a"), status.Held, "another VM", "--without acme.data")
	c.refused(rollbackVM("a", "nothing"), status.Invalid, "acme.data")
	cmd := rollbackVM("a", "acme.data")
	c.refused(cmd, status.Exists, "10.0.5.1", "--new-addresses")
	cmd.GetRollbackVm().NewAddresses, cmd.ClockNs = true, 1 // a MAC is derived from the time
	vm := c.ok(cmd).Vm
	if n := vm.Nics[0]; n.Mac == old.Mac || n.Addrs[0] != "10.0.5.2/24" || vm.StaleSeed == nil || len(vm.Disks) != 3 || c.rolledBack("acme.data", "a") {
		t.Errorf("rolled back: %v", vm)
	}
	c.refused(bindVM(&pb.BindVM{Vm: webVM, Revision: vm.Revision, Desired: "running", Queue: &pb.VMQueue{Step: StepQueued}}), status.Held, "seed")
}

func TestVMSnapshotWithDeletedParts(t *testing.T) {
	c := newVMCluster(t)
	c.snapshotWeb("a", "")
	c.refused(deleteSnap("acme.data", "a"), status.Held, "cairn vm snapshot rm acme.web@a")
	c.ok(cloneOf("acme.web-seed", "a", "copy"))
	c.refused(dropVMSnapshot("a"), status.Held, "copy")
	c.ok(remove("copy"))
	c.edit(func(vm *pb.VM) { vm.Disks, vm.Boot = vm.Disks[1:], nil })
	c.ok(deleteSnap("acme.data", "a"))
	c.refused(rollbackVM("a"), status.NotFound, "incomplete", "--without acme.data")
	c.ok(rollbackVM("a", "acme.data"))
	c.ok(dropVMSnapshot("a"))
	c.refused(dropVMSnapshot("a"), status.NotFound, "no snapshot")

	c.snapshotWeb("b", "policy:p") // its owner deletes the parts one by one
	for _, disk := range VolumesOf(c.web()) {
		if list := VMSnapshots(c.kv, c.web()); len(list) != 1 || list[0].Owner != "policy:p" || snapshot(c.volume(disk), "a") != nil {
			t.Fatalf("before %s: %v", disk, list)
		}
		c.ok(deleteSnap(disk, "b"))
	}
	c.snapshotWeb("c", "")
	if records := vmRecords(c.kv, c.web()); len(records) != 1 || records[0].Name != "c" {
		t.Errorf("records: %v", records)
	}
}

// cloneWeb returns the command that clones a snapshot to a VM with this name.
func cloneWeb(snap *pb.VMSnapshot, name string) *pb.AssembleVM {
	op, names := &pb.AssembleVM{Put: &pb.PutVM{Vm: proto.CloneOf(snap.Vm), Create: true}}, map[string]string{}
	for i, m := range snap.Volumes {
		names[m.Name] = fmt.Sprint(name, i)
		op.Sources = append(op.Sources, &pb.Cut{VolumeId: m.VolumeId, Layer: m.Layer})
		op.Clones = append(op.Clones, &pb.CloneVolume{Volume: idName(m.VolumeId), Snapshot: snap.Name, Name: names[m.Name]})
	}
	op.Put.Vm.Name = name
	ForgetAddresses(op.Put.Vm)
	if err := RenameVolumes(op.Put.Vm, names); err != nil {
		panic(err)
	}
	return op
}

func TestAssembleVMIsAllOrNothing(t *testing.T) {
	c := newVMCluster(t)
	snap := c.snapshotWeb("a", "")
	c.ok(newDisk("acme.x4"))
	c.refused(assemble(cloneWeb(snap, "acme.x")), status.Exists, "acme.x4")
	c.refused(assemble(cloneWeb(snap, webVM)), status.Exists, "VM acme.web")
	quota := func(bytes uint64) {
		c.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "acme", LogicalQuotaBytes: bytes}}})
	}
	quota(10 << 20)
	c.refused(assemble(cloneWeb(snap, "acme.y")), status.NoSpace, "quota")
	quota(0)
	c.ok(dropVMSnapshot("a"))
	again := c.snapshotWeb("a", "")
	c.refused(assemble(cloneWeb(snap, "acme.y")), status.Conflict, "was deleted")
	vm, web := c.ok(assemble(cloneWeb(again, "acme.y"))).Vm, c.web()
	if vm.Nics[0].Mac == web.Nics[0].Mac || vm.Nics[0].Addrs[0] == web.Nics[0].Addrs[0] || len(VMSnapshots(c.kv, vm)) > 0 {
		t.Errorf("the clone shares something with the original: %v", vm)
	}
}

func TestUndeleteVM(t *testing.T) {
	c := newVMCluster(t)
	c.snapshotWeb("a", "")
	was, tpm := c.web(), c.volume("acme.web-tpm").Id
	c.ok(dropVM(webVM, 60))
	if c.volume("acme.web-tpm") != nil || c.volume("acme.data") == nil {
		t.Fatalf("without the VM there are %v", Volumes(c.kv))
	}
	c.other(webVM, "acme.data") // the name and the address are free
	if list := VMSnapshots(c.kv, c.web()); len(list) > 0 {
		t.Errorf("the new VM has the old one's snapshots: %v", list)
	}
	c.refused(undeleteVM(&pb.UndeleteVM{Vm: webVM}), status.Exists, "--name")
	c.refused(undeleteVM(&pb.UndeleteVM{Vm: webVM, Name: "acme.old"}), status.Exists, "--new-addresses")
	c.ok(dropVM(webVM, 60))
	c.refused(undeleteVM(&pb.UndeleteVM{Vm: webVM}), status.Conflict, "id:1", "id:2")
	vm := c.ok(undeleteVM(&pb.UndeleteVM{Vm: "id:1", Name: "acme.old"})).Vm
	if v := c.volume("acme.old-tpm"); v.GetId() != tpm || v.Tags[AuxiliaryTag] != "acme.old" || vm.Roles[v.Name] != RoleTPM || !proto.Equal(vm.Nics[0], was.Nics[0]) {
		t.Errorf("undeleted: %v with %v", vm, v)
	}
	c.ok(&pb.Command{Op: &pb.Command_RollbackVm{RollbackVm: &pb.RollbackVM{Vm: "acme.old", Snapshot: "a"}}})

	c.ok(dropVM("acme.old", 60))
	c.ok(&pb.Command{Op: &pb.Command_PurgeVolume{PurgeVolume: &pb.PurgeVolume{Volume: "acme.old-seed"}}})
	c.refused(undeleteVM(&pb.UndeleteVM{Vm: "acme.old"}), status.NotFound, "--without acme.old-seed")
	c.raw(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{OffsetNs: proto.Int64(1 << 55)}}}) // the date jumps by a year
	if n := len(DeletedVMs(c.kv)); n != 2 {
		t.Errorf("a jump of the clock has left %d deleted VMs", n)
	}
	late := undeleteVM(&pb.UndeleteVM{Vm: "acme.old", Without: []string{"acme.old-seed"}})
	late.ClockNs = 61e9
	c.refused(late, status.NotFound, "no deleted VM")
	c.other("x", "acme.data")
	c.ok(dropVM("x", 0))
	if left := len(all[pb.DeletedVM](c.kv, key(tDeletedVM), nil, 0)) + len(all[pb.VMSnapshot](c.kv, key(tVMSnapshot), nil, 0)); left > 0 {
		t.Errorf("%d expired records are left", left)
	}
}

// A script that removes a VM, then its image and its tenant, still works.
func TestDeletedAuxiliaryVolumesBlockNothing(t *testing.T) {
	c := newVMCluster(t)
	c.snapshotWeb("a", "")
	vm := &pb.VM{Name: "m", Volume: "acme.data", Desired: "stopped", Disks: []string{"m-cdrom"}, Roles: map[string]string{"m-cdrom": RoleCDROM}}
	c.ok(assemble(&pb.AssembleVM{Clones: []*pb.CloneVolume{{Volume: webVM, Snapshot: "a", Name: "m-cdrom"}},
		Updates: []*pb.UpdateVolume{{Volume: "m-cdrom", SetTags: map[string]string{AuxiliaryTag: "m"}}}, Put: &pb.PutVM{Vm: vm, Create: true}}))
	c.ok(dropVM(webVM, 60))
	c.refused(remove(webVM), status.Held, "m-cdrom")
	c.ok(dropVM("m", 60))
	c.ok(remove(webVM))
	if vm := c.ok(undeleteVM(&pb.UndeleteVM{Vm: "m"})).Vm; len(vm.Disks) > 0 {
		t.Errorf("undeleted with a disc that is gone: %v", vm)
	}
	c.ok(dropVM("m", 0))
	removeTenant := &pb.Command{Op: &pb.Command_RemoveTenant{RemoveTenant: &pb.RemoveTenant{Tenant: "acme"}}}
	c.refused(removeTenant, status.Held, "volumes")
	c.ok(remove("acme.data"))
	if c.ok(removeTenant); len(DeletedVolumes(c.kv)) > 0 || one[pb.Tenant](c.kv, key(tTenant, "acme")) != nil {
		t.Errorf("left: %v", DeletedVolumes(c.kv))
	}
}

// Before state version 7, every node treats the new commands and fields as an older node does.
func TestWholeVMCommandsWaitForVersion7(t *testing.T) {
	c := vmCluster{newCluster(t)}
	c.raw(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: 6}}})
	c.ok(newDisk(webVM))
	c.other(webVM, webVM)
	for _, cmd := range []*pb.Command{rollbackVM("a"), dropVMSnapshot("a"), assemble(&pb.AssembleVM{}), undeleteVM(&pb.UndeleteVM{})} {
		if c.refused(cmd, status.Unsupported); CheckFormat(c.kv, cmd) == nil {
			t.Errorf("the leader accepts %v", cmd)
		}
	}
	if res := c.ok(dropVM(webVM, -1)); res.DeletedVm != nil || res.Vm.Id != 0 || len(DeletedVMs(c.kv)) > 0 {
		t.Errorf("deleted: %v", res)
	}
}

func TestTenantsAndWholeVMs(t *testing.T) {
	c := newVMCluster(t)
	cut, detach := c.cutVM("a", "")
	snap := c.ok(cut).VmSnapshot
	detach()
	want := func(tenant string, cmd *pb.Command, k status.Kind) {
		t.Helper()
		if err := Narrow(c.kv, tenant, cmd); status.Of(err) != k {
			t.Errorf("%s, %T: %v, want %v", tenant, cmd.Op, err, k)
		}
	}
	for _, cmd := range []*pb.Command{cut, rollbackVM("a"), dropVMSnapshot("a"), assemble(cloneWeb(snap, "acme.x"))} {
		want("acme", cmd, status.OK)
		want("beta", cmd, status.NotFound)
	}
	want("acme", assemble(cloneWeb(snap, "beta.x")), status.Invalid)
	want("acme", assemble(&pb.AssembleVM{}), status.Invalid)
	ask := &pb.QueryRequest{Q: &pb.QueryRequest_VmSnapshots{VmSnapshots: &pb.VMSnapshotQuery{Vm: webVM}}}
	if err := Theirs(c.kv, "beta", ask, &pb.QueryReply{}, nil); status.Of(err) != status.NotFound {
		t.Errorf("another tenant lists the snapshots: %v", err)
	}

	c.edit(func(vm *pb.VM) { vm.Disks, vm.Boot = vm.Disks[1:], nil })
	c.ok(&pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: "acme.data", Tenant: new("")}}})
	want("acme", rollbackVM("a"), status.Permission)
	want("acme", dropVMSnapshot("a"), status.Permission)
	want("acme", rollbackVM("a", "acme.data"), status.OK)

	c.ok(dropVM(webVM, 60))
	want("acme", undeleteVM(&pb.UndeleteVM{Vm: webVM}), status.OK)
	want("acme", undeleteVM(&pb.UndeleteVM{Vm: webVM, Name: "beta.web"}), status.Invalid)
	want("beta", undeleteVM(&pb.UndeleteVM{Vm: "id:1", Name: "beta.web"}), status.NotFound)
	rep := &pb.QueryReply{DeletedVms: DeletedVMs(c.kv)}
	if err := Theirs(c.kv, "beta", &pb.QueryRequest{Q: &pb.QueryRequest_DeletedVms{}}, rep, nil); err != nil || len(rep.DeletedVms) > 0 {
		t.Errorf("another tenant sees %v, %v", rep.DeletedVms, err)
	}
	c.ok(c.network())
	want("acme", undeleteVM(&pb.UndeleteVM{Vm: webVM}), status.Permission)
}
