// This file runs the fencing agent (`cairn guard`), and ties the start of VMs to the agent's epoch.

package host

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/audit"
	"github.com/cairnstore/cairn/netplane/gate"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/guard"
	"github.com/cairnstore/cairn/vmhook/platform"
)

// guardPriority is the real-time priority of the fencing agent's threads.
const guardPriority = 10

// Guard runs the host's fencing agent, a separate process that prevents a VM from running on two
// hosts. It returns when ctx ends.
func Guard(ctx context.Context, cfg *config.Host, log *slog.Logger, ready func()) (err error) {
	if cfg.Guard == "" {
		log.Warn("no fencing agent is configured: set `guard` to an address of this machine in the host's configuration", "host", cfg.Name)
		return nil
	}
	ready()
	for !cfg.Known() { // the host daemon creates the key that both processes use
		if linux.Sleep(ctx, epochPoll) != nil {
			return nil
		}
	}
	keys, err := cfg.Keys()
	if err != nil {
		return err
	}
	asked, err := cfg.OpenAudit(filepath.Join(cfg.Dir, audit.GuardFile), keys, log)
	if err != nil { // not fatal: leases must not depend on a disk
		log.Error("cannot open the audit log of the fencing agent", "err", err)
	}
	defer func() { err = errors.Join(err, asked.Close()) }()
	keys.OnRefused(asked.Refused)
	link.PreferSource(cfg.Guard)
	l, err := link.ListenPatiently(link.Config{Addr: cfg.Guard})
	if err != nil {
		return err
	}
	gc := guard.Config{Host: cfg.Name, Cluster: cfg.Cluster, Dir: cfg.Dir, Machines: filepath.Join(cfg.Dir, "vm"), Meta: cfg.MetaAddrs(), Keys: keys, Listener: l, Audit: asked, Log: log}
	if len(cfg.Bridges) > 0 {
		gc.OpenGate = func() (guard.Gate, error) { return gate.Open(cfg.Dir) }
	}
	g, err := guard.New(gc)
	if err != nil {
		return errors.Join(err, l.Close())
	}
	if err := errors.Join(lockMemory(), raisePriority()); err != nil {
		log.Info("the fencing agent may react late under memory or CPU pressure", "err", err)
	}
	return g.Run(ctx)
}

// openGuard maps the memory page that this process shares with the fencing agent, if one is
// configured.
func (h *Host) openGuard() (err error) {
	if h.cfg.Guard == "" {
		return nil
	}
	if h.guard, err = guard.OpenPage(h.cfg.Cluster, h.cfg.Dir); err != nil {
		return err
	}
	h.cleanups = append(h.cleanups, h.guard.Close)
	return nil
}

// epoch returns the fencing epoch in which guests may run here, or 0 if there is none or no fencing
// agent.
func (h *Host) epoch() uint64 {
	if h.guard == nil {
		return 0
	}
	return h.guard.Epoch()
}

// vmsTrouble describes how the fencing agent currently restricts this host's VMs, or returns "".
func (h *Host) vmsTrouble(now time.Duration) string {
	if h.guard == nil || now-h.began < epochWait {
		return ""
	}
	if h.guard.Until() <= now {
		return "are frozen, and none can start: the fencing agent has no lease, because cairn-guard is not running " +
			"there or cannot reach a quorum"
	}
	if why := h.noGate.Load(); why != nil {
		return fmt.Sprintf("cannot use bridged NICs: %v", *why)
	}
	if h.network.Gate == nil {
		return ""
	}
	if end, err := h.network.Gate.End(); err != nil {
		return fmt.Sprintf("may be disconnected from their bridges: %v", err)
	} else if end <= now {
		return "are disconnected from their bridges: the fencing agent cannot open their NIC filter; see its log"
	}
	return ""
}

// startVM starts a VM only in the epoch in which it was assigned to this host. In a later epoch it
// may already belong to another host.
func (h *Host) startVM(ctx context.Context, vm *pb.VM) error {
	if err := h.checkKVM(ctx, vm); err != nil {
		return err
	}
	if err := h.prepareVMDir(vm); err != nil {
		return platform.Fault(err)
	}
	if h.guard == nil {
		return h.vms.Start(ctx, vm)
	}
	if vm.HostEpoch != h.epoch() {
		return status.Errorf(status.Unavailable, "VM %s was not started: the fencing agent of host %s is not ready, or the host was fenced after the VM was assigned to it; retry", vm.Name, h.cfg.Name)
	}
	err := h.vms.Start(ctx, vm)
	if err == nil && vm.HostEpoch > 0 && vm.HostEpoch != h.epoch() {
		err = errors.Join(status.Errorf(status.Unavailable, "host %s was fenced while VM %s was starting: retry", h.cfg.Name, vm.Name), h.vms.End(ctx, vm.Name, "its host was lost"))
	}
	return err
}

const (
	epochWait = 10 * time.Second // how long a host that has just started waits for its fencing agent
	epochPoll = 20 * time.Millisecond
)

// startNow is startVM for a waiting caller. A VM that was assigned to this host in an earlier epoch
// is assigned again.
func (h *Host) startNow(ctx context.Context, vm *pb.VM) error {
	wait, cancel := context.WithTimeout(ctx, epochWait)
	defer cancel()
	for {
		e := h.epoch()
		if h.guard == nil || vm.HostEpoch == e || wait.Err() != nil {
			if err := h.startVM(ctx, vm); err == nil || e == h.epoch() {
				return err
			}
			continue
		}
		if vm.HostEpoch > e { // the fencing agent has started a new epoch and is about to publish it
			linux.Sleep(wait, epochPoll)
			continue
		}
		res, err := h.meta.Do(ctx, &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: vm.Name, Revision: vm.Revision, Host: vm.Host, Desired: vm.Desired, Queue: vm.Queue}}})
		if err != nil {
			return err
		}
		vm = res.Vm
	}
}

// lockMemory ensures that this process never waits for a disk: it locks every page once it is
// touched, and touches the whole executable now.
func lockMemory() error {
	if err := unix.Mlockall(unix.MCL_CURRENT | unix.MCL_FUTURE | unix.MCL_ONFAULT); err != nil {
		return fmt.Errorf("memory: %w", err)
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	maps, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		return err
	}
	for line := range strings.Lines(string(maps)) {
		var from, to uintptr
		if n, _ := fmt.Sscanf(line, "%x-%x r", &from, &to); n < 2 || !strings.Contains(line, program) {
			continue
		}
		if _, _, e := unix.Syscall(unix.SYS_MADVISE, from, to-from, unix.MADV_POPULATE_READ); e != 0 && e != unix.EINVAL { // Linux before 5.14
			return fmt.Errorf("memory: %w", e)
		}
	}
	return nil
}

// raisePriority gives the threads of this process real-time priority. Later threads inherit it.
func raisePriority() error {
	tasks, err := os.ReadDir("/proc/self/task")
	for _, t := range tasks {
		tid, terr := strconv.Atoi(t.Name())
		if terr == nil {
			terr = unix.SchedSetAttr(tid, &unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_RR, Priority: guardPriority}, 0)
		}
		if terr != nil && !errors.Is(terr, unix.ESRCH) {
			err = errors.Join(err, fmt.Errorf("priority: %w", terr))
			break
		}
	}
	return err
}
