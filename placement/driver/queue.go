// This file schedules the VMs that wait in the queue.

package driver

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/placement"
	"github.com/cairnstore/cairn/proto/pb"
)

// Turn implements leader.Placer. It assigns hosts to waiting VMs.
func (placer) Turn(p *leader.Picture) []*pb.BindVM {
	s, err := newScene(p)
	if err != nil {
		return nil // cannot happen: the policy was validated when it was set
	}
	t := &turn{scene: s, stopped: map[string]bool{}, q: placement.Queue{Order: s.order, AgeMs: p.Policy.GetAgeMs(), Weights: p.Policy.GetWeights()}}
	t.fill()
	for t.refused < refusalsMax {
		if j, _ := t.q.Pop(p.NowMs, false, t.fits); j == nil {
			break
		}
	}
	if len(t.binds) == 0 && s.order == placement.Priority {
		t.preempt()
	}
	return t.binds
}

// turn is one scheduling pass over the queue.
type turn struct {
	*scene
	q       placement.Queue
	binds   []*pb.BindVM
	refused int
	stopped map[string]bool // the VMs that giveUp has stopped
	first   *placement.Job  // the first job that found no host
}

// fill queues the waiting VMs, longest-waiting first, and charges tenants for their running VMs.
// The queue is thus rebuilt from the cluster's state, so a new leader continues where the old one
// stopped.
func (t *turn) fill() {
	var wait []*pb.VM
	for _, vm := range t.pic.VMs {
		switch {
		case vm.GetQueue().GetStep() == state.StepQueued:
			wait = append(wait, vm)
		case vm.Host != "" && vm.Desired != "stopped":
			t.q.Charge(vm.GetNeeds().GetTenant(), state.Need(vm)[0])
		}
	}
	slices.SortStableFunc(wait, func(a, b *pb.VM) int {
		return int(min(max(a.Queue.SinceUnixNs-b.Queue.SinceUnixNs, -1), 1))
	})
	for _, vm := range wait {
		if err := t.q.Push(t.job(vm), vm.Queue.SinceUnixNs/1e6); err != nil {
			return // the queue is full; the rest is queued in a later pass
		}
	}
}

// fits chooses a host for one VM and, on success, binds it in the scene and adds it to the result.
func (t *turn) fits(j *placement.Job) bool {
	if t.refused >= refusalsMax {
		return false
	}
	vm := t.vms[j.Name]
	t.gains(j)
	d := t.sched.Decide(j)
	switch {
	case d.Host < 0 && t.hopeless(j) != "": // it must not hold up the others
		t.giveUp(vm, j)
		return false
	case d.Host < 0:
		if host, ok := placement.ShareHost(t.fleet, j); ok {
			return t.share(j, vm, host)
		}
		if t.first == nil {
			t.first = j
		}
		t.refused++
		return false
	case t.delay(j, d, t.pic.NowMs-vm.Queue.SinceUnixNs/1e6) > 0:
		t.refused++
		return false
	}
	why := t.sched.Reason(j, d)
	if err := t.fleet.Bind(j, d.Host); err != nil {
		return false
	}
	t.bind(vm, d.Host, &pb.VMQueue{Step: state.StepStarting, Reason: why})
	return true
}

// share binds a batch VM to a host on which it is time-sliced with others.
func (t *turn) share(j *placement.Job, vm *pb.VM, host int) bool {
	j.Sliced, j.Need[placement.CPU], j.Need[placement.Bandwidth] = j.Need[placement.CPU], 0, 0
	if err := t.fleet.Bind(j, host); err != nil {
		return false
	}
	name := t.pic.Hosts[host].Name
	t.bind(vm, host, &pb.VMQueue{Step: state.StepStarting, Sliced: true, Reason: "time-shares with the other batch VMs of host " + name})
	return true
}

func (t *turn) bind(vm *pb.VM, host int, q *pb.VMQueue) {
	afterFailures(vm, q)
	t.binds = append(t.binds, &pb.BindVM{Vm: vm.Name, Revision: vm.Revision, Host: t.pic.Hosts[host].Name, Desired: "running", Queue: q})
}

// preempt evicts VMs for the first job that found no host. It does nothing while an eviction is in
// progress, so that the freed capacity is not counted twice.
func (t *turn) preempt() {
	if t.first == nil {
		return
	}
	for _, vm := range t.pic.VMs {
		if vm.GetQueue().GetStep() == state.StepEvicting {
			return
		}
	}
	e, ok := placement.Preempt(t.fleet, t.first)
	if !ok {
		return
	}
	for _, v := range e.Victims {
		vm := t.vms[v.Name]
		t.bind(vm, e.Host, &pb.VMQueue{Step: state.StepEvicting,
			Reason: fmt.Sprintf("preempted by VM %s (priority %d, its own is %d)", t.first.Name, t.first.Class, v.Class)})
	}
}
