package backupops

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestVMFromATenantsRepositoryGetsOnlyWhatTheTenantMay(t *testing.T) {
	m := admintest.NewTaskMeta(t)
	vms := vmops.VMs(m.Session(nil))
	vms.TaskRun = admin.NewTaskRun(vms.Session, &pb.Task{Id: 1, Scope: &pb.TaskScope{Repository: "r"}})
	for what, c := range map[string]struct {
		vm   *pb.VM
		want status.Kind
	}{
		"its network":      {&pb.VM{Nics: []*pb.NIC{{Bridge: "br0", Mac: "52:54:00:00:00:01"}}}, status.OK},
		"a kernel":         {&pb.VM{Kernel: "/boot/vmlinuz"}, status.Permission},
		"an initrd":        {&pb.VM{Initrd: "/boot/initrd"}, status.Permission},
		"a priority":       {&pb.VM{Needs: &pb.VMNeeds{Priority: 1}}, status.Permission},
		"another bridge":   {&pb.VM{Nics: []*pb.NIC{{Bridge: "br2"}}}, status.Permission},
		"others' networks": {&pb.VM{Nics: []*pb.NIC{{Bridge: "br0", Network: "storage"}}}, status.Permission},
	} {
		for tenant, want := range map[string]status.Kind{"acme": c.want, "": status.OK} {
			m.Answer(&pb.QueryReply{Repositories: []*pb.Repository{{Name: "r", Tenant: tenant}},
				Networks: []*pb.Network{{Name: "lan", Bridge: "br0", Tenants: []string{"acme"}}, {Name: "storage", Bridge: "br1"}}})
			c.vm.Name, c.vm.Volume = "acme.web", "acme.web"
			p := &vmRestore{original: c.vm, names: map[string]string{"acme.web": "acme.web"}}
			p.Name = "acme.web"
			m.Must(VMBackups(vms.Session).distrustTenant(t.Context(), nil, &p.RestoreVM))
			vm, err := VMBackups(vms.Session).restoredDefinition(t.Context(), p)
			if status.Of(err) != want || err == nil && (vm.Needs.Tenant != tenant || tenant != "" && vm.Nics[0].Mac != "") {
				t.Errorf("%s, in a repository of %q: %v, %v", what, tenant, vm, err)
			}
		}
	}
}

// The cluster that restores a VM may have other hosts than the one that chose its hardware.
func TestRestoreWarnsOfWhatNoHostHas(t *testing.T) {
	m := admintest.NewTaskMeta(t)
	platform := &pb.HostPlatform{MachineTypes: []string{"pc-q35-7.2"}, CpuModels: []string{"EPYC-v1"}}
	m.Answer(&pb.QueryReply{Hosts: []*pb.HostState{{Host: &pb.Host{Name: "h", Cpus: 1, Platform: platform}}}})
	for want, vm := range map[string]*pb.VM{
		"":                       {Hardware: &pb.VMHardware{MachineType: "pc-q35-7.2", CpuModel: "EPYC-v1"}},
		"--cpu default":          {Hardware: &pb.VMHardware{CpuModel: "Haswell-v1"}},
		"--machine-type default": {Hardware: &pb.VMHardware{MachineType: "pc-q35-10.0"}},
		"ovmf":                   {Firmware: "uefi"},
	} {
		s, said := m.Session(nil), ""
		s.Say = func(format string, args ...any) { said += fmt.Sprintf(format, args...) }
		m.Must(VMBackups(s).warnOfHostNeeds(t.Context(), vm))
		if (said == "") != (want == "") || !strings.Contains(said, want) {
			t.Errorf("%v: got %q, want %q", vm, said, want)
		}
	}
}

func TestUndoSparesTheDisksThatARestoreLeaves(t *testing.T) {
	p := inPlacePlan{vm: &pb.VM{Volume: "root", Disks: []string{"logs", "back", "scratch"}},
		parts: []inPlacePart{{into: &pb.Volume{Name: "root"}}, {create: RestoreBackup{Name: "back"}}}}
	if got, want := p.undo("web@s"), "cairn vm rollback web@s --without logs,scratch"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestTenantsBackupCannotTurnOffAddressChecks(t *testing.T) {
	r := RestoreVM{writtenBy: "acme"}
	networks := []*pb.Network{{Name: "lan", Bridge: "br0", Subnets: []string{"10.0.5.0/24"}, Tenants: []string{"acme"}}, {Name: "plain", Bridge: "br1", Tenants: []string{"acme"}}}
	for n, may := range map[*pb.NIC]bool{{Bridge: "br0", Network: "lan"}: true, {Bridge: "br1"}: true, {Bridge: "br0"}: false} {
		if err := r.checkTenantsNetworks(&pb.VM{Nics: []*pb.NIC{n}}, networks); may && err != nil || !may && status.Of(err) != status.Permission {
			t.Errorf("%v: %v", n, err)
		}
	}
}
