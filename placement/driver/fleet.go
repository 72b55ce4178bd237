// This file converts the leader's snapshot of the cluster into a placement.Fleet.

package driver

import (
	"hash/fnv"
	"slices"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/placement"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// scene is a leader.Picture converted to a fleet, with each VM bound to its current host.
type scene struct {
	pic   *leader.Picture
	fleet *placement.Fleet
	sched *placement.Scheduler
	order placement.Order
	vms   map[string]*pb.VM
}

// sampled is how many random hosts a decision considers. In small clusters it considers all.
const sampled = placement.SampleHosts

func newScene(p *leader.Picture) (*scene, error) {
	policy, err := placement.ParsePolicy(p.Policy.GetPolicy())
	if err != nil {
		return nil, err
	}
	s := &scene{pic: p, fleet: placement.NewFleet(), vms: map[string]*pb.VM{}}
	if s.order, err = placement.ParseOrder(p.Policy.GetOrder()); err != nil {
		return nil, err
	}
	for _, h := range p.Hosts {
		if _, err := s.fleet.Add(machine(h)); err != nil {
			return nil, err
		}
	}
	h := fnv.New64a()
	for _, vm := range p.VMs {
		s.vms[vm.Name] = vm
		_, _ = h.Write([]byte(vm.Name)) // a hash.Hash never returns an error
		if i, ok := s.fleet.Number(vm.Host); ok && vm.Desired != "stopped" {
			if err := s.fleet.Hold(s.job(vm), i); err != nil {
				return nil, err
			}
		}
		if i, ok := s.fleet.Number(destination(vm)); ok {
			s.fleet.Expect(placement.Amounts(state.Takes(vm)), i)
		}
	}
	s.sched = placement.NewScheduler(s.fleet, policy, sampled, h.Sum64()^uint64(len(p.VMs)))
	return s, nil
}

// destination returns the host that a VM is moving to, or "" if it is not moving.
func destination(vm *pb.VM) string {
	if vm.GetQueue().GetStep() == state.StepEvicting {
		return vm.Queue.NextHost
	}
	return state.SecondHost(vm)
}

func machine(h leader.HostView) placement.Machine {
	m := placement.Machine{Name: h.Name, Up: h.Up, Drained: state.TakesNothing(h.Host), Labels: map[string]string{"host": h.Name},
		Networks: h.GetPromise().GetNetworks(), Bridges: h.GetPromise().GetBridges(), Capacity: placement.Amounts(state.Capacity(h.Host)), Overcommit: placement.Percents(state.Percents(h.Host))}
	for k := range h.Wraps {
		if !slices.Contains(h.WrongKeys, k) {
			m.Keys = append(m.Keys, k)
		}
	}
	for k, v := range h.Labels {
		if k != "host" {
			m.Labels[k] = v
		}
	}
	return m
}

// job converts a VM, using its current usage if it is on a host and its request otherwise. Gains
// are omitted because they require a walk over its chunks.
func (s *scene) job(vm *pb.VM) *placement.Job {
	n := vm.GetNeeds()
	j := &placement.Job{Name: vm.Name, Need: placement.Amounts(state.Need(vm)), Labels: n.GetLabels(), Networks: n.GetNetworks(),
		Group: n.GetGroup(), Near: n.GetNear(), Apart: n.GetApart(), Domain: n.GetDomain(), Tenant: n.GetTenant(),
		Class: int(n.GetPriority()), Batch: n.GetBatch(), Stays: vm.GetQueue().GetStayed(), DurationMs: n.GetDurationMs(), Unfit: s.unfit(vm)}
	for _, b := range state.Bridges(vm) {
		if j.Bridges == nil {
			j.Bridges = map[string]string{}
		}
		j.Bridges[b] = state.WithoutBridge(b)
	}
	if s.pic.Keys != nil {
		j.Keys = s.pic.Keys(vm)
	}
	if vm.Host != "" && vm.Desired != "stopped" {
		j.Need = placement.Amounts(state.Takes(vm))
		if vm.GetQueue().GetSliced() {
			j.Sliced = state.Need(vm)[0]
		}
	} else if s.pic.Overhead != nil { // what the bind will record
		j.Need[1] += s.pic.Overhead(vm) - vm.OverheadBytes
	}
	return j
}

// gains fills in the fraction of a VM's traffic that each host would serve locally.
func (s *scene) gains(j *placement.Job) { j.Gains = placement.Gain(s.chunks(s.vms[j.Name])) }

// chunks converts a VM's chunks, omitting replicas on hosts that are not in the picture.
func (s *scene) chunks(vm *pb.VM) []placement.ChunkHeat {
	views := s.pic.Chunks(vm)
	out := make([]placement.ChunkHeat, 0, len(views))
	for _, v := range views {
		c := placement.ChunkHeat{Read: v.Read, Write: v.Write, Bytes: v.Bytes, Shared: v.Shared}
		for _, name := range v.Hosts {
			if i, ok := s.fleet.Number(name); ok {
				c.Hosts = append(c.Hosts, i)
			}
		}
		out = append(out, c)
	}
	return out
}

func (s *scene) vm(name string) (*pb.VM, error) {
	if vm := s.vms[name]; vm != nil {
		return vm, nil
	}
	return nil, status.Errorf(status.NotFound, "there is no VM %q", name)
}
