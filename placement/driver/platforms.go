// This file keeps VMs away from hosts that lack software for them or have failed to start them.

package driver

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/placement"
	"github.com/cairnstore/cairn/proto/pb"
)

// unfit returns a VM's placement.Job.Unfit.
func (s *scene) unfit(vm *pb.VM) func(host string) string {
	return func(host string) string {
		for _, f := range vm.GetQueue().GetFailedStarts() {
			if f.Host == host {
				return "could not start it: " + f.Reason
			}
		}
		i, _ := s.fleet.Number(host) // the fleet asks only about its own hosts
		p := s.pic.Hosts[i].Platform
		if s.pic.KVM && p.GetAccelerator() == cpuspec.TCG && !s.emulated(vm) {
			return "has no KVM: `cairn status` says why"
		}
		return state.Lacks(p, vm)
	}
}

// emulated reports whether a VM runs without KVM, or has always done so.
func (s *scene) emulated(vm *pb.VM) bool {
	return vm.GetHardware().GetAccelerator() == cpuspec.TCG || s.pic.Running != nil && s.pic.Running(cmp.Or(s.vms[vm.Name], vm)).GetAccelerator() == cpuspec.TCG
}

// reasonBytes keeps a reason within the metadata's limit.
const reasonBytes = 4000

// hopeless returns each host's reason if every host is unfit for a job, so that waiting for
// capacity would not help. Otherwise it returns "".
func (s *scene) hopeless(j *placement.Job) string {
	var why []string
	for _, h := range s.pic.Hosts {
		unfit := j.Unfit(h.Name)
		if unfit == "" {
			return ""
		}
		why = append(why, fmt.Sprintf("host %s %s", h.Name, unfit))
	}
	if more := len(why) - refusalsShown; more > 0 {
		why = append(why[:refusalsShown], fmt.Sprintf("and %d more", more))
	}
	return clip(strings.Join(why, "; "))
}

func clip(reason string) string {
	return strings.ToValidUTF8(reason[:min(len(reason), reasonBytes)], "")
}

// giveUp stops a VM that has failed to start, and for which no other host is left. A VM that no host
// has tried stays queued, and starts when one gets what it lacks.
func (t *turn) giveUp(vm *pb.VM, j *placement.Job) {
	failed := vm.Queue.FailedStarts
	if len(failed) > 0 && !t.stopped[vm.Name] {
		t.stopped[vm.Name] = true
		t.binds = append(t.binds, &pb.BindVM{Vm: vm.Name, Revision: vm.Revision, Desired: "stopped", Queue: &pb.VMQueue{Reason: t.hopeless(j), FailedStarts: failed}})
	}
}

// afterFailures adds a VM's failed starts to the step that starts it on another host.
func afterFailures(vm *pb.VM, q *pb.VMQueue) {
	if failed := vm.GetQueue().GetFailedStarts(); len(failed) > 0 && q.Step == state.StepStarting {
		q.FailedStarts, q.Reason = failed, clip(q.Reason+"; "+state.DescribeFailedStarts(failed))
	}
}
