// This file shares the hosts' workers among callers.

package leader

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// scheduledPerHost limits the tasks on one host that the cluster has started by itself.
const scheduledPerHost = state.TasksPerHost - 1

// claim is what decides which slots a task may take.
type claim struct {
	caller    string
	scheduled bool
}

func claimOf(t *pb.Task) claim {
	return claim{state.TaskCaller(t), t.Policy != "" || t.Creator == "" && t.Who == Name}
}

// scheduledOn returns the caller of each scheduled task that a host runs.
func (k *taskTracker) scheduledOn(kv state.KV, host string) (callers []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, at := range state.TasksOn(kv, host) {
		c := k.seen[at.Id].claim
		if c == nil {
			c = new(claimOf(state.TaskByID(kv, at.Id)))
		}
		if c.scheduled {
			callers = append(callers, c.caller)
		}
	}
	return callers
}

// hasSlot reports whether a host can take a task. Tasks can run for hours, so a tenant or user gets a
// host's last slot only for its first task there.
func (v taskHosts) hasSlot(host string, c claim) bool {
	if c.scheduled && !v.takesScheduled(host, c.caller) {
		return false
	}
	return v.free[host] > 1 || v.free[host] == 1 && (c.caller == "" || !slices.Contains(v.callers[host], c.caller))
}

// takesScheduled keeps a slot for users' tasks, and one of the others from a single tenant's policies. A
// caller's first scheduled task may take a host's last slot, so that users' tasks cannot stop its backups.
func (v taskHosts) takesScheduled(host, caller string) bool {
	left := scheduledPerHost - len(v.scheduled[host])
	last := v.free[host] == 1 || left == 1 && caller != ""
	return left > 0 && (!last || !slices.Contains(v.scheduled[host], caller))
}

// hasSlotOn reports whether one of the hosts can take a task.
func (v taskHosts) hasSlotOn(hosts []string, c claim) bool {
	return slices.ContainsFunc(hosts, func(host string) bool { return v.hasSlot(host, c) })
}

// take uses a slot of a host.
func (v taskHosts) take(host string, c claim) {
	v.callers[host] = append(v.callers[host], c.caller)
	if c.scheduled {
		v.scheduled[host] = append(v.scheduled[host], c.caller)
	}
	if v.free[host]--; v.free[host] == 0 {
		delete(v.free, host)
	}
}

// callerQueue holds the due tasks of one caller.
type callerQueue struct {
	due     []state.DueTask
	running int
	turn    uint64 // when it last got a slot
}

// serveFairly offers due tasks to assign, which reports whether the task got a slot, until no slot is
// free. The caller with the fewest running tasks goes first; among equals, the one whose last turn is
// the longest ago. The tasks of one caller keep their order.
func (k *taskTracker) serveFairly(due []state.DueTask, v taskHosts, assign func(state.DueTask) bool) {
	var queues []*callerQueue
	byCaller, turns := map[string]*callerQueue{}, map[string]uint64{}
	for _, d := range due {
		if byCaller[d.Caller] == nil {
			byCaller[d.Caller], turns[d.Caller] = &callerQueue{turn: k.turns[d.Caller]}, k.turns[d.Caller]
			queues = append(queues, byCaller[d.Caller])
		}
		byCaller[d.Caller].due = append(byCaller[d.Caller].due, d)
	}
	k.turns = turns
	for _, callers := range v.callers {
		for _, caller := range callers {
			if q := byCaller[caller]; q != nil {
				q.running++
			}
		}
	}
	for len(queues) > 0 && len(v.free) > 0 {
		q := slices.MinFunc(queues, func(a, b *callerQueue) int {
			return cmp.Or(cmp.Compare(a.running, b.running), cmp.Compare(a.turn, b.turn))
		})
		i := slices.IndexFunc(q.due, assign)
		if i < 0 {
			queues = slices.DeleteFunc(queues, func(o *callerQueue) bool { return o == q })
			continue
		}
		k.turn++
		k.turns[q.due[i].Caller] = k.turn
		q.due, q.running, q.turn = q.due[i+1:], q.running+1, k.turn
	}
}
