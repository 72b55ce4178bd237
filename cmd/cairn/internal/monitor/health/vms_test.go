package health

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// A VM is reported only if it should be running and is not.
func TestDownVMFindings(t *testing.T) {
	said := map[string]*pb.HostStatusReply{"h": {KnowsMachines: true, Machines: []string{"runs"}}, "old": {}}
	for _, c := range []struct {
		vm             *pb.VM
		severity, says string
	}{
		{&pb.VM{Name: "runs", Host: "h", Desired: "running"}, "", ""},
		{&pb.VM{Name: "off", Desired: "stopped", Queue: &pb.VMQueue{Reason: "ended: the guest powered off"}}, "", ""},
		{&pb.VM{Name: "a", Host: "old", Desired: "running"}, "", ""},
		{&pb.VM{Name: "a", Host: "silent", Desired: "running"}, "", ""},
		{&pb.VM{Name: "a", Host: "h", Desired: "running", Queue: &pb.VMQueue{Step: state.StepMigrating}}, "", ""},
		{&pb.VM{Name: "a", Host: "h", Desired: "running"}, Critical, "no QEMU"},
		{&pb.VM{Name: "a", Host: "h", Desired: "running", Queue: &pb.VMQueue{Step: state.StepStarting, Reason: "killed"}}, Warning, "killed"},
		{&pb.VM{Name: "a", Desired: "running", Queue: &pb.VMQueue{Step: state.StepQueued, Reason: "no room"}}, Warning, "no room"},
		{&pb.VM{Name: "a", Desired: "stopped", Queue: &pb.VMQueue{CrashedOn: "h", Reason: "crashed: 5 times"}}, Critical, "5 times"},
	} {
		w := healthyCluster()
		w.DownVMs = DownVMs([]*pb.VM{c.vm}, said)
		fs := Findings(w, now)
		switch {
		case c.severity == "" && len(fs) != 0:
			t.Errorf("%v: %v", c.vm, fs)
		case c.severity != "" && (len(fs) != 1 || fs[0].Severity != c.severity || !strings.Contains(fs[0].sentence(), c.says)):
			t.Errorf("%v: %v, want a %s with %q", c.vm, fs, c.severity, c.says)
		}
	}
}

// The loss of the witness majority blocks VM failover, and is reported with the remedy.
func TestWitnessMajorityDown(t *testing.T) {
	w := healthyCluster()
	w.Witnesses = [][]string{{"host-1", "host-2", "host-3"}, nil}
	w.Hosts[1].GuardAway = true
	if fs := Findings(w, now); len(fs) != 0 {
		t.Errorf("one of three is away: %v", fs)
	}
	w.Hosts = w.Hosts[:2] // another was removed
	if fs := witnessHealth(w); len(fs) != 1 || !strings.Contains(fs[0].sentence(), "`cairn host witnesses --lost host-2,host-3`") {
		t.Errorf("two of three are away: %v", fs)
	}
}

// VMs on hosts without a fencing agent are reported as information; the cluster stays healthy.
func TestHostsWithoutFencingAgent(t *testing.T) {
	w := healthyCluster()
	w.Unguarded = Unguarded([]*pb.VM{{Name: "a", Host: "host-1"}, {Name: "b", Host: "host-2"}, {Name: "off"}},
		[]*pb.HostState{{Host: &pb.Host{Name: "host-1"}}, {Host: &pb.Host{Name: "host-2", Guard: "g"}}, {Host: &pb.Host{Name: "host-3"}}})
	if fs := Findings(w, now); len(fs) != 1 || fs[0].Severity != Info || !strings.Contains(fs[0].sentence(), "without a fencing agent (guard): host-1;") {
		t.Errorf("found %v", fs)
	}
}

// The advice for a dead host mentions VMs only if it has some, and offers no VM's disk for a takeover.
func TestServingAdvice(t *testing.T) {
	w := &Cluster{VMs: []*pb.VM{{Name: "web", Host: "a", Desired: "running", Disks: []string{"disk"}}}}
	for _, c := range []struct {
		host          string
		held          []string
		vms, takeover bool
	}{{"a", []string{"disk", "own"}, true, true}, {"a", []string{"disk"}, true, false}, {"b", []string{"own"}, false, true}} {
		got := w.servingAdvice(c.host, c.held)
		if strings.Contains(got, "its VMs") != c.vms || strings.Contains(got, "attach own --takeover") != c.takeover || strings.Contains(got, "attach disk") {
			t.Errorf("%+v: %s", c, got)
		}
	}
}
