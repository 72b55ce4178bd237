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

const gib = 1 << 30

// cluster returns a picture of hosts with 4 CPUs and 16 GiB each.
func cluster(hosts int, vms ...*pb.VM) *leader.Picture {
	p := &leader.Picture{NowMs: 1_000_000, VMs: vms, Policy: &pb.Placement{}, Chunks: func(*pb.VM) []leader.ChunkView { return nil }}
	for i := range hosts {
		p.Hosts = append(p.Hosts, leader.HostView{Host: &pb.Host{Name: fmt.Sprintf("h%d", i), Cpus: 4, MemoryBytes: 16 * gib}, Up: true, FreeBytes: 100 * gib})
	}
	return p
}

func vm(name string, cpus uint32, host string) *pb.VM {
	v := &pb.VM{Name: name, Cpus: cpus, MemoryBytes: gib, Desired: "stopped", Host: host, Needs: &pb.VMNeeds{}, Revision: 7}
	if host != "" {
		v.Desired = "running"
	}
	return v
}

// queued returns a VM that has been waiting for waitedMs.
func queued(name string, cpus uint32, waitedMs int64) *pb.VM {
	v := vm(name, cpus, "")
	v.Desired, v.Queue = "running", &pb.VMQueue{Step: state.StepQueued, SinceUnixNs: (1_000_000 - waitedMs) * 1e6}
	return v
}

// dataOn puts every VM's data on the given hosts.
func dataOn(p *leader.Picture, hosts ...string) {
	p.Chunks = func(*pb.VM) []leader.ChunkView {
		return []leader.ChunkView{{Hosts: hosts, Bytes: 64 << 20, Read: 100 * gib, Write: gib}}
	}
}

func binds(bs []*pb.BindVM) string {
	var out []string
	for _, b := range bs {
		s := b.Vm + "→" + b.Host + " " + b.GetQueue().GetStep()
		if b.GetQueue().GetSliced() {
			s += " sliced"
		}
		out = append(out, s)
	}
	return strings.Join(out, ", ")
}

func TestPlaceVMPrefersHostWithData(t *testing.T) {
	p := cluster(4, vm("v", 1, ""))
	dataOn(p, "h2")
	host, reason, err := New().PlaceVM(p, "v")
	if err != nil || host != "h2" || !strings.Contains(reason, "100 % of its traffic") {
		t.Errorf("got %s, %q, %v", host, reason, err)
	}
	p.Policy.Policy = "max"
	p.VMs = append(p.VMs, vm("w", 1, "h0"), vm("x", 1, "h2"), vm("y", 1, "h3"))
	if host, _, err = New().PlaceVM(p, "v"); err != nil || host != "h1" {
		t.Errorf("max: got %s, %v", host, err)
	}
	if _, _, err = New().PlaceVM(p, "nope"); !errors.Is(err, status.NotFound) {
		t.Errorf("got %v", err)
	}
	p.Hosts = nil
	if _, _, err = New().PlaceVM(p, "v"); !errors.Is(err, status.NoSpace) {
		t.Errorf("got %v", err)
	}
}

// If a host that is down would fit, the error is retryable.
func TestPlaceVMIsUnavailableIfOnlyDownHostFits(t *testing.T) {
	p := cluster(2, vm("v", 4, ""), vm("w", 1, "h0"))
	p.Hosts[1].Up = false
	if _, _, err := New().PlaceVM(p, "v"); !errors.Is(err, status.Unavailable) || !strings.Contains(err.Error(), "h1") {
		t.Errorf("got %v", err)
	}
}

// Overcommit is set per host: 4 CPUs at 200 % accept 8 vCPUs.
func TestPlaceVMHonoursOvercommit(t *testing.T) {
	p := cluster(1, vm("v", 4, ""), vm("w", 4, "h0"))
	if _, _, err := New().PlaceVM(p, "v"); err == nil {
		t.Error("a full host takes another")
	}
	p.Hosts[0].Promise = &pb.HostPromise{CpuPercent: 200}
	if host, _, err := New().PlaceVM(p, "v"); err != nil || host != "h0" {
		t.Errorf("got %s, %v", host, err)
	}
}

// With delay scheduling, a VM waits briefly for the host with its data and then takes the next
// best.
func TestQueueDelayScheduling(t *testing.T) {
	p := cluster(2, queued("v", 2, 1000), vm("w", 3, "h0"))
	dataOn(p, "h0")
	if got := binds(New().Turn(p)); got != "" {
		t.Errorf("after one second: %s", got)
	}
	p.VMs[0] = queued("v", 2, 5000)
	if got := binds(New().Turn(p)); got != "v→h1 starting" {
		t.Errorf("after five seconds: %q", got)
	}
	p.VMs[0], p.VMs[1] = queued("v", 2, 1000), vm("w", 1, "h0")
	if got := binds(New().Turn(p)); got != "v→h0 starting" {
		t.Errorf("with room at home: %q", got)
	}
	if _, _, err := New().PlaceVM(cluster(1), "v"); !errors.Is(err, status.NotFound) {
		t.Error(err)
	}
}

func TestQueueFollowsPolicyOrder(t *testing.T) {
	long, short := queued("long", 4, 300), queued("short", 4, 200)
	long.Needs.DurationMs, short.Needs.DurationMs = 1000, 10
	high := queued("high", 4, 100)
	high.Needs.Priority = 5
	p := cluster(1, long, short, high)
	for order, want := range map[string]string{"": "long", "sjf": "short", "priority": "high"} {
		p.Policy = &pb.Placement{Order: order}
		if got := New().Turn(p); len(got) != 1 || got[0].Vm != want || got[0].Revision != 7 {
			t.Errorf("%q: %s, want %s", order, binds(got), want)
		}
	}
	p.Policy = &pb.Placement{Order: "sjf", AgeMs: 250}
	if got := New().Turn(p); len(got) != 1 || got[0].Vm != "long" {
		t.Errorf("the aged one does not go first: %s", binds(got))
	}
	// With weights 3 and 1, red uses 2 CPUs and blue 1: 2/3 < 1/1.
	red, blue := queued("red", 1, 100), queued("blue", 1, 200)
	red.Needs.Tenant, blue.Needs.Tenant = "red", "blue"
	has1, has2 := vm("r", 2, "h0"), vm("b", 1, "h0")
	has1.Needs.Tenant, has2.Needs.Tenant = "red", "blue"
	p = cluster(1, red, blue, has1, has2)
	p.Policy = &pb.Placement{Order: "round-robin", Weights: map[string]float64{"red": 3}}
	if got := New().Turn(p); len(got) != 1 || got[0].Vm != "red" {
		t.Errorf("round-robin: %s", binds(got))
	}
}

func TestQueuePreemptsOnlyOnce(t *testing.T) {
	high := queued("high", 4, 100)
	high.Needs.Priority = 5
	low, equal := vm("low", 4, "h0"), vm("equal", 4, "h1")
	equal.Needs.Priority = 5
	p := cluster(2, high, low, equal)
	p.Policy.Order = "priority"
	got := New().Turn(p)
	if binds(got) != "low→h0 evicting" || !strings.Contains(got[0].Queue.Reason, "VM high (priority 5") {
		t.Fatalf("got %s", binds(got))
	}
	low.Queue = got[0].Queue
	if got := New().Turn(p); len(got) != 0 {
		t.Errorf("room is being made already: %s", binds(got))
	}
	low.Queue = &pb.VMQueue{Stayed: true}
	if got := New().Turn(p); len(got) != 0 {
		t.Errorf("a guest that has not shut down is asked again: %s", binds(got))
	}
	low.Queue = nil
	low.Needs.Priority = 5
	if got := New().Turn(p); len(got) != 0 {
		t.Errorf("an equal gives way: %s", binds(got))
	}
}

// A batch VM that fits nowhere is time-sliced with other batch VMs. Other VMs never are.
func TestQueueTimeSlicesBatchVMs(t *testing.T) {
	running, next := vm("a", 4, "h0"), queued("b", 4, 100)
	running.Needs.Batch, next.Needs.Batch = true, true
	p := cluster(1, running, next)
	if got := binds(New().Turn(p)); got != "b→h0 starting sliced" {
		t.Errorf("got %q", got)
	}
	next.Needs.Batch = false
	if got := binds(New().Turn(p)); got != "" {
		t.Errorf("a service shares: %q", got)
	}
	next.Needs.Batch, running.Needs.Batch = true, false
	if got := binds(New().Turn(p)); got != "" {
		t.Errorf("a service is made to share: %q", got)
	}
}

func TestExplainAndRebalanceShowCosts(t *testing.T) {
	p := cluster(3, vm("v", 1, "h0"))
	dataOn(p, "h1")
	ans, err := New().Answer(p, &pb.PlaceQuestion{Vm: "v"})
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"currently on host h0", "now: h1 would serve 100 %", "HOST", "STEP", "move VM", "chosen"} {
		if !strings.Contains(ans.Text, want) {
			t.Errorf("no %q in\n%s", want, ans.Text)
		}
	}
	sum := 0.0
	for _, t := range ans.Scores[0].GetTerms() {
		sum += t.Weight * t.Value
	}
	if s := ans.Scores[0]; len(ans.Scores) != 3 || s.Host != "h1" || s.Refused != "" || s.Sum != sum || ans.Host != "h1" || !strings.Contains(ans.Text, ans.Reason) {
		t.Errorf("the explanation taken apart: %v", ans)
	}
	chosen := 0
	for _, s := range ans.Steps {
		if s.Chosen {
			chosen++
			if s.Step != "move data" || s.Host != "h0" || s.OnceBytes == 0 || s.Impossible != "" {
				t.Errorf("the chosen step is %v", s)
			}
		}
	}
	if chosen != 1 || len(ans.Steps) != 4 {
		t.Errorf("the steps: %v", ans.Steps)
	}
	ans, err = New().Answer(p, &pb.PlaceQuestion{Rebalance: true})
	if err != nil || len(ans.Moves) != 1 || ans.Moves[0].To != "h1" || ans.Moves[0].MoveBytes >= ans.Moves[0].StayBytes {
		t.Fatalf("moves %v: %v", ans.GetMoves(), err)
	}
	dataOn(p, "h0")
	if ans, err = New().Answer(p, &pb.PlaceQuestion{Rebalance: true}); err != nil || len(ans.Moves) != 0 {
		t.Errorf("it moves again: %v, %v", ans.GetMoves(), err)
	}
	// For a cold VM, the same gain is worth nothing.
	p.Chunks = func(*pb.VM) []leader.ChunkView { return []leader.ChunkView{{Hosts: []string{"h1"}, Bytes: 64 << 20}} }
	if ans, err = New().Answer(p, &pb.PlaceQuestion{Rebalance: true}); err != nil || len(ans.Moves) != 0 {
		t.Errorf("a cold VM moves: %v, %v", ans.GetMoves(), err)
	}
}

func TestCheckPolicy(t *testing.T) {
	if err := New().CheckPolicy(&pb.Placement{Policy: "best"}); !errors.Is(err, status.Invalid) {
		t.Error(err)
	}
	if err := New().CheckPolicy(&pb.Placement{Order: "lifo"}); !errors.Is(err, status.Invalid) {
		t.Error(err)
	}
	if err := New().CheckPolicy(&pb.Placement{}); err != nil {
		t.Error(err)
	}
}

// VMs leave a drained host for hosts with capacity, a few at a time. A VM that fits nowhere stays
// and keeps its capacity.
func TestLeaveMovesVMsOffDrainedHost(t *testing.T) {
	a, b, big := vm("a", 1, "h0"), vm("b", 1, "h0"), vm("big", 4, "h0")
	p := cluster(2, a, b, big, vm("there", 1, "h1"))
	p.Hosts[0].Drained = true
	if got := binds(New().Leave(p, []*pb.VM{big, a, b}, 9)); got != "a→h0 migrating, b→h0 migrating" {
		t.Errorf("got %s", got)
	}
	if got := New().Leave(p, []*pb.VM{big, a, b}, 1); len(got) != 1 || got[0].Queue.NextHost != "h1" || !strings.Contains(got[0].Queue.Reason, "h0 is drained") {
		t.Errorf("got %v", got)
	}
}

// A VM that is moving to a host already has its capacity reserved there.
func TestQueueReservesCapacityForIncomingVM(t *testing.T) {
	for _, step := range []string{state.StepEvicting, state.StepMigrating} {
		comes := vm("comes", 4, "h0")
		comes.Queue = &pb.VMQueue{Step: step, NextHost: "h1"}
		if got := New().Turn(cluster(2, comes, queued("waits", 1, 0))); len(got) != 0 {
			t.Errorf("%s: the room is given away: %v", step, got)
		}
	}
}

// A VM with an encrypted disk is placed only on hosts that have the key, and the explanation says
// why the others do not fit.
func TestPlaceVMRequiresEncryptionKeys(t *testing.T) {
	p := cluster(3, vm("v", 1, ""), vm("plain", 1, ""))
	dataOn(p, "h0")
	p.Keys = func(vm *pb.VM) []string {
		if vm.Name == "plain" {
			return nil
		}
		return []string{"acme"}
	}
	p.Hosts[0].Wraps = map[string]string{"default": "aa"}
	p.Hosts[2].Wraps = map[string]string{"default": "aa", "acme": "bb"}
	for name, want := range map[string]string{"v": "h2", "plain": "h0"} {
		if host, _, err := New().PlaceVM(p, name); err != nil || host != want {
			t.Errorf("%s goes to %s, %v", name, host, err)
		}
	}
	ans, err := New().Answer(p, &pb.PlaceQuestion{Vm: "v"})
	if err != nil || !strings.Contains(fmt.Sprint(ans), "does not have encryption key acme") {
		t.Errorf("%v, %v", ans, err)
	}
	p.Hosts[2].Wraps = nil
	if host, _, err := New().PlaceVM(p, "v"); err == nil {
		t.Errorf("nobody can open its disk, and it goes to %s", host)
	}
}
