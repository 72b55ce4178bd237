// This file moves or shuts down the guests when the host's machine shuts down.

package host

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/peers"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/systemd"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// The stages, during which the host serves as usual:
//
//	1. evacuate  Heartbeats ask the leader to treat the host as if it were in maintenance.
//	2. halt      The remaining guests are shut down. Their VMs stay assigned to this host, so they fail
//	             over when it is gone, or start here when it is back.
//	3. wait      The guests of other hosts that are shutting down finish too (package peers).
//
// Only the first needs a quorum, and none leaves anything in the metadata that has to be undone.

const (
	evacuationIdle = 10 * time.Second // without a migration for this long, the remaining VMs cannot move
	shutdownAsk    = 2 * time.Second  // for a query
	haltEvery      = 100 * time.Millisecond
	rosterEvery    = 15 * time.Second
)

// machineShutdown is the progress of a shutdown of the machine.
type machineShutdown struct {
	begun      atomic.Bool
	evacuating atomic.Bool
	halting    context.Context // ends when the second stage begins
	beginHalt  context.CancelFunc
	roster     atomic.Value // []*pb.HostState: the last known hosts
}

// keepRoster remembers the cluster's hosts, for a shutdown without a quorum.
func (h *Host) keepRoster(ctx context.Context) {
	for systemd.Available() && ctx.Err() == nil {
		h.roster(ctx)
		linux.Sleep(ctx, rosterEvery)
	}
}

func (h *Host) roster(ctx context.Context) []*pb.HostState {
	ctx, cancel := context.WithTimeout(ctx, shutdownAsk)
	defer cancel()
	if hosts, err := h.meta.Hosts(ctx); err == nil {
		h.shutdown.roster.Store(hosts)
	}
	hosts, _ := h.shutdown.roster.Load().([]*pb.HostState)
	return hosts
}

// ShutdownLimit bounds BeforeShutdown.
func (h *Host) ShutdownLimit() time.Duration { return h.cfg.ShutdownLimit() }

// BeforeShutdown is called before Close when the machine shuts down. It returns when no guest needs
// this host any more, or when ctx ends.
func (h *Host) BeforeShutdown(ctx context.Context, progress func(string)) {
	h.shutdown.begun.Store(true)
	select {
	case <-h.adopted:
	case <-time.After(closeWait): // it knows all machines, and only waits for their volumes
	}
	h.vms.RefuseStarts()
	h.gw.RenewNow()
	others := peers.NewWatch(h.meta, h.roster(ctx), h.cfg.Name)
	moved := h.evacuate(ctx, others, progress)
	h.shutdown.beginHalt()
	clean, forced := h.haltGuests(ctx, progress)
	h.noteShutdown(ctx, moved, clean, forced)
	others.Await(ctx, func(hosts []string) {
		progress("waiting for the guests of " + strings.Join(hosts, ", ") + " to stop")
	})
}

// guests returns the machines that are not the target of a migration.
func (h *Host) guests() []machine.Status {
	return slices.DeleteFunc(h.vms.List(), func(m machine.Status) bool { return m.State == "arriving" })
}

// evacuate has the VMs migrate for as long as that is possible, and returns how many have left.
func (h *Host) evacuate(ctx context.Context, others *peers.Watch, progress func(string)) int {
	ctx, cancel := context.WithTimeout(ctx, h.cfg.MigrateWait)
	defer cancel()
	defer h.gw.RenewNow()
	defer h.shutdown.evacuating.Store(false)
	before := len(h.guests())
	left, active := before, time.Now()
	for left > 0 && ctx.Err() == nil && time.Since(active) < evacuationIdle && others.Survey(ctx).CanMigrate() {
		if !h.shutdown.evacuating.Swap(true) {
			progress("migrating " + units.Count(before, "VM") + " to other hosts")
			h.gw.RenewNow()
		}
		linux.Sleep(ctx, peers.Every)
		moving := slices.ContainsFunc(h.clusterVMs(ctx), state.InMotion) // those of other hosts may hold ours back
		if n := len(h.guests()); moving || n != left {
			left, active = n, time.Now()
		}
	}
	return max(before-left, 0)
}

// clusterVMs returns all VMs, or none if there is no quorum.
func (h *Host) clusterVMs(ctx context.Context) []*pb.VM {
	ctx, cancel := context.WithTimeout(ctx, shutdownAsk)
	defer cancel()
	rep, _ := h.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vms{Vms: true}})
	return rep.GetVms()
}

// haltGuests shuts all guests down at once. It returns how many did so in time, and the others' names.
func (h *Host) haltGuests(ctx context.Context, progress func(string)) (clean int, forced []string) {
	if len(h.vms.List()) > 0 {
		progress("shutting down " + units.Count(len(h.guests()), "guest"))
	}
	ctx, cancel := context.WithTimeout(ctx, h.cfg.GuestWait)
	defer cancel()
	var all sync.WaitGroup
	var mu sync.Mutex // guards the results
	for begun, last := map[string]bool{}, false; !last; linux.Sleep(ctx, haltEvery) {
		last = ctx.Err() != nil || h.vms.Idle()
		for _, m := range h.vms.List() {
			if begun[m.Name] {
				continue
			}
			begun[m.Name] = true
			all.Go(func() {
				if !h.awaitSettled(ctx, m.Name) {
					return
				}
				late, err := h.vms.Halt(ctx, m.Name)
				if err != nil {
					h.log.Error("cannot shut down a guest properly", "vm", m.Name, "err", err)
				}
				mu.Lock()
				defer mu.Unlock()
				if late {
					forced = append(forced, m.Name)
				} else {
					clean++
				}
			})
		}
	}
	all.Wait()
	slices.Sort(forced)
	return clean, forced
}

// awaitSettled waits until a machine has no part in a migration, or ctx ends, and reports whether it is
// still here. A guest that is told to shut down earlier could do so on its new host, and stay off.
func (h *Host) awaitSettled(ctx context.Context, name string) bool {
	for ; ; linux.Sleep(ctx, haltEvery) {
		busy := h.keeper.Busy(name)
		m, err := h.vms.Show(ctx, name)
		switch {
		case err != nil:
			return false
		case ctx.Err() != nil:
			return true
		case m.State == "arriving":
			h.turnAway(ctx, name)
		case !busy && m.State != "finish-migrate" && m.State != "postmigrate":
			return true
		}
	}
}

// turnAway ends an incoming migration that has not switched over, so that the guest stays where it is.
func (h *Host) turnAway(ctx context.Context, name string) {
	vm, err := (&control{h: h}).vm(ctx, name)
	if err != nil || vm.GetQueue().GetStep() != state.StepMigrating {
		return // the VM is about to land, or the keeper removes its target
	}
	if err := h.vms.Abandon(ctx, name); err != nil && !errors.Is(err, status.NotFound) {
		h.log.Warn("cannot stop the target of a migration", "vm", name, "err", err)
	}
}

// noteShutdown writes what became of the guests to the log, and to the event log if there is a quorum.
func (h *Host) noteShutdown(ctx context.Context, moved, clean int, forced []string) {
	if moved+clean+len(forced) == 0 {
		return
	}
	what := fmt.Sprintf("the machine of host %s is shutting down: %s migrated, %d shut down", h.cfg.Name, units.Count(moved, "VM"), clean)
	if len(forced) > 0 {
		what += fmt.Sprintf(", %d forced off after %v (%s)", len(forced), h.cfg.GuestWait, units.Some(forced))
	}
	h.log.Info(what)
	ctx, cancel := context.WithTimeout(ctx, shutdownAsk)
	defer cancel()
	if _, err := h.meta.Do(ctx, &pb.Command{Op: &pb.Command_Note{Note: &pb.Note{What: what}}}); err != nil {
		h.log.Warn("cannot write to the event log", "err", err)
	}
}

// haltingMigrator sends no VM once the guests are being shut down.
type haltingMigrator struct{ migrator }

// Send implements keeper.Migrator.
func (m haltingMigrator) Send(ctx context.Context, vm *pb.VM, host string) error {
	halting := m.h.shutdown.halting
	if halting.Err() == nil {
		send, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(halting, cancel)()
		if err := m.migrator.Send(send, vm, host); err == nil || halting.Err() == nil {
			return err
		}
		// The keeper would do this only once it has committed the failure, which takes a quorum.
		back, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeWait)
		defer cancel()
		if err := m.h.vms.StopSending(back, vm.Name); err != nil && !errors.Is(err, status.NotFound) {
			m.h.log.Warn("cannot cancel a migration", "vm", vm.Name, "err", err)
		}
	}
	return status.Errorf(status.Shutdown, "the machine of host %s is shutting down", m.h.cfg.Name)
}
