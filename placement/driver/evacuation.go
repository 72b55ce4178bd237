// This file chooses the targets of live migrations, and plans the evacuation of a host.

package driver

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/placement"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// refusalsShown limits the hosts that the explanation of a refusal names.
const refusalsShown = 8

// obstacle returns why a running VM cannot migrate live to a host, or "".
func (s *scene) obstacle(vm *pb.VM, host int) string {
	if s.pic.PauseObstacle != nil {
		if why := s.pic.PauseObstacle(vm, s.pic.Hosts[host].Name); why != "" {
			return why
		}
	}
	if s.pic.Running == nil {
		return ""
	}
	if vm.Desired == "paused" && s.pic.Running(vm) == nil {
		return fmt.Sprintf("cannot receive a paused VM whose host reports no QEMU process: run `cairn vm stop %s`", vm.Name)
	}
	return state.MigrationObstacle(s.pic.Running(vm), s.pic.Hosts[host].Platform)
}

func (s *scene) failedMoves(vm *pb.VM) leader.FailedMoves {
	if s.pic.FailedMoves == nil {
		return leader.FailedMoves{}
	}
	return s.pic.FailedMoves(vm)
}

// liveTarget returns the best other host to which a VM can migrate live. Hosts to which it has
// failed to migrate come last, and take turns.
func (s *scene) liveTarget(vm *pb.VM, j *placement.Job) placement.Decision {
	for avoid := s.failedMoves(vm).Hosts; ; avoid = avoid[1:] {
		d := s.sched.DecideAmong(j, func(i int) bool {
			name := s.pic.Hosts[i].Name
			return name != vm.Host && !slices.Contains(avoid, name) && s.obstacle(vm, i) == ""
		})
		if d.Host >= 0 || len(avoid) == 0 {
			return d
		}
	}
}

// noLiveTarget explains, host by host, why liveTarget has found none.
func (s *scene) noLiveTarget(vm *pb.VM, j *placement.Job) string {
	if s.pic.Running != nil && s.pic.Running(vm).GetTrouble() != "" {
		return fmt.Sprintf("it has a problem on host %s: %s", vm.Host, s.pic.Running(vm).Trouble)
	}
	var why []string
	for _, h := range s.sched.Scores(j) {
		if i, ok := s.fleet.Number(h.Host); ok && h.Host != vm.Host {
			why = append(why, fmt.Sprintf("host %s %s", h.Host, cmp.Or(h.Refused, s.obstacle(vm, i))))
		}
	}
	if more := len(why) - refusalsShown; more > 0 {
		why = append(why[:refusalsShown], fmt.Sprintf("and %d more", more))
	}
	return cmp.Or(strings.Join(why, "; "), "there is no other host")
}

// PlaceLive implements leader.Placer.
func (placer) PlaceLive(p *leader.Picture, name string) (host, reason string, err error) {
	s, err := newScene(p)
	if err != nil {
		return "", "", err
	}
	vm, err := s.vm(name)
	if err != nil {
		return "", "", err
	}
	j := s.asNew(vm)
	d := s.liveTarget(vm, j)
	if d.Host >= 0 {
		return p.Hosts[d.Host].Name, s.sched.Reason(j, d), nil
	}
	if _, err := s.decide(j); err != nil {
		return "", "", err
	}
	return "", "", status.Errorf(status.Unsupported, "VM %s cannot migrate live: %s. To restart it on another host, add --cold", name, s.noLiveTarget(vm, j))
}

// departure is the plan for one VM of a host that is evacuated.
type departure struct {
	to     int    // -1: it stays
	live   bool   // otherwise it is restarted there
	reason string // for the choice of the target
}

// depart chooses a VM's next host, and reserves the capacity there. Only with restart, and not for a paused VM, does it
// choose a host that the VM cannot reach live. If explain is not nil, it receives the reason why
// the VM does not migrate live.
func (s *scene) depart(vm *pb.VM, from int, restart bool, explain *string) departure {
	j := s.asNew(vm)
	d, why := placement.Decision{Host: -1}, ""
	if vm.GetQueue().GetSliced() {
		why = "it is paused until its next time slice"
	} else if d = s.liveTarget(vm, j); d.Host < 0 && explain != nil {
		why = s.noLiveTarget(vm, j)
	}
	if explain != nil {
		*explain = why
	}
	live := d.Host >= 0
	if !live && restart && vm.Desired == "running" {
		d = s.sched.DecideBut(j, from)
	}
	if d.Host >= 0 {
		if reason := s.sched.Reason(j, d); s.fleet.Bind(j, d.Host) == nil {
			return departure{d.Host, live, reason}
		}
	}
	if err := s.fleet.Hold(s.job(vm), from); err != nil {
		panic("driver: a VM that stays cannot be held: " + err.Error())
	}
	return departure{to: -1}
}

// Leave implements leader.Placer.
func (placer) Leave(p *leader.Picture, vms []*pb.VM, limit int) (binds []*pb.BindVM) {
	s, err := newScene(p)
	if err != nil {
		return nil // cannot happen: the policy was validated when it was set
	}
	for _, vm := range vms {
		at, ok := s.fleet.Number(vm.Host)
		if len(binds) == limit || !ok {
			break
		}
		h, why := p.Hosts[at], "is entering maintenance"
		if h.Drained {
			why = "is drained"
		} else if h.ShuttingDown {
			why = "is shutting down"
		}
		d := s.depart(vm, at, h.RestartsVms, nil)
		if d.to < 0 {
			continue
		}
		q := &pb.VMQueue{Step: state.StepMigrating, NextHost: p.Hosts[d.to].Name, Cold: h.RestartsVms && vm.Desired == "running", Reason: fmt.Sprintf("host %s %s: %s", vm.Host, why, d.reason)}
		if !d.live {
			q.Step, q.Sliced = state.StepEvicting, vm.GetQueue().GetSliced()
		}
		binds = append(binds, &pb.BindVM{Vm: vm.Name, Revision: vm.Revision, Host: vm.Host, Desired: vm.Desired, Queue: q})
	}
	return binds
}

// evacuation predicts what Leave does with the VMs of a host.
func (s *scene) evacuation(host string, restart bool) (*pb.PlaceAnswer, error) {
	at, ok := s.fleet.Number(host)
	if !ok {
		return nil, status.Errorf(status.NotFound, "there is no host %q: `cairn host ls` lists them", host)
	}
	ans := &pb.PlaceAnswer{DeparturesSaid: true}
	for _, vm := range s.pic.VMs {
		if vm.Host != host || vm.Desired == "stopped" {
			continue
		}
		w := &pb.Departure{Vm: vm.Name, Failure: s.failedMoves(vm).Reason}
		switch q := vm.GetQueue(); {
		case q.GetStep() == state.StepEvicting && q.Cold:
			w.To, w.Obstacle = q.NextHost, q.Reason
		case q.GetStep() == state.StepMigrating || q.GetStep() == state.StepEvicting && q.NextHost != "":
			w.To = q.NextHost
		default:
			if d := s.depart(vm, at, restart, &w.Obstacle); d.to >= 0 {
				w.To = s.pic.Hosts[d.to].Name
			}
		}
		ans.Departures = append(ans.Departures, w)
	}
	return ans, nil
}
