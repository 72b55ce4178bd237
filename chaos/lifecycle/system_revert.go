// This file takes the system disks of all machines back to a snapshot, while the data disks stay.

package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
)

// systemReverts are for scripts, which must not change between the two steps what no store records: VMs, policies,
// tags, limits, machines, and volumes that were never written.
func systemReverts() []*operation {
	return []*operation{
		{name: "save-system-disks", event: saveSystemDisks},
		{name: "revert-system-disks", after: "save-system-disks", event: revertSystemDisks},
	}
}

func (d *daemon) systemSnapshot() string { return d.stateDir() + ".snapshot" }

func saveSystemDisks(ctx context.Context, r *round, _ []string) error {
	if err := r.repair(ctx); err != nil {
		return err
	}
	defer send(syscall.SIGCONT, r.daemons()...)
	for _, d := range r.daemons() {
		if err := freeze(ctx, d); err != nil {
			return err
		}
	}
	for _, d := range r.daemons() {
		if err := errors.Join(os.RemoveAll(d.systemSnapshot()), copyTree(ctx, d.stateDir(), d.systemSnapshot())); err != nil {
			return err
		}
	}
	return nil
}

// revertSystemDisks requires that the cluster notices by itself, and that `volume trust` brings back what the model has.
func revertSystemDisks(ctx context.Context, r *round, _ []string) error {
	if _, err := os.Stat(r.metas[0].systemSnapshot()); err != nil {
		return errSkipped
	}
	if err := inOrder(ctx, r.repair, r.undeleteAll, r.settle); err != nil {
		return err
	}
	before := r.byAge()
	stop(syscall.SIGKILL, r.daemons()...)
	r.powerOff(false, r.hosts...)
	r.machinesChanged()
	for _, d := range r.daemons() {
		if err := errors.Join(os.RemoveAll(d.stateDir()), os.Rename(d.systemSnapshot(), d.stateDir())); err != nil {
			return err
		}
	}
	if err := r.start(r.daemons()...); err != nil {
		return err
	}
	for _, d := range r.hosts {
		if err := r.awaitHost(ctx, d); err != nil {
			return err
		}
	}
	for _, v := range r.byAge() {
		if v.RestoredUnixNs == 0 {
			return violated(identity, "the system disks were reverted, and volume %s is open", v.Name)
		}
	}
	if _, err := r.insist(ctx, "volume", "trust", "--all"); err != nil {
		return err
	}
	if err := r.observe(ctx); err != nil {
		return err
	}
	for _, v := range before {
		if now := r.volumes[v.Name]; now.GetId() != v.Id {
			return violated(identity, "after the system disks were reverted, %s is volume %d instead of %d", v.Name, now.GetId(), v.Id)
		}
	}
	if err := r.checkSettings(r.model); err != nil {
		return fmt.Errorf("after the system disks were reverted: %w", err)
	}
	if err := r.verifyAll(ctx, ""); err != nil {
		return fmt.Errorf("after the system disks were reverted: %w", err)
	}
	return r.resume(ctx)
}
