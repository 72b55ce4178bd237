// This file has the steps that upgrade or roll back one machine.

package clusterops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// quietWait is how long a wait lasts before its reason is reported.
const quietWait = 3 * time.Second

// stopSpacing is how long the metadata leader remembers that a host
// has stopped. Another host that stops within that time assumes that the whole cluster shuts down,
// and waits 2 s for its peers while its volumes are already closed.
const stopSpacing = 5 * time.Second

// change brings a machine to the wanted version and verifies it.
func (u *upgrader) change(ctx context.Context, m health.Machine) error {
	var err error
	if u.unchanged(m) != "" { // otherwise an interrupted run has only the verification left
		resumed := u.begun == m.Name
		if err := u.prepare(ctx, m); err != nil {
			if !resumed && u.begun == m.Name {
				err = errors.Join(err, u.release(ctx, m))
			}
			return fmt.Errorf("stopped before changing %s: %w", m, err)
		}
		u.Say("%s: running the command", m)
		err = u.execute(ctx, u.Exec, m)
	}
	if err == nil {
		err = u.verify(ctx, m, u.unchanged)
	}
	switch {
	case err == nil:
		u.Say("%s: done", m)
		return u.release(ctx, m)
	case ctx.Err() != nil:
		return fmt.Errorf("interrupted while changing %s: run the command again to continue", m)
	}
	return fmt.Errorf("stopped at %s: %w; %s", m, err, u.undo(ctx, m))
}

// prepare returns when the cluster can do without a machine.
func (u *upgrader) prepare(ctx context.Context, m health.Machine) error {
	// A rollback or a repeated run may be what repairs the machine, so it need not work now.
	mustWork := !u.Rollback && u.begun != m.Name
	ready := func(applied uint64) string {
		if why := cmp.Or(u.cluster.Behind(u.machine(m.Name), applied), u.cluster.Divergence(), u.cluster.IndexMove(false)); why != "" && mustWork {
			return why
		}
		return u.othersBehind(m, applied)
	}
	if err := u.await(ctx, ready); err != nil {
		return err
	}
	if err := u.checkMaintenance(u.machine(u.begun)); err != nil {
		return err
	}
	if err := u.createScratch(ctx, m); err != nil {
		return err
	}
	if mustWork { // so that a failure afterwards is due to the change
		if err := u.checkIO(ctx, m); err != nil {
			return err
		}
	}
	if err := u.moveLeader(ctx, m); err != nil {
		return err
	}
	if err := u.maintain(ctx, m, 2*u.Timeout+stopSpacing); err != nil {
		return err
	}
	if len(m.Hosts) > 0 && len(m.Hosts) < len(u.cluster.Hosts) {
		if err := linux.Sleep(ctx, max(0, stopSpacing-time.Since(u.stopped))); err != nil {
			return err
		}
	}
	if err := u.await(ctx, ready); err != nil {
		return err
	}
	return cmp.Or(u.checkMaintenance(m), u.checkSpare(ctx, m))
}

// othersBehind says why the cluster cannot rely on all machines but m, or returns "".
func (u *upgrader) othersBehind(m health.Machine, applied uint64) string {
	for _, other := range u.cluster.Machines() {
		if why := u.cluster.Behind(other, applied); why != "" && other.Name != m.Name {
			return why
		}
	}
	return ""
}

// await reads the status until obstacle returns "". applied is the last command at the first reading.
func (u *upgrader) await(ctx context.Context, obstacle func(applied uint64) string) error {
	start, applied, told := time.Now(), uint64(0), ""
	for {
		var why string
		if err := u.look(ctx); err != nil {
			why = status.Plain(err)
		} else {
			applied = cmp.Or(applied, u.cluster.Applied())
			why = obstacle(applied)
		}
		waited := time.Since(start)
		switch {
		case why == "" || ctx.Err() != nil:
			return ctx.Err()
		case waited > u.Timeout:
			return status.Errorf(status.Timeout, "after %v, %s (see `cairn status`)", u.Timeout, why)
		case waited > quietWait && why != told:
			u.Say("waiting: %s", why)
			told = why
		}
		_ = linux.Sleep(ctx, min(volumeops.RetryDelay+waited/10, quietWait)) // the next round notices the end of ctx
	}
}

// moveLeader has another machine lead. Otherwise the host would restart during an election, and
// writes would wait for it.
func (u *upgrader) moveLeader(ctx context.Context, m health.Machine) error {
	able := slices.IndexFunc(u.cluster.Meta, func(n health.MetaNode) bool { return n.Version != "" })
	if !u.machine(m.Name).Leads() || able < 0 {
		return nil
	}
	successor := ""
	for _, other := range u.cluster.Machines() {
		for _, n := range other.Meta {
			if other.Name != m.Name && n.Role == "voter" && (successor == "" || len(other.Hosts) > 0) { // a tiebreaker would not stay leader
				successor = n.Name
			}
		}
	}
	if successor == "" {
		return nil
	}
	u.Say("%s: handing the metadata leadership to %s", m, successor)
	return u.Meta.Elect(ctx, u.cluster.Meta[able].Addr, successor)
}

// maintain puts a machine's hosts into maintenance for a time, or ends it if that is 0. Their VMs
// stay, because they outlive a restart of the daemons.
func (u *upgrader) maintain(ctx context.Context, m health.Machine, period time.Duration) error {
	if len(m.Hosts) == len(u.cluster.Hosts) { // no other host could take over
		return nil
	}
	ctx, cancel := admin.Uninterruptible(ctx)
	defer cancel()
	for _, h := range m.Hosts {
		cmd := &pb.Command{Op: &pb.Command_MaintainHost{MaintainHost: &pb.MaintainHost{Host: h.Name, Seconds: units.Seconds(period), KeepVms: period > 0}}}
		if h.Drained {
			continue
		}
		if err := u.Do(ctx, cmd); err != nil {
			return err
		}
	}
	return nil
}

func (u *upgrader) execute(ctx context.Context, command func(context.Context, string) error, m health.Machine) error {
	ctx, cancel := context.WithTimeout(ctx, u.Timeout)
	defer cancel()
	err := command(ctx, m.Name)
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return status.Errorf(status.Timeout, "%w: it took longer than --timeout %v, and what it started on other machines may still run", err, u.Timeout)
	}
	return err
}

// verify waits until wrong has no objection to a machine and it has caught up, and then tests I/O.
func (u *upgrader) verify(ctx context.Context, m health.Machine, wrong func(health.Machine) string) error {
	err := u.await(ctx, func(applied uint64) string {
		now := u.machine(m.Name)
		if len(now.Daemons()) < len(m.Daemons()) {
			return "a daemon has left the address " + m.Name
		}
		return cmp.Or(wrong(now), u.cluster.Behind(now, applied))
	})
	if err != nil {
		return err
	}
	u.stopped = time.Now() // the command may have returned before the restart
	if err := u.maintain(ctx, m, 0); err != nil {
		return err
	}
	return u.checkIO(ctx, m)
}

// undo reverses a failed change if it can, and says what state the machine is in.
func (u *upgrader) undo(ctx context.Context, m health.Machine) string {
	const repair = "repair the machine, then run the command again"
	if u.Undo == nil {
		return repair
	}
	if u.look(ctx) == nil && u.awaitHeartbeats(ctx) == nil { // without a quorum, a restart makes nothing worse
		if why := u.othersBehind(m, 0); why != "" {
			return fmt.Sprintf("--undo was not run, because the cluster may need this machine while %s: repair both, then run the command again", why)
		}
	}
	u.Say("%s: failed, running --undo", m)
	err := u.execute(ctx, u.Undo, m)
	if err == nil {
		err = u.verify(ctx, m, func(now health.Machine) string {
			if u.unchanged(now) == "" {
				return "it still runs the version that --exec installed"
			}
			return ""
		})
	}
	if err == nil {
		err = u.release(ctx, m)
	}
	if err != nil {
		return fmt.Sprintf("--undo failed too: %s; %s", status.Plain(err), repair)
	}
	const restored = "--undo has restored the machine: remove the cause and run the command again"
	if u.Rollback {
		return restored
	}
	return restored + ", or take the other machines back with `cairn upgrade rollback`"
}

// release ends the work on a machine.
func (u *upgrader) release(ctx context.Context, m health.Machine) error {
	if err := u.maintain(ctx, m, 0); err != nil {
		return err
	}
	return u.removeScratch(ctx)
}
