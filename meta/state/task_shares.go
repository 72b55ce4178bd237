// This file divides the task queue, the hosts' workers and the list of ended tasks among callers.

package state

import (
	"cmp"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The last reservedTasks places in the queue are for callers with fewer than fewTasks, so that several
// busy callers together cannot fill it either.
const reservedTasks, fewTasks = 1000, 10

var endedTasks = sharedHistory{
	tenants: sharedList{name: "T", each: KeptTasks, total: 10 * KeptTasks},
	others:  sharedList{name: "t", each: KeptTasks, total: 10 * KeptTasks},
}

// TaskCaller returns the tenant or the user that a task counts for. It is "" for the cluster's own
// tasks and those of root on a metadata node, which only the cluster's limits apply to.
func TaskCaller(t *pb.Task) string { return cmp.Or(t.Tenant, t.Creator) }

// checkTaskRoom refuses a task for which the queue, or its caller's share of it, has no room.
func (a *apply) checkTaskRoom(t *pb.Task) error {
	const advice = "wait for some, or cancel them with `cairn task cancel`"
	all, own, who := activeTasks(a.kv, ""), activeTasks(a.kv, TaskCaller(t)), "tenant "+t.Tenant
	if t.Tenant == "" {
		who = a.who
	}
	switch {
	case all >= MaxTasks:
		return status.Errorf(status.TooBig, "the cluster has reached the limit of %d unfinished tasks: %s", MaxTasks, advice)
	case TaskCaller(t) == "":
	case own >= MaxTenantTasks:
		return status.Errorf(status.TooBig, "%s has reached the limit of %d unfinished tasks: %s", who, MaxTenantTasks, advice)
	case own >= fewTasks && all >= MaxTasks-reservedTasks:
		return status.Errorf(status.TooBig, "the cluster's task queue is nearly full, and %s already has %d unfinished tasks: %s", who, own, advice)
	}
	return nil
}

// CallersOn returns the TaskCaller of each task that a host runs.
func CallersOn(kv KV, host string) (callers []string) {
	kv.Scan(key(tTaskIndex, "h", host, "\x00"), nil, func(_, v []byte) bool {
		callers = append(callers, string(v[8:]))
		return true
	})
	return callers
}

// DueTask is a task that needs a host.
type DueTask struct {
	ID     uint64
	Caller string // its TaskCaller
}

// keepEnded adds a task to its caller's history, and forgets the one that it displaces. A tenant's
// policies have a share of their own, so that their many tasks do not displace those of its users.
func (a *apply) keepEnded(t *pb.Task) {
	share := taskShare(a.kv, t) + "/" + classOf(t)
	id := endedTasks.listOf(share).add(a.kv, share, t.Id)
	if id == 0 {
		return
	}
	for _, vm := range TaskByID(a.kv, id).GetOwnedVms() {
		if k := key(tTaskIndex, "v", vm); u64(a.kv.Get(k)) == id {
			a.kv.Delete(k)
		}
	}
	a.kv.Delete(key(tTask, id))
}
