package health

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestMissingDefaults(t *testing.T) {
	kvm := &pb.HostPlatform{Accelerator: "kvm", CpuFlags: "ibpb"}
	w := &Cluster{Hosts: []Host{{Name: "host-1", platform: kvm}, {Name: "host-2"}}, VMs: []*pb.VM{
		{Name: "never-started"},
		{Name: "passes-through", Hardware: &pb.VMHardware{CpuModel: state.HostCPU}},
		{Name: "new", Hardware: &pb.VMHardware{CpuVendor: "AuthenticAMD", CpuModel: "EPYC", CpuFlags: []string{"+ibpb"}}},
	}}
	if missing := w.MissingDefaults(3600); len(missing) > 0 {
		t.Fatalf("a new cluster lacks %+v", missing)
	}

	w.Open, w.Unguarded = true, []string{"host-1"}
	w.VMs = append(w.VMs, &pb.VM{Name: "old", Hardware: &pb.VMHardware{CpuModel: "EPYC"}})
	missing := w.MissingDefaults(0)
	if !slices.EqualFunc(missing, SafeDefaults, func(d MissingDefault, name string) bool { return d.Name == name }) {
		t.Fatalf("an old cluster lacks only %+v", missing)
	}
	for i, suffix := range map[int]string{2: ": host-1", 3: ": old"} {
		if !strings.HasSuffix(missing[i].What, suffix) {
			t.Errorf("%q does not end with %q", missing[i].What, suffix)
		}
	}

	w.Hosts[0].platform = nil
	if vms := w.unmitigatedVMs(); len(vms) > 0 {
		t.Errorf("no host can give flags to %v", vms)
	}
}
