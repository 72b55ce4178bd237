// This file adds to the cluster's faults what involves the volume and its clients.

package storm

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/proto/status"
)

// Break leaves the faults that need no client to the cluster.
func (r *rig) Break(ctx context.Context, a fault.Action, name string) (undo func() error, err error) {
	switch a.Do {
	case fault.Steal, fault.Move:
		return nil, r.reattach(ctx, a.Do, name)
	case fault.Idle:
		return r.round.clients.idle(ctx)
	case fault.Unplug:
		if name == fault.All {
			return nil, r.fatal(r.blackout(ctx))
		}
		return nil, r.unplug(ctx, name)
	case fault.Lose:
		down, up := r.workloadOn(name).outage()
		on, err := r.Cluster.Break(ctx, a, name)
		down()
		return func() error { defer up(); return on() }, err
	case fault.Readdress:
		return nil, r.rebooting(name, func() error { _, err := r.Cluster.Break(ctx, a, name); return err })
	case fault.SystemRollback:
		reboot, err := r.Cluster.Break(ctx, a, name)
		if reboot == nil {
			return nil, err
		}
		return func() error { return r.rebooting(name, reboot) }, err
	case fault.Flip, fault.Forget, fault.Misplace, fault.Corrupt:
		r.repair.note(name)
	}
	return r.Cluster.Break(ctx, a, name)
}

// rebooting calls reboot, and then restarts the user's program if it lives on that host.
func (r *rig) rebooting(host string, reboot func() error) error {
	down, up := r.workloadOn(host).outage()
	defer up()
	defer down()
	return reboot()
}

// workloadOn returns the user's program if it lives on a host, and otherwise nil.
func (r *rig) workloadOn(host string) *workload {
	if r.place().host != host {
		return nil
	}
	return r.round.own
}

// reattach moves the volume to another host, by handover or by takeover.
func (r *rig) reattach(ctx context.Context, do fault.Verb, name string) error {
	if !r.where.one.TryLock() { // two retrying attaches would take the volume from each other indefinitely
		return status.Errorf(status.Unavailable, "the volume is already being moved")
	}
	defer r.where.one.Unlock()
	if at, err := r.Gateway(); err != nil || at == name {
		return cmp.Or(err, status.Errorf(status.Unavailable, "it already serves the volume"))
	}
	how := "--takeover"
	if do == fault.Move {
		how = "--hand-over"
	}
	err := r.give(ctx, name, how, "--force")
	own := r.workloadOn(name)
	down, up := own.outage() // it loses its volume in the same way, and starts again on the new host
	if own != nil {
		_, _ = r.CairnWithin(ctx, moveWait, "volume", "attach", own.volume, "--host", name, how, "--force") // own.attach insists
	}
	down()
	if up(); err != nil {
		return status.Errorf(status.Unavailable, "the volume was not moved: %s", short(err)) // the target may be down
	}
	return nil
}

// repairs is the set of hosts with injected disk corruption, whose data can no longer be trusted.
type repairs struct {
	mu    sync.Mutex
	hosts map[string]bool // guarded by mu
}

func (s *repairs) note(host string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hosts == nil {
		s.hosts = map[string]bool{}
	}
	s.hosts[host] = true
}

// take returns the hosts and clears the set.
func (s *repairs) take() (out []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for host := range s.hosts {
		out = append(out, host)
	}
	s.hosts = nil
	slices.Sort(out)
	return out
}
