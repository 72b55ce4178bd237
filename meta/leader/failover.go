package leader

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/meta/fence"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// VMs of a host that died are started elsewhere, and those of a drained host
// move away, both by the queue's own means: a compare-and-set on the VM.
//
// Why that is safe for disks: the new host attaches the VM's volumes, which waits for the
// old gateway's lease and fences its writes by the epoch. A host that comes back
// hears that the machines it still runs are not its own, and stops them.
//
// Why it is for everything else a guest does: the old one lives by leases that its host's
// guard gets from grantors (meta/fence). So a host with a guard is first declared lost, then
// refused by all grantors, and its VMs go when no lease can run any more, or when the guard
// has said that it has ended them. Any leader goes on from there: that a host is lost is in
// the state, and the grantors keep what they have refused.

const (
	defaultRestart       = 30 * time.Second
	defaultMigrationsMax = 4 // VMs on their way at once
)

// Grantors are those who grant hosts with a guard the life of their guests.
type Grantors interface {
	// It is told of hosts whose processes are silent, for the next leader.
	Silent(hosts map[string]time.Duration) (Heard, error)
	// Refused has hosts' epochs refused by all, and returns those hosts of which no lease
	// of that epoch can run any more.
	Refused(epochs map[string]uint64) map[string]bool
}

// Heard is what grantors know of guards.
type Heard struct {
	// Silent is for how long most voters have heard nothing of a guard whose guests run;
	// hosts that are not in it were heard lately.
	Silent  map[string]time.Duration
	Settled bool              // no guard goes by the witnesses of before alone any more
	Ahead   map[string]uint64 // epochs that guards live in and this state does not know
}

// Failover sends VMs away from hosts that are gone or drained.
func (t *Term) Failover(now time.Duration) error {
	var p failoverPlan
	err := t.guards(&p, now)
	if err == nil {
		err = t.plan(&p, now)
	}
	if err == nil && len(p.lose) > 0 {
		if err = t.lose(p.lose); err == nil {
			err = t.plan(&p, now)
		}
	}
	if err == nil && len(p.refuse)+len(p.again) > 0 {
		maps.Copy(p.again, p.refuse)
		p.over = t.cfg.Grantors.Refused(p.again)
		for host := range p.over {
			t.leases.lose(host)
		}
		err = t.plan(&p, now)
	}
	if err == nil {
		err = errors.Join(t.bindAll(p.binds), stuck(p.refuse))
	}
	return errors.Join(err, p.many)
}

// stuck says which hosts' VMs wait for refusals.
func stuck(refuse map[string]uint64) error {
	if len(refuse) == 0 {
		return nil
	}
	hosts := slices.Sorted(maps.Keys(refuse))
	return status.Errorf(status.Unavailable, "the VMs of %s wait: most metadata nodes and most witnesses must have refused a lost host for a lease first", strings.Join(hosts, ", "))
}

// failoverPlan is what is known of hosts that are gone, and what is to be done.
type failoverPlan struct {
	quiet map[string]time.Duration // for how long nothing was heard of a host's guard
	over  map[string]bool          // hosts that are lost, and of which no lease can run

	lose   []*pb.LoseHost
	refuse map[string]uint64 // lost epochs, by host
	again  map[string]uint64 // the same, refused in an earlier term: their volumes need not wait for leases of then
	binds  []*pb.BindVM
	many   error // so many are gone that nothing is done
}

// guards asks for the silence of guards.
func (t *Term) guards(p *failoverPlan, now time.Duration) error {
	if t.cfg.Grantors == nil {
		return nil
	}
	silent := map[string]time.Duration{}
	err := t.cfg.State.Read(func(kv state.KV) {
		for _, h := range state.Hosts(kv) {
			if d := t.silentFor(h.Name, now); d > upFor {
				silent[h.Name] = d
			}
		}
	})
	if err != nil {
		return err
	}
	heard, err := t.cfg.Grantors.Silent(silent)
	if err != nil {
		return err
	}
	for host, epoch := range heard.Ahead {
		if _, err := t.do(Name, &pb.Command{Op: &pb.Command_BeginEpoch{BeginEpoch: &pb.BeginEpoch{Host: host, Epoch: epoch}}}); err != nil {
			return err
		}
	}
	changed, err := t.nameWitnesses(heard, now)
	if err == nil && changed { // whom they may have granted something
		heard, err = t.cfg.Grantors.Silent(silent)
	}
	p.quiet = heard.Silent
	t.mu.Lock()
	t.quiet = p.quiet
	t.mu.Unlock()
	return err
}

func (t *Term) plan(p *failoverPlan, now time.Duration) error {
	return t.cfg.State.Read(func(kv state.KV) {
		if t.lost(kv, p, now); len(p.binds)+len(p.lose)+len(p.refuse) == 0 {
			p.binds = t.drained(kv, now)
		}
	})
}

// lose declares hosts lost. One that was lost or has begun another epoch meanwhile is
// looked at again.
func (t *Term) lose(hosts []*pb.LoseHost) error {
	for _, l := range hosts {
		res, err := t.do(Name, &pb.Command{Op: &pb.Command_LoseHost{LoseHost: l}})
		if err != nil {
			return err
		}
		if k := status.Kind(res.Status); k != status.OK && k != status.Conflict && k != status.NotFound {
			return status.New(k, res.Detail)
		}
	}
	return nil
}

// gone says why a host counts as gone; "": it does not. grace is as set; 0: by default.
func (t *Term) gone(h *pb.Host, p *failoverPlan, grace, now time.Duration) string {
	if d := p.quiet[h.Name]; state.Guarded(h) && d >= max(fence.Over, grace) {
		return fmt.Sprintf("nothing was heard of the guard of host %s for %.1f s", h.Name, d.Seconds())
	}
	if d := t.silentFor(h.Name, now); d >= cmp.Or(grace, defaultRestart) {
		return fmt.Sprintf("host %s has not been heard of for %d s", h.Name, int(d.Seconds()))
	}
	return ""
}

// lost puts the VMs of hosts that are gone into the queue, or says what is to be done
// before. When more than half of all hosts are silent and have VMs, it is rather the
// network, or a whole site that starts: nothing is done, and that is the error.
func (t *Term) lost(kv state.KV, p *failoverPlan, now time.Duration) {
	p.lose, p.refuse, p.again, p.binds, p.many = nil, map[string]uint64{}, map[string]uint64{}, nil, nil
	grace := time.Duration(state.PlacementOf(kv).RestartMs) * time.Millisecond
	if grace < 0 {
		return
	}
	hosts, gone := state.Hosts(kv), 0
	for _, h := range hosts {
		why := t.gone(h, p, grace, now)
		down := state.Guarded(h) && h.Lost == h.Epoch // and has not begun anew
		if why == "" && !down || h.KeepsVms {         // they start there again
			continue
		}
		lives := false // in an epoch that is not lost
		n := len(p.binds)
		for _, vm := range state.VMsOn(kv, h.Name) {
			b := leaves(vm, h.Name, cmp.Or(why, "host "+h.Name+" is lost"))
			switch {
			case b == nil:
			case !state.Guarded(h):
				p.binds = append(p.binds, b)
			case epochOn(vm, h.Name) > h.Lost:
				lives = true
			case down && !p.over[h.Name]:
				p.refuse[h.Name] = h.Lost
			default:
				p.binds = append(p.binds, b)
			}
		}
		if down && p.refuse[h.Name] == 0 && !t.leases.isLost(h.Name) {
			p.again[h.Name] = h.Lost
		}
		if lives && !down {
			p.lose = append(p.lose, &pb.LoseHost{Host: h.Name, Epoch: h.Epoch, Why: why})
		}
		if lives || p.refuse[h.Name] > 0 || len(p.binds) > n {
			gone++
		}
	}
	if 2*gone > len(hosts) {
		p.lose, p.refuse, p.binds = nil, nil, nil
		p.many = status.Errorf(status.Unavailable, "%d of %d hosts are silent: their VMs are not started elsewhere, because so many do not fail at once", gone, len(hosts))
	}
}

// epochOn is the epoch of a host in which a VM may have a machine there.
func epochOn(vm *pb.VM, host string) uint64 {
	if vm.Host == host {
		return vm.HostEpoch
	}
	return vm.NextEpoch
}

// leaves is what becomes of a VM when a host is gone; nil: nothing.
func leaves(vm *pb.VM, host, why string) *pb.BindVM {
	b := &pb.BindVM{Vm: vm.Name, Revision: vm.Revision, Desired: "running"}
	switch {
	case vm.Desired != "running":
		return nil
	case vm.Host == host:
		b.Queue = &pb.VMQueue{Step: state.StepQueued, Reason: why}
	case vm.GetQueue().GetStep() == state.StepSwitched: // and who was to say how it goes on is gone
		b.Host, b.Queue = vm.Host, &pb.VMQueue{Step: state.StepLanded, NextHost: host, Reason: why + "; it comes from there"}
	default:
		return nil
	}
	return b
}

// drained moves the VMs of hosts that are drained or go into maintenance, a few at a
// time.
func (t *Term) drained(kv state.KV, now time.Duration) []*pb.BindVM {
	var leave []*pb.VM
	for _, h := range state.Hosts(kv) {
		if !state.TakesNothing(h) || h.KeepsVms && !h.Drained || t.silentFor(h.Name, now) > upFor {
			continue
		}
		for _, vm := range state.VMsOn(kv, h.Name) {
			if vm.Host == h.Name && vm.Desired == "running" && vm.GetQueue().GetStep() == "" {
				leave = append(leave, vm)
			}
		}
	}
	if room := t.migrationsLeft(kv); len(leave) > 0 && room > 0 {
		return t.cfg.Placer.Leave(t.picture(kv, now, nil), leave, room)
	}
	return nil
}

// migrationsLeft is how many more VMs may be sent on their way.
func (t *Term) migrationsLeft(kv state.KV) int {
	left := cmp.Or(int(state.PlacementOf(kv).MovesAtOnce), defaultMigrationsMax)
	for _, vm := range state.VMsUnderway(kv) {
		if s := vm.GetQueue().GetStep(); s == state.StepEvicting || s == state.StepStarting || state.InMotion(vm) {
			left--
		}
	}
	return left
}
