package state

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestMigrationObstacle(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*pb.RunningVM, *pb.HostPlatform)
		want   string
	}{
		"the same":              {func(*pb.RunningVM, *pb.HostPlatform) {}, ""},
		"a newer release":       {func(_ *pb.RunningVM, p *pb.HostPlatform) { p.QemuVersion = "10.0.2" }, ""},
		"an older update":       {func(_ *pb.RunningVM, p *pb.HostPlatform) { p.QemuVersion = "7.2.3" }, ""},
		"an older release":      {func(m *pb.RunningVM, _ *pb.HostPlatform) { m.QemuVersion = "10.0.2" }, "7.2.22, which is older than the VM's QEMU 10.0.2"},
		"another host CPU":      {func(_ *pb.RunningVM, p *pb.HostPlatform) { p.HostCpu = "b" }, ""},
		"passthrough, same CPU": {func(m *pb.RunningVM, _ *pb.HostPlatform) { m.CpuModel = "host" }, ""},
		"passthrough":           {func(m *pb.RunningVM, p *pb.HostPlatform) { m.CpuModel, p.HostCpu = "host", "b" }, "different CPU"},
		"max":                   {func(m *pb.RunningVM, p *pb.HostPlatform) { m.CpuModel, p.HostCpu = "max", "b" }, "different CPU"},
		"max, emulated": {func(m *pb.RunningVM, p *pb.HostPlatform) {
			m.CpuModel, m.Accelerator, p.Accelerator, p.HostCpu = "max", "tcg", "tcg", "b"
		}, ""},
		"no such model":   {func(_ *pb.RunningVM, p *pb.HostPlatform) { p.CpuModels = nil }, "CPU model Westmere-v1"},
		"no such machine": {func(_ *pb.RunningVM, p *pb.HostPlatform) { p.MachineTypes = nil }, "machine type pc-q35-7.2"},
		"no KVM":          {func(_ *pb.RunningVM, p *pb.HostPlatform) { p.Accelerator = "tcg" }, "accelerator tcg"},
		"no QEMU":         {func(_ *pb.RunningVM, p *pb.HostPlatform) { p.Problem = "QEMU is not installed" }, "not installed"},
	} {
		m := &pb.RunningVM{QemuVersion: "7.2.22", Accelerator: "kvm", MachineType: "pc-q35-7.2", CpuModel: "Westmere-v1", HostCpu: "a"}
		p := &pb.HostPlatform{QemuVersion: "7.2.22", Accelerator: "kvm", MachineTypes: []string{"pc-q35-7.2"}, CpuModels: []string{"Westmere-v1"}, HostCpu: "a"}
		c.change(m, p)
		if got := MigrationObstacle(m, p); (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
	if got := MigrationObstacle(nil, &pb.HostPlatform{}) + MigrationObstacle(&pb.RunningVM{}, nil); got != "" {
		t.Errorf("an older host decides for itself: %s", got)
	}
}

// The permission to restart VMs lasts as long as the drain or maintenance that it was given for.
func TestEvacuationAllowsRestarts(t *testing.T) {
	c := newCluster(t)
	away := &pb.Command{Op: &pb.Command_MaintainHost{MaintainHost: &pb.MaintainHost{Host: "host-1", Seconds: 60, RestartVms: true}}}
	drain := func(drained, restart bool) *pb.Command {
		return &pb.Command{Op: &pb.Command_SetHost{SetHost: &pb.SetHost{Host: "host-1", Drained: drained, RestartVms: restart}}}
	}
	c.raise(MigrationFormat - 1)
	if err := CheckFormat(c.kv, away); status.Of(err) != status.Unsupported {
		t.Errorf("before the upgrade is finished: %v", err)
	}
	c.raise(MigrationFormat)
	for i, step := range []struct {
		cmd  *pb.Command
		want bool
	}{
		{away, true}, {registerHost(&pb.Host{Name: "host-1", DataAddr: "host-1:1"}), true}, {maintain("host-1", 0), false},
		{drain(true, false), false}, {drain(true, true), true}, {maintain("host-1", 0), true}, {drain(false, true), false},
	} {
		if c.ok(step.cmd); HostByName(c.kv, "host-1").RestartsVms != step.want {
			t.Fatalf("after step %d, restarts are allowed: %v", i, !step.want)
		}
	}
}

func TestMigrationInheritsBandwidthLimit(t *testing.T) {
	for own, want := range map[uint64]uint64{0: 5 << 20, 9 << 20: 9 << 20} {
		c := newYard(t, 2)
		c.raise(Format)
		c.ok(&pb.Command{Op: &pb.Command_SetPlacement{SetPlacement: &pb.SetPlacement{Placement: &pb.Placement{MigrationBandwidthBytes: 5 << 20}}}})
		c.ok(putVM(&pb.VM{Name: "m", Cpus: 1, Desired: "stopped"}, true))
		vm := c.to("m", "h0").GetVm()
		vm = c.ok(bindVM(&pb.BindVM{Vm: "m", Revision: vm.GetRevision(), Host: "h0", Desired: "running", Queue: &pb.VMQueue{Step: StepMigrating, NextHost: "h1", BandwidthBytes: own}})).Vm
		if vm.Queue.BandwidthBytes != want {
			t.Errorf("asked for %d, got %d", own, vm.Queue.BandwidthBytes)
		}
	}
}
