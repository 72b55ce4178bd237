package state

import (
	"slices"
	"testing"
)

// The shares of state version 7 stay usable. In the fixture, ann of the tenant acme and the user eve have
// each logged two notes, been refused once, and cancelled a task (1 and 2). Eve's task 3 is queued for VM a.
func TestSharesOfStateVersion7(t *testing.T) {
	c := clusterFrom(t, "testdata/shares-state7.txt")
	if n := len(Events(c.kv, 0, 0)); !eventsAreShared(c.kv) || uint64(n) != doneEvents.size(c.kv)+refusedEvents.size(c.kv) {
		t.Fatalf("not all of %d events are in their shares", n)
	}
	if theirs := (scope{c.kv, "acme"}).events(nil); len(theirs) != 5 || theirs[2].Outcome != "refused" {
		t.Errorf("the tenant's events: %v", theirs)
	}
	if due := DueTasks(c.kv, 0); !slices.Equal(due, []DueTask{{3, "user/eve"}}) || activeTasks(c.kv, "user/eve") != 1 || VMDisposals(c.kv) != 1 {
		t.Errorf("due: %v, after %d disposals", due, VMDisposals(c.kv))
	}
	for _, k := range []struct {
		list  sharedList
		share string
		want  uint64
	}{{endedTasks.tenants, tenantShare(c.kv, "acme"), 1}, {endedTasks.others, "user/eve", 2}} {
		k.list.total = 1 // so that the largest share gives way
		if got := k.list.add(c.kv, "z", 99); got != k.want || len(k.list.entries(c.kv, k.share+"/"+classOf(TaskByID(c.kv, got)))) != 0 {
			t.Errorf("task %d is displaced instead of %d", got, k.want)
		}
	}
	c.ok(removalOfVM("a", 0))
	c.vmOf("a", 1, nil)
	c.taskIs(3, taskCancelled)
}
