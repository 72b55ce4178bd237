package leader

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// A VM whose automatic migration fails waits longer after each failure, and longest after a user
// has cancelled it. A new maintenance period starts afresh.
func TestFailedMigrationsBackOff(t *testing.T) {
	kv, do := fleetDoes(t, "h1")
	var as attempts
	now := time.Hour
	vm := func() *pb.VM { return state.VMByName(kv, "vm-h1") }
	bind := func(q *pb.VMQueue) *pb.BindVM {
		return &pb.BindVM{Vm: "vm-h1", Revision: vm().Revision, Host: "h1", Desired: "running", Queue: q}
	}
	fail := func(to, reason string, wait time.Duration) {
		t.Helper()
		b := bind(&pb.VMQueue{Step: state.StepMigrating, NextHost: to})
		as.begin(kv, []*pb.BindVM{b})
		if as.settle(kv, now); !as.due("vm-h1", now) {
			t.Fatal("a bind that was not committed counts as a failure")
		}
		do(&pb.Command{Op: &pb.Command_BindVm{BindVm: b}})
		as.settle(kv, now)
		do(&pb.Command{Op: &pb.Command_BindVm{BindVm: bind(&pb.VMQueue{Reason: reason})}})
		as.settle(kv, now)
		as.settle(kv, now+wait-1)
		if now += wait; as.due("vm-h1", now-1) || !as.due("vm-h1", now) {
			t.Fatalf("after %q, it does not wait for %v", reason, wait)
		}
	}
	fail("h2", "first", migrationBackoff.First)
	fail("h3", "second", 2*migrationBackoff.First)
	fail("h2", "third", 4*migrationBackoff.First)
	if got := as.failed(vm()); !slices.Equal(got.Hosts, []string{"h3", "h2"}) || got.Reason != "third" {
		t.Errorf("failed moves: %v", got)
	}
	fail("h4", state.CancelledBy+"ann", migrationBackoff.Max)
	do(&pb.Command{Op: &pb.Command_MaintainHost{MaintainHost: &pb.MaintainHost{Host: "h1", Seconds: 60}}})
	if as.settle(kv, now); len(as.by) > 0 {
		t.Errorf("a new maintenance remembers %v", as.failed(vm()))
	}
}
