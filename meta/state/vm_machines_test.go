package state

import (
	"maps"
	"math"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const quotaCPUs, quotaMemory = 4, uint64(256 << 20)

var quotaVMs = []string{"acme.a", "acme.b", webVM}

// newQuotaCluster has three stopped VMs of a tenant with quotas. acme.web has a snapshot in which it
// is large.
func newQuotaCluster(t *testing.T) vmCluster {
	c := newVMCluster(t)
	for _, h := range Hosts(c.kv) {
		h.Cpus, h.MemoryBytes = 64, 64<<30
		c.ok(registerHost(h))
	}
	c.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "acme", CpuQuota: new(uint32(quotaCPUs)), MemoryQuotaBytes: new(quotaMemory)}}})
	c.edit(func(vm *pb.VM) { vm.Nics, vm.Cpus, vm.MemoryBytes = nil, 3, 192<<20 })
	c.snapshotWeb("large", "")
	for _, name := range quotaVMs[:2] {
		c.ok(newDisk(name))
		c.ok(putVM(&pb.VM{Name: name, Volume: name, Cpus: 1, MemoryBytes: 192 << 20, Desired: "stopped", Needs: &pb.VMNeeds{Tenant: "acme"}}, true))
	}
	return c
}

func TestDeleteVMRefusedWhilePaused(t *testing.T) {
	c := newQuotaCluster(t)
	c.ok(bindVM(&pb.BindVM{Vm: webVM, Revision: c.web().Revision, Host: "host-1", Desired: "paused"}))
	wantKind(t, c.do(dropVM(webVM, 0)), status.Held, "is paused on host host-1: stop it first")
}

func TestVMQuotaCountsTheRunningMachine(t *testing.T) {
	c := newQuotaCluster(t)
	wantKind(t, c.to(webVM, "host-1"), status.OK, "")
	c.edit(func(vm *pb.VM) { vm.MemoryBytes = 16 << 20 })
	res := c.to("acme.a", "host-2")
	if wantKind(t, res, status.NoSpace, "384 MiB of memory, over its quota"); !IsOverVMQuota(status.New(status.NoSpace, res.Detail)) {
		t.Error("the refusal is not recognised as the quota's")
	}
	c.edit(func(vm *pb.VM) { vm.Desired = "stopped" })
	wantKind(t, c.to("acme.a", "host-2"), status.OK, "")
	wantKind(t, c.to(webVM, "host-1"), status.OK, "")
}

func TestTenantCanOnlyStopAMovingVM(t *testing.T) {
	for _, step := range []string{StepEvicting, StepMigrating} {
		c := newQuotaCluster(t)
		wantKind(t, c.to(webVM, "host-1"), status.OK, "")
		bind := func(host, desired string, q *pb.VMQueue) *pb.Command {
			return bindVM(&pb.BindVM{Vm: webVM, Revision: c.web().Revision, Host: host, Desired: desired, Queue: q})
		}
		c.ok(bind("host-1", "running", &pb.VMQueue{Step: step, NextHost: "host-2"}))
		paused := c.web()
		paused.Desired = "paused"
		for _, cmd := range []*pb.Command{bind("host-1", "running", nil), bind("host-1", "paused", nil), putVM(c.web(), false), putVM(paused, false)} {
			wantKind(t, c.do(byTenant(cmd)), status.Conflict, "is moving to another host")
		}
		c.ok(byTenant(bind("", "stopped", nil)))
	}
}

// Nodes of the second release apply the same log, so its rules hold until the upgrade is finished.
func TestMachinesAreCountedFromVersion7(t *testing.T) {
	c := newYard(t, 1)
	c.raw(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: 6}}})
	vm := c.ok(bindVM(&pb.BindVM{Vm: "m", Revision: c.vmOf("m", 2, nil).Revision, Host: "h0", Desired: "paused"})).Vm
	if vm.Cpus = 1; c.ok(putVM(vm, false)).Vm.MachineCpus != 0 {
		t.Error("an update without a revision has recorded the machine")
	}
	c.ok(dropVM("m", 0))
}

// A modelMachine is a QEMU process. It is loyal while its VM has held it without a break.
type modelMachine struct {
	*pb.MachineReport
	loyal bool
}

type machineAt struct{ vm, host string }

// machineModel sends any commands, in any order, to the state and to hosts that trust only the state.
type machineModel struct {
	vmCluster
	machines map[machineAt]*modelMachine
}

func (m *machineModel) send(t *rapid.T, cmd *pb.Command) {
	if rapid.Bool().Draw(t, "as tenant") && Narrow(m.kv, "acme", cmd) != nil {
		return
	}
	name := cmd.GetDeleteVm().GetName()
	if was := VMByName(m.kv, name); m.do(cmd).Status == 0 && name != "" && was.Desired != "stopped" {
		t.Fatalf("%v was removed", was)
	}
	for at, q := range m.machines {
		vm := VMByName(m.kv, at.vm)
		restarts := cmd.GetBindVm().GetVm() == at.vm && vm.GetQueue().GetStep() == StepStarting
		q.loyal = q.loyal && HasMachine(vm, at.host) && !restarts
	}
}

func drawSize(t *rapid.T, vm *pb.VM) {
	vm.Cpus = rapid.Uint32Range(1, 3).Draw(t, "cpus")
	vm.MemoryBytes = rapid.SampledFrom([]uint64{16 << 20, 64 << 20, 192 << 20, math.MaxUint64 - 16<<20 + 1}).Draw(t, "memory")
}

func (m *machineModel) actions() map[string]func(*rapid.T) {
	name := func(t *rapid.T) string { return rapid.SampledFrom(quotaVMs).Draw(t, "vm") }
	existing := func(t *rapid.T) *pb.VM {
		vm := VMByName(m.kv, name(t))
		if vm == nil {
			t.Skip()
		}
		return vm
	}
	host := rapid.SampledFrom([]string{"host-1", "host-2", ""})
	desired := rapid.SampledFrom([]string{"running", "paused", "stopped"})
	run := func(t *rapid.T, vm *pb.VM) { // StartVM and ChangeVM
		at := machineAt{vm.Name, vm.Host}
		switch q := m.machines[at]; {
		case !HasMachine(vm, vm.Host) || InMotion(vm) || vm.MemoryBytes > 1<<40:
		case q == nil:
			m.machines[at] = &modelMachine{&pb.MachineReport{Cpus: vm.Cpus, MemoryBytes: vm.MemoryBytes}, true}
		default:
			q.Cpus = max(q.Cpus, vm.Cpus)
		}
	}
	return map[string]func(*rapid.T){
		"create": func(t *rapid.T) {
			vm := &pb.VM{Name: name(t), Volume: "acme.a", Host: host.Draw(t, "host"), Desired: desired.Draw(t, "desired"), Needs: &pb.VMNeeds{Tenant: "acme"}}
			drawSize(t, vm)
			m.send(t, putVM(vm, true))
		},
		"set": func(t *rapid.T) {
			op := &pb.PutVM{Vm: existing(t)}
			drawSize(t, op.Vm)
			op.Vm.MachineCpus, op.Vm.MachineMemoryBytes = 0, 0
			op.Vm.Needs.Tenant = rapid.SampledFrom([]string{"acme", "acme", ""}).Draw(t, "tenant")
			if rapid.Bool().Draw(t, "with revision") {
				op.Revision = op.Vm.Revision
			} else if rapid.Bool().Draw(t, "other state") {
				op.Vm.Desired = desired.Draw(t, "desired")
			}
			m.send(t, &pb.Command{Op: &pb.Command_PutVm{PutVm: op}})
		},
		"bind": func(t *rapid.T) {
			vm := existing(t)
			m.send(t, bindVM(&pb.BindVM{Vm: vm.Name, Revision: vm.Revision, Host: host.Draw(t, "host"), Desired: desired.Draw(t, "desired")}))
		},
		"step": func(t *rapid.T) {
			vm := existing(t)
			q := &pb.VMQueue{Step: rapid.SampledFrom([]string{StepQueued, StepStarting, StepEvicting, StepMigrating}).Draw(t, "step"), NextHost: host.Draw(t, "next")}
			m.send(t, bindVM(&pb.BindVM{Vm: vm.Name, Revision: vm.Revision, Host: host.Draw(t, "host"), Desired: "running", Queue: q}))
		},
		"start": func(t *rapid.T) {
			vm := existing(t)
			m.send(t, bindVM(&pb.BindVM{Vm: vm.Name, Revision: vm.Revision, Host: "host-1", Desired: "running"}))
			run(t, VMByName(m.kv, vm.Name))
		},
		"call host": func(t *rapid.T) { run(t, existing(t)) },
		"receive": func(t *rapid.T) {
			vm := existing(t)
			if q := m.machines[machineAt{vm.Name, vm.Host}]; q != nil && SecondHost(vm) != "" {
				m.machines[machineAt{vm.Name, SecondHost(vm)}] = &modelMachine{&pb.MachineReport{Cpus: q.Cpus, MemoryBytes: q.MemoryBytes}, q.loyal}
			}
		},
		"exit":      func(t *rapid.T) { delete(m.machines, machineAt{name(t), host.Draw(t, "host")}) },
		"rm":        func(t *rapid.T) { m.send(t, dropVM(name(t), rapid.Int64Range(0, 1).Draw(t, "keep")*3600)) },
		"undelete":  func(t *rapid.T) { m.send(t, undeleteVM(&pb.UndeleteVM{Vm: name(t)})) },
		"rollback":  func(t *rapid.T) { m.send(t, rollbackVM("large")) },
		"heartbeat": m.heartbeat,
		"":          m.checkCounts,
	}
}

// checkCounts requires at all times that the VMs fit into the quotas, and that no machine outgrows
// a VM that has kept it.
func (m *machineModel) checkCounts(t *rapid.T) {
	var cpus, memory uint64
	for _, vm := range VMs(m.kv) {
		if c, b := Counted(vm); counts(vm) {
			cpus, memory = cpus+uint64(c), memory+min(b, quotaMemory+1)
		}
	}
	if cpus > quotaCPUs || memory > quotaMemory {
		t.Fatalf("the tenant holds %d vCPUs and %d bytes: %v", cpus, memory, VMs(m.kv))
	}
	for at, q := range m.machines {
		if c, b := Counted(VMByName(m.kv, at.vm)); q.loyal && (q.Cpus > c || q.MemoryBytes > b) {
			t.Fatalf("%v has %v, and its VM holds %d vCPUs and %d bytes", at, q, c, b)
		}
	}
}

// heartbeat ends machines by the leader's rules. The tenant's other machines must fit into its quotas.
func (m *machineModel) heartbeat(t *rapid.T) {
	maps.DeleteFunc(m.machines, func(at machineAt, q *modelMachine) bool {
		vm := VMByName(m.kv, at.vm)
		return !HasMachine(vm, at.host) || Oversized(vm, q.MachineReport) && HasVMQuota(m.kv, vm)
	})
	var cpus, memory uint64
	for at, q := range m.machines {
		vm := VMByName(m.kv, at.vm)
		if !slices.ContainsFunc(VMsOn(m.kv, at.host), func(on *pb.VM) bool { return on.Name == at.vm }) {
			t.Fatalf("%v runs, and its host does not count %v", at, vm)
		}
		if vm.Needs.Tenant == "acme" && vm.Host == at.host && (q.loyal || vm.GetQueue().GetStep() == "") {
			cpus, memory = cpus+uint64(q.Cpus), memory+q.MemoryBytes
		}
	}
	if cpus > quotaCPUs || memory > quotaMemory {
		t.Fatalf("the tenant runs %d vCPUs and %d bytes: %v", cpus, memory, m.machines)
	}
}

func TestMachinesAreCountedAfterAnyCommands(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		m := &machineModel{newQuotaCluster(t), map[machineAt]*modelMachine{}}
		for range 2 {
			rt.Repeat(m.actions())
		}
		m.heartbeat(rt)
	})
}
