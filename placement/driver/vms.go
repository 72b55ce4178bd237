// This file chooses a host for a starting VM.

package driver

import (
	"cmp"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/placement"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Limits of one scheduling pass.
const (
	refusalsMax    = 64   // decisions that find no host; the rest of the queue waits for the next pass
	defaultDelayMs = 5000 // for delay scheduling
)

// farBelow is how much lower a VM's locality on the available host must be than on the best host
// for the VM to wait for the best host.
const farBelow = 0.2

// CheckPolicy implements leader.Placer.
func (placer) CheckPolicy(p *pb.Placement) error {
	if _, err := placement.ParsePolicy(p.GetPolicy()); err != nil {
		return err
	}
	_, err := placement.ParseOrder(p.GetOrder())
	return err
}

// PlaceVM implements leader.Placer. It returns status.Unavailable if the VM should wait, because
// others are ahead of it or a better host may soon have capacity.
func (placer) PlaceVM(p *leader.Picture, name string) (host, reason string, err error) {
	s, err := newScene(p)
	if err != nil {
		return "", "", err
	}
	vm, err := s.vm(name)
	if err != nil {
		return "", "", err
	}
	j := s.asNew(vm)
	d, err := s.decide(j)
	if err != nil {
		return "", "", err
	}
	if waits := s.delay(j, d, p.WaitedMs); waits > 0 {
		return "", "", status.Errorf(status.Unavailable, "VM %s waits up to %d ms for a host with more of its data; currently %s", name, waits, s.sched.Reason(j, d))
	}
	return p.Hosts[d.Host].Name, s.sched.Reason(j, d), nil
}

// asNew returns a VM as a new job, after releasing the capacity that it currently uses.
func (s *scene) asNew(vm *pb.VM) *placement.Job {
	if _, on := s.fleet.Where(vm.Name); on {
		if err := s.fleet.Release(vm.Name); err != nil {
			panic("driver: a VM of the scene cannot be taken out: " + err.Error())
		}
	}
	j := s.request(vm)
	s.gains(j)
	return j
}

// request returns what a VM would ask for at its next start, without gains.
func (s *scene) request(vm *pb.VM) *placement.Job {
	fresh := proto.CloneOf(vm)
	fresh.Host, fresh.MachineCpus, fresh.MachineMemoryBytes, fresh.OverheadBytes = "", 0, 0, 0
	if fresh.Desired == "stopped" {
		fresh.Queue = nil // a new start tries every host again
	}
	return s.job(fresh)
}

// decide runs the scheduler. It returns status.Unavailable if only a host that is down would fit,
// and status.NotFound if no host has what the VM needs.
func (s *scene) decide(j *placement.Job) (placement.Decision, error) {
	d := s.sched.Decide(j)
	if d.Host >= 0 {
		return d, nil
	}
	if why := s.hopeless(j); why != "" {
		return d, status.Errorf(status.NotFound, "no host can run VM %s: %s", j.Name, why)
	}
	err := s.sched.None(j)
	for i, h := range s.pic.Hosts {
		if !h.Up && !state.TakesNothing(h.Host) {
			s.fleet.SetUp(i, true)
			back := s.sched.Decide(j).Host == i
			s.fleet.SetUp(i, false)
			if back {
				return d, status.Errorf(status.Unavailable, "%w; host %s would fit but is down", err, h.Name)
			}
		}
	}
	return d, err
}

// delay returns how much longer a VM should wait for a host with more of its data than the chosen
// one (delay scheduling: Zaharia et al. 2010).
func (s *scene) delay(j *placement.Job, d placement.Decision, waitedMs int64) int64 {
	limit := cmp.Or(s.pic.Policy.GetDelayMs(), defaultDelayMs)
	if s.sched.Policy != placement.NearData || d.Gain >= s.reachable(j)-farBelow {
		return 0
	}
	return limit - waitedMs
}

// reachable returns the best gain among the hosts that could ever take the VM: those that are up,
// not drained and large enough.
func (s *scene) reachable(j *placement.Job) (best float64) {
	for i, g := range j.Gains {
		if g > best && s.fleet.Could(j, i) {
			best = g
		}
	}
	return best
}
