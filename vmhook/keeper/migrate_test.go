package keeper

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// migrationSim simulates a migration from host "me" to host "other" with real keepers and metadata,
// fake machines, and one fault injected at one call.
//
// A machine's state is running, still (sent and paused), given (everything sent), arriving, whole
// (everything received), or "" (dead). As in QEMU, a source whose stream breaks resumes its guest.
type migrationSim struct {
	*fakeHost
	machines map[string]string // by host
	holder   string            // the host that has the volume, as the gateways see it
	landed   bool              // the machine on "other" has run
	cold     bool              // it was started from its disks
	procs    map[string]*proc

	unflushable bool // every switchover fails

	calls   int // so far
	faultAt int // the call before or after which the fault is injected
	fault   string
	happens []string // trace, printed on failure
}

// proc is one run of a host process. A dead one can neither act nor observe.
type proc struct {
	j    *migrationSim
	host string
	dead bool
	k    *Keeper
}

func (j *migrationSim) start(host string) {
	p := &proc{j: j, host: host}
	p.k = New(Config{Host: host, Machines: p, Migrator: p, Meta: p})
	j.procs[host] = p
}

// call is invoked before and after each call's effect, and injects the fault.
func (j *migrationSim) call(p *proc, name string) error {
	if p.dead {
		return status.Errorf(status.Unavailable, "this process is dead")
	}
	j.calls++
	j.happens = append(j.happens, fmt.Sprintf("%d %s: %s", j.calls, p.host, name))
	if j.calls != j.faultAt {
		return nil
	}
	j.happens = append(j.happens, "   fault: "+j.fault)
	switch j.fault {
	case "an error":
		return status.Errorf(status.Timeout, "as the test wants it")
	case "A's process":
		j.procs["me"].dead = true
		j.broken()
		j.start("me")
	case "B's process":
		j.procs["other"].dead = true
		j.broken()
		j.start("other")
	case "A's machine":
		j.machines["me"] = ""
		j.broken()
	case "B's machine":
		j.machines["other"] = ""
		j.broken()
	}
	if p.dead {
		return status.Errorf(status.Unavailable, "this process is dead")
	}
	return nil
}

// broken simulates a broken stream. A paused source notices only when it continues.
func (j *migrationSim) broken() {
	if j.machines["other"] == "arriving" {
		j.machines["other"] = ""
	}
}

func (p *proc) Do(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	if err := p.j.call(p, fmt.Sprintf("commit %v", cmd.GetBindVm().GetQueue())); err != nil {
		return nil, err
	}
	res, err := p.j.Do(ctx, cmd)
	if lost := p.j.call(p, "committed"); lost != nil {
		return nil, status.Errorf(status.Unknown, "the answer is lost: %w", lost)
	}
	return res, err
}

func (p *proc) Query(ctx context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	if err := p.j.call(p, "query"); err != nil {
		return nil, err
	}
	return p.j.Query(ctx, q)
}

func (p *proc) Start(_ context.Context, vm *pb.VM) error {
	if err := p.j.call(p, "start"); err != nil {
		return err
	}
	if m := p.j.machines[p.host]; m == "running" {
		return status.Errorf(status.Exists, "it runs")
	}
	p.j.machines[p.host], p.j.cold, p.j.holder = "running", true, p.host
	return nil
}

func (p *proc) Stop(context.Context, string, bool) error {
	if err := p.j.call(p, "stop"); err != nil {
		return err
	}
	if p.j.machines[p.host] == "" {
		return status.Errorf(status.NotFound, "no machine")
	}
	p.j.machines[p.host] = ""
	return nil
}

func (p *proc) Pause(context.Context, string) error  { return nil }
func (p *proc) Resume(context.Context, string) error { return nil }

func (p *proc) Send(_ context.Context, vm *pb.VM, to string) error {
	if err := p.j.call(p, "send"); err != nil {
		return err
	}
	if p.j.machines[p.host] == "" {
		return ErrDied
	}
	p.j.machines[p.host] = "running" // cancels the remains of an earlier attempt
	p.j.machines[to] = "arriving"
	if err := p.j.call(p, "sent"); err != nil {
		return err
	}
	if p.j.machines[p.host] == "" || p.j.machines[to] == "" {
		return status.Errorf(status.Unavailable, "the stream broke")
	}
	p.j.machines[p.host] = "still"
	return nil
}

func (p *proc) StopSending(context.Context, *pb.VM) error {
	if err := p.j.call(p, "stop sending"); err != nil {
		return err
	}
	switch p.j.machines[p.host] {
	case "":
		return status.Errorf(status.NotFound, "no machine")
	case "given":
		p.j.t.Errorf("it runs here again after it has sent everything")
	}
	p.j.machines[p.host] = "running"
	return nil
}

func (p *proc) Switch(ctx context.Context, bind *pb.BindVM) error {
	if err := p.j.call(p, "switch"); err != nil {
		return err
	}
	if p.j.unflushable {
		return status.Errorf(status.Timeout, "the volume cannot be flushed")
	}
	v := state.VolumeByName(p.j.kv, "v")
	_, err := p.j.Do(ctx, &pb.Command{Op: &pb.Command_HandOver{HandOver: &pb.HandOver{VolumeId: v.Id, Epoch: v.Epoch, Host: bind.Host, Session: "s", Bind: bind}}})
	if err == nil {
		p.j.holder = bind.Host
	}
	if lost := p.j.call(p, "switched"); lost != nil {
		return status.Errorf(status.Unknown, "the answer is lost: %w", lost)
	}
	return err
}

func (p *proc) Finish(context.Context, *pb.VM) error {
	if err := p.j.call(p, "finish"); err != nil {
		return err
	}
	switch p.j.machines[p.host] {
	case "":
		return status.Errorf(status.NotFound, "no machine")
	case "given":
		return nil
	case "running":
		return status.Errorf(status.Unavailable, "the stream broke")
	}
	if p.j.machines["other"] != "arriving" {
		p.j.machines[p.host] = "running" // QEMU resumes the guest on its own
		return status.Errorf(status.Unavailable, "the stream broke")
	}
	p.j.machines[p.host], p.j.machines["other"] = "given", "whole"
	return p.j.call(p, "finished")
}

func (p *proc) Arrive(_ context.Context, _ *pb.VM, at string) error {
	if err := p.j.call(p, "arrive"); err != nil {
		return err
	}
	if p.j.machines[at] != "whole" {
		return status.Errorf(status.NotFound, "it has not come")
	}
	return nil
}

func (p *proc) Tell(ctx context.Context, vm *pb.VM, at string) error {
	if err := p.j.call(p, "tell"); err != nil {
		return err
	}
	return p.j.procs[at].k.Land(ctx, vm)
}

func (p *proc) Land(context.Context, *pb.VM) (string, error) {
	if err := p.j.call(p, "land"); err != nil {
		return "", err
	}
	switch p.j.machines[p.host] {
	case "whole":
		if p.j.machines["me"] == "running" || p.j.machines["me"] == "still" {
			p.j.t.Errorf("it runs on the other host, and here it is %s", p.j.machines["me"])
		}
		p.j.machines[p.host], p.j.landed = "running", true
	case "running":
	default:
		p.j.machines[p.host] = ""
		return "", status.Errorf(status.NotFound, "its memory is lost")
	}
	return "", p.j.call(p, "landed")
}

func (p *proc) Abandon(_ context.Context, _ *pb.VM, at string) error {
	if err := p.j.call(p, "abandon"); err != nil {
		return err
	}
	if m := p.j.machines[at]; m == "arriving" || m == "whole" {
		p.j.machines[at] = ""
	}
	return nil
}

func (p *proc) GoBack(context.Context, *pb.VM) error {
	if err := p.j.call(p, "go back"); err != nil {
		return err
	}
	if p.j.machines[p.host] == "" {
		return status.Errorf(status.NotFound, "no machine")
	}
	if p.j.landed {
		p.j.t.Errorf("it runs here again after it ran on the other host")
	}
	p.j.machines[p.host], p.j.holder = "running", p.host
	return p.j.call(p, "gone back")
}

// beat delivers a heartbeat reply to a host.
func (j *migrationSim) beat(host string) {
	vm, rep := j.vm("a"), &pb.RenewReply{}
	if vm.GetQueue().GetStep() != "" && (vm.Host == host || vm.Queue.Step == state.StepSwitched && vm.Queue.NextHost == host) {
		rep.Vms = []*pb.VM{vm}
	}
	if j.machines[host] != "" && !state.HasMachine(vm, host) {
		rep.NotHere = []string{"a"}
	}
	act(j.procs[host].k, rep)
}

// run simulates a whole migration with one fault and returns the number of calls.
func run(t *testing.T, faultAt int, fault string, cold bool) (calls int) {
	j := &migrationSim{fakeHost: newFakeHost(t), machines: map[string]string{"me": "running"}, holder: "me", procs: map[string]*proc{}, faultAt: faultAt, fault: fault}
	for i, h := range []string{"me", "other"} {
		id := make([]byte, 16)
		id[0] = byte(i + 1)
		j.do(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: id, Incarnation: 1, Host: h, CapacityBytes: 1 << 40}}}})
		j.start(h)
	}
	j.do(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: gib, Replicas: 1}}})
	j.do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "me", Session: "s"}}})
	vm := j.put("a", 1, "me", false, nil)
	j.do(&pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "a", Revision: vm.Revision, Host: "me", Desired: "running", Queue: &pb.VMQueue{Step: state.StepMigrating, NextHost: "other", Cold: cold}}}})
	for range 12 {
		j.beat("me")
		j.beat("other")
	}
	vm = j.vm("a")
	running := 0
	for _, m := range j.machines {
		if m == "running" {
			running++
		}
	}
	died := fault == "A's machine" || fault == "B's machine"
	ok := vm.GetQueue().GetStep() == "" && (running == 1 && j.machines[vm.Host] == "running" && j.machines[map[string]string{"me": "other", "other": "me"}[vm.Host]] == "" || running == 0 && died)
	if !ok || running == 1 && j.holder != vm.Host || j.cold && !died && !cold {
		t.Errorf("%s at call %d: VM %v, machines %v, volume on %s, started from its disks: %v\n%v", fault, faultAt, vm, j.machines, j.holder, j.cold, j.happens)
	}
	if fault == "" && (vm.Host != "other" || !j.landed) {
		t.Errorf("nothing went wrong, and VM is %v", vm)
	}
	return j.calls
}

// TestMigrationEndsOnOneHost injects every kind of fault before and after every call of a
// migration. The VM ends up on exactly one host, with its memory unless its only machine died, and
// never runs on the source after it has run on the target.
func TestMigrationEndsOnOneHost(t *testing.T) {
	for _, cold := range []bool{false, true} {
		calls := run(t, 0, "", cold)
		if calls < 12 {
			t.Fatalf("%d calls", calls)
		}
		for _, fault := range []string{"an error", "A's process", "B's process", "A's machine", "B's machine"} {
			for at := 1; at <= calls; at++ {
				run(t, at, fault, cold)
			}
		}
	}
}

// An evicted VM whose live migration fails keeps running where it is.
func TestEvictionDoesNotRestartGuest(t *testing.T) {
	j := &migrationSim{fakeHost: newFakeHost(t), machines: map[string]string{"me": "running"}, procs: map[string]*proc{}}
	j.start("me")
	j.put("a", 1, "me", false, &pb.VMQueue{Step: state.StepEvicting, NextHost: "other", Reason: "drained"})
	j.beat("me")
	if q := j.vm("a").GetQueue(); q.GetStep() != state.StepMigrating || q.Reason != "drained" {
		t.Fatalf("it leaves as %v", q)
	}
	j.fault, j.faultAt = "an error", j.calls+1
	j.beat("me")
	j.beat("me")
	if vm := j.vm("a"); vm.GetQueue().GetStep() != "" || vm.Host != "me" || j.machines["me"] != "running" {
		t.Fatalf("it cannot go live, and is %v, machines %v", vm, j.machines)
	}
}

// The first VM of a swap waits for the second to make room, and stays if that has failed to leave.
func TestEvictionGivesUpOnFullTarget(t *testing.T) {
	j := &migrationSim{fakeHost: newFakeHost(t), machines: map[string]string{"me": "running"}, procs: map[string]*proc{}}
	j.start("me")
	second := j.put("b", 4, "other", false, &pb.VMQueue{Step: state.StepEvicting, NextHost: "me"})
	j.put("a", 1, "me", false, &pb.VMQueue{Step: state.StepEvicting, NextHost: "other"})
	if j.beat("me"); j.vm("a").GetQueue().GetStep() != state.StepEvicting {
		t.Fatalf("it does not wait: %v", j.vm("a"))
	}
	j.do(&pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "b", Revision: second.Revision, Host: "other", Desired: "running"}}})
	if j.beat("me"); j.vm("a").GetQueue().GetStep() != "" || j.machines["me"] != "running" {
		t.Errorf("it does not stay: %v", j.vm("a"))
	}
}

// migrating returns a simulation in which a VM that may be restarted begins to migrate.
func migrating(t *testing.T) *migrationSim {
	j := &migrationSim{fakeHost: newFakeHost(t), machines: map[string]string{"me": "running"}, procs: map[string]*proc{}}
	j.start("me")
	vm := j.put("a", 1, "me", false, nil)
	j.do(&pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "a", Revision: vm.Revision, Host: "me", Desired: "running", Queue: &pb.VMQueue{Step: state.StepMigrating, NextHost: "other", Cold: true}}}})
	return j
}

func TestFailedMigrationRestartsGuestIfAllowed(t *testing.T) {
	j := migrating(t)
	j.fault, j.faultAt = "an error", j.calls+1
	j.beat("me")
	j.beat("me")
	vm := j.vm("a")
	if vm.GetQueue().GetStep() != state.StepStarting || vm.Host != "other" || j.machines["me"] != "" {
		t.Fatalf("it goes cold: %v, machines %v", vm, j.machines)
	}
	if err := j.procs["me"].k.Land(context.Background(), vm); !errors.Is(err, status.Conflict) {
		t.Errorf("landed without metadata's word: %v", err)
	}
}

// cancelling is a Migrator whose migration is cancelled just as all memory has been sent.
type cancelling struct{ *proc }

func (c cancelling) Send(ctx context.Context, vm *pb.VM, to string) error {
	return errors.Join(c.proc.Send(ctx, vm, to), c.k.Cancel(vm.Name, "ann"))
}

// A cancelled migration leaves the guest running on its source, even if it might be restarted.
func TestCancelKeepsGuestOnSource(t *testing.T) {
	j := migrating(t)
	p := j.procs["me"]
	p.k.cfg.Migrator = cancelling{p}
	j.beat("me")
	if vm := j.vm("a"); !state.MigrationCancelled(vm) || vm.Host != "me" || j.machines["me"] != "running" || j.machines["other"] != "" {
		t.Errorf("VM %v, machines %v", vm, j.machines)
	}
	if err := p.k.Cancel("a", "ann"); !errors.Is(err, status.Conflict) {
		t.Errorf("a second time: %v", err)
	}
}

// A VM whose QEMU is killed during a migration is not reported as still running on the source.
func TestMigrationReportsDeadSource(t *testing.T) {
	j := &migrationSim{fakeHost: newFakeHost(t), machines: map[string]string{}, procs: map[string]*proc{}}
	j.start("me")
	vm := j.put("a", 1, "me", false, nil)
	j.do(&pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "a", Revision: vm.Revision, Host: "me", Desired: "running", Queue: &pb.VMQueue{Step: state.StepMigrating, NextHost: "other"}}}})
	j.beat("me")
	if q := j.vm("a").GetQueue(); q.GetStep() != "" || q.GetReason() != "its QEMU process exited before it had migrated to host other" {
		t.Errorf("its machine has ended, and it is %v", q)
	}
}

// The guest goes on after a failed switchover, wherever the source's process dies or a call fails.
func TestGuestResumesAfterFailedSwitchover(t *testing.T) {
	for _, fault := range []string{"an error", "A's process"} {
		for at, calls := 1, 1; at <= calls; at++ {
			j := &migrationSim{fakeHost: newFakeHost(t), machines: map[string]string{"me": "running"}, procs: map[string]*proc{}, unflushable: true, fault: fault, faultAt: at}
			j.start("me")
			j.start("other")
			vm := j.put("a", 1, "me", false, nil)
			j.do(&pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "a", Revision: vm.Revision, Host: "me", Desired: "running", Queue: &pb.VMQueue{Step: state.StepMigrating, NextHost: "other"}}}})
			for range 3 {
				j.beat("me")
				j.beat("other")
			}
			if vm := j.vm("a"); vm.GetQueue().GetStep() != "" || j.machines["me"] != "running" || j.machines["other"] != "" {
				t.Errorf("%s at call %d: VM %v, machines %v\n%v", fault, at, vm, j.machines, j.happens)
			}
			calls = max(calls, j.calls)
		}
	}
}

// An outdated heartbeat reply does not resume a source machine that has sent everything.
func TestOutdatedReplyDoesNotResumeSource(t *testing.T) {
	j := migrating(t)
	outdated := j.vm("a")
	j.do(&pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "a", Revision: outdated.Revision, Host: "other", Desired: "running"}}})
	j.machines = map[string]string{"me": "given", "other": "running"}
	j.fault, j.faultAt = "an error", j.calls+1 // the target refuses
	act(j.procs["me"].k, &pb.RenewReply{Vms: []*pb.VM{outdated}})
	if j.machines["me"] != "given" {
		t.Errorf("machines %v", j.machines)
	}
}
