package health

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestHostsThatCannotTakeOverAreNamed(t *testing.T) {
	host := func(name, vendor, flags string) Host {
		return Host{Name: name, platform: &pb.HostPlatform{Accelerator: "kvm", HostCpu: vendor + "-1", CpuFlags: flags, Firmware: []string{""}}}
	}
	vm := func(name, host, vendor string, flags ...string) *pb.VM {
		return &pb.VM{Name: name, Host: host, Hardware: &pb.VMHardware{Accelerator: "kvm", CpuVendor: vendor, CpuFlags: flags}}
	}
	w := &Cluster{Hosts: []Host{{Name: "bare", WithoutKVM: "no module"}}}
	if got := kvmHealth(w); len(got) > 0 {
		t.Errorf("in a cluster without KVM: %v", got)
	}
	w.Hosts, w.VMs = append(w.Hosts, host("a1", "a", "ssbd gds-no")), []*pb.VM{vm("portable", "a1", "a", "+ssbd")}
	if got := failoverHealth(w); len(got) > 0 {
		t.Errorf("with only one host for VMs: %v", got)
	}
	w.Hosts = append(w.Hosts, host("updated", "a", "ssbd"), host("b1", "b", "ssbd"))
	w.VMs = append(w.VMs, vm("flag", "a1", "a", "+gds-no"), vm("vendor", "b1", "b"), vm("stopped", "", "b"))
	if got := kvmHealth(w); len(got) != 1 || got[0].What != "host bare cannot use KVM: no module" {
		t.Error(got)
	}
	if got := failoverHealth(w); len(got) != 1 || !strings.HasSuffix(got[0].What, ": flag, vendor") {
		t.Error(got)
	}
}
