package keeper

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// TestRestartPolicies checks each policy with each kind of exit.
func TestRestartPolicies(t *testing.T) {
	killed, quit, off := End{Why: "killed"}, End{Why: "quit", Orderly: true}, End{Why: "off", Off: true}
	for _, c := range []struct {
		restart string
		batch   bool
		end     End
		again   bool
	}{
		{"", false, killed, true}, {"", false, quit, true}, {"", false, off, false},
		{state.RestartAlways, false, killed, true}, {state.RestartAlways, false, off, false},
		{state.RestartOnFailure, false, killed, true}, {state.RestartOnFailure, false, quit, false}, {state.RestartOnFailure, false, off, false},
		{state.RestartNever, false, killed, false}, {"", true, killed, false},
	} {
		h := newFakeHost(t)
		vm := h.put("a", 1, "me", c.batch, nil)
		vm.Needs.Restart = c.restart
		h.do(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: vm}}})
		if err := h.keeper(time.UnixMilli(0)).Ended(context.Background(), "a", c.end); err != nil {
			t.Error(err)
		}
		vm = h.vm("a")
		if again := vm.Host == "me" && vm.Desired == "running" && vm.GetQueue().GetStep() == state.StepStarting; again != c.again || !again && vm.Desired != "stopped" {
			t.Errorf("%+v: %v", c, vm)
		}
		if !strings.Contains(vm.GetQueue().GetReason(), c.end.Why) {
			t.Errorf("%+v: the reason is %q", c, vm.GetQueue().GetReason())
		}
	}
}

// A VM that keeps exiting is restarted with increasing delays and finally marked as crashed.
func TestRestartBacksOffThenMarksCrashed(t *testing.T) {
	h := newFakeHost(t)
	now := time.UnixMilli(0)
	k := New(Config{Host: "me", Machines: h, Meta: h, Now: func() time.Time { return now }})
	h.put("a", 1, "me", false, nil)
	beat := func() { act(k, &pb.RenewReply{Vms: []*pb.VM{h.vm("a")}}) }
	for _, wait := range []time.Duration{1, 2, 4, 8} {
		h.runs["a"] = ""
		if err := k.Ended(context.Background(), "a", End{Why: "killed"}); err != nil {
			t.Fatal(err)
		}
		now = now.Add(wait*time.Second - time.Millisecond)
		beat()
		h.check("a", "me", "running", state.StepStarting, "")
		now = now.Add(time.Millisecond)
		beat()
		h.check("a", "me", "running", "", "running")
	}
	if err := k.Ended(context.Background(), "a", End{Why: "killed"}); err != nil {
		t.Fatal(err)
	}
	if vm := h.vm("a"); vm.Desired != "stopped" || vm.GetQueue().GetCrashedOn() != "me" {
		t.Errorf("after the fifth end: %v", vm)
	}
}

// An exit during a step must be reported again, because the code that performs the step may not
// notice it.
func TestEndedDuringStepMustBeRetried(t *testing.T) {
	h := newFakeHost(t)
	h.put("a", 1, "me", false, &pb.VMQueue{Step: state.StepStarting})
	if err := h.keeper(time.UnixMilli(0)).Ended(context.Background(), "a", End{Why: "killed"}); err == nil {
		t.Error("it is taken as seen to")
	}
	h.check("a", "me", "running", state.StepStarting, "")
}

// The heartbeat that restarts a VM is sent as soon as its backoff ends, not at the regular time.
func TestRestartTriggersHeartbeatAfterBackoff(t *testing.T) {
	h := newFakeHost(t)
	h.put("a", 1, "me", false, nil)
	now, looks := time.UnixMilli(0), make(chan struct{}, 1)
	k := New(Config{Host: "me", Machines: h, Meta: h, Look: func() { looks <- struct{}{} }, Now: func() time.Time {
		now = now.Add(restartBackoff.First) // the backoff is over by the next call
		return now
	}})
	if err := k.Ended(context.Background(), "a", End{Why: "killed"}); err != nil {
		t.Fatal(err)
	}
	<-looks
}

func TestKeeperForgetsOldExitsAndWaits(t *testing.T) {
	h := newFakeHost(t)
	now := time.UnixMilli(0)
	k := New(Config{Host: "me", Machines: h, Meta: h, Now: func() time.Time { return now }})
	for _, name := range []string{"a", "b", "c", "d"} {
		vm := &pb.VM{Name: name, Revision: 1}
		k.afterEnd(vm, End{Why: "killed"})
		k.waits(vm)
		now = now.Add(endsWithin - time.Second)
	}
	if len(k.ended) != 2 || len(k.held) != 2 {
		t.Errorf("the keeper remembers the exits %v and the waits %v, want those of c and d", k.ended, k.held)
	}
}
