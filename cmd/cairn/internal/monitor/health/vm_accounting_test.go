package health

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestVMAccountingFindings(t *testing.T) {
	said := map[string]*pb.HostStatusReply{"h": {Machines: []string{"m"}, MachineReports: &pb.MachineReports{Machines: []*pb.MachineReport{{Vm: "m", Cpus: 2, MemoryBytes: 64 << 20}}}}}
	tenants := []Tenant{{Name: "acme", MemoryQuota: 32 << 20}}
	for _, c := range []struct {
		vm   *pb.VM
		says string
	}{
		{&pb.VM{Name: "m", Host: "h", Desired: "paused", Cpus: 2, MachineMemoryBytes: 64 << 20}, ""},
		{&pb.VM{Name: "m", Host: "other", Desired: "running", Queue: &pb.VMQueue{Step: state.StepLanded, NextHost: "h"}}, ""},
		{&pb.VM{Name: "another", Desired: "stopped"}, "host h runs VM m, which the metadata does not know"},
		{&pb.VM{Name: "m", Host: "h", Desired: "stopped"}, "not assigned to it"},
		{&pb.VM{Name: "m", Host: "h", Desired: "running", Cpus: 1, MemoryBytes: 64 << 20}, "2 vCPUs and 64 MiB of memory, more than"},
		{&pb.VM{Name: "m", Host: "h", Desired: "running", Cpus: 2, MemoryBytes: 64 << 20, Needs: &pb.VMNeeds{Tenant: "acme"}}, "have 64 MiB of memory, over its quota of 32 MiB"},
	} {
		w := healthyCluster()
		w.Uncounted = VMAccounting([]*pb.VM{c.vm}, said, tenants)
		if fs := Findings(w, now); len(fs) != min(len(c.says), 1) || c.says != "" && !strings.Contains(fs[0].What, c.says) {
			t.Errorf("%v: %v, want %q", c.vm, fs, c.says)
		}
	}
}
