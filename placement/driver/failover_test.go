package driver

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// stranded lists the VMs without a place. Those that lack only room have a "+".
func stranded(t *testing.T, p *leader.Picture, host string) string {
	t.Helper()
	ans, err := New().Answer(p, &pb.PlaceQuestion{Failover: true, FailoverOf: host})
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, s := range ans.Stranded {
		names = append(names, s.Vm+map[bool]string{true: "+"}[s.LacksRoom])
	}
	return strings.Join(names, " ")
}

func TestFailoverRehearsal(t *testing.T) {
	for name, c := range map[string]struct {
		change func(p *leader.Picture, a, b, c *pb.VM)
		want   string
	}{
		"every host is too full":        {func(*leader.Picture, *pb.VM, *pb.VM, *pb.VM) {}, "a+ b+ c+"},
		"one spare host serves for all": {func(_ *leader.Picture, _, _, c *pb.VM) { c.Desired = "stopped" }, ""},
		"the spare host is down":        {func(p *leader.Picture, _, _, c *pb.VM) { c.Desired, p.Hosts[2].Up = "stopped", false }, "a+ b+"},
		"the spare host is drained":     {func(p *leader.Picture, _, _, c *pb.VM) { c.Desired, p.Hosts[2].Drained = "stopped", true }, "a+ b+"},
		"two VMs share the spare host":  {func(p *leader.Picture, _, _, c *pb.VM) { c.Host, c.Cpus, p.Hosts[2].Cpus = "h0", 2, 5 }, ""},
		"only one of two fits":          {func(p *leader.Picture, _, _, c *pb.VM) { c.Host, c.Cpus, p.Hosts[2].Cpus = "h0", 2, 3 }, "c+"},
		"a paused VM stays":             {func(_ *leader.Picture, a, _, _ *pb.VM) { a.Desired = "paused" }, "b+ c+"},
		"a batch VM can wait":           {func(_ *leader.Picture, a, _, _ *pb.VM) { a.Needs.Batch = true }, "b+ c+"},
		"a VM is tied to its host":      {func(_ *leader.Picture, a, _, _ *pb.VM) { a.Needs.Labels = map[string]string{"host": "h0"} }, "a b+ c+"},
		"failover is off":               {func(p *leader.Picture, _, _, _ *pb.VM) { p.Policy.RestartMs = -1 }, ""},
		"a VM evicts another":           {func(p *leader.Picture, a, _, _ *pb.VM) { p.Policy.Order, a.Needs.Priority = "priority", 1 }, "b+ b+ c+"},
		"a VM evicts a batch VM": {func(p *leader.Picture, a, b, c *pb.VM) {
			p.Policy.Order, a.Needs.Priority, b.Needs.Batch, c.Needs.Batch = "priority", 1, true, true
		}, ""},
		"a VM is migrating": {func(_ *leader.Picture, a, _, c *pb.VM) {
			c.Desired, a.Queue = "stopped", &pb.VMQueue{Step: state.StepMigrating, NextHost: "h2"}
		}, "b+"},
		"priorities are not in use": {func(_ *leader.Picture, a, _, _ *pb.VM) { a.Needs.Priority = 1 }, "a+ b+ c+"},
	} {
		p := cluster(3, vm("a", 3, "h0"), vm("b", 3, "h1"), vm("c", 3, "h2"))
		p.Policy.Policy = "max"
		c.change(p, p.VMs[0], p.VMs[1], p.VMs[2])
		if got := stranded(t, p, ""); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestFailoverOfOneHost(t *testing.T) {
	p := cluster(2, vm("a", 3, "h0"), vm("b", 3, "h1"))
	ans, err := New().Answer(p, &pb.PlaceQuestion{Failover: true, FailoverOf: "h1"})
	if s := ans.GetStranded(); err != nil || len(s) != 1 || s[0].Vm != "b" || s[0].Host != "h1" || !strings.Contains(s[0].Reason, "1 host: too little CPU") {
		t.Error(s, err)
	}
	if _, err := New().Answer(p, &pb.PlaceQuestion{Failover: true, FailoverOf: "h9"}); !errors.Is(err, status.NotFound) {
		t.Error(err)
	}
	if got := stranded(t, cluster(1, vm("a", 1, "h0")), ""); got != "a" {
		t.Errorf("the only host: %q", got)
	}
}

func TestFailoverOfAFullClusterEndsEarly(t *testing.T) {
	p := cluster(1000)
	for i, h := range p.Hosts {
		p.VMs = append(p.VMs, vm(fmt.Sprint("m", i), 4, h.Name))
	}
	p.VMs[700].MemoryBytes = 2 * gib
	if got := strings.Fields(stranded(t, p, "")); len(got) != looksMax/1000+1 || got[0] != "m700+" {
		t.Error(got)
	}
}
