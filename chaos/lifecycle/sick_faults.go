// This file lists the faults of sick disks, and injects them.

package lifecycle

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/sick"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/together"
)

// A diskFault is one way in which the disks of a machine are sick.
type diskFault struct {
	name       string
	failsReads bool // the guest of a volume without another replica may get errors
	system     bool // it hits the system disks of all daemons on the machine, and they may exit

	// prepare runs once, on a cluster without faults. It may be nil.
	prepare func(ctx context.Context, r *round, d *daemon) error
	// renew runs before each step, and restores what the cluster has repaired. With errSkipped, the step
	// does not count. It may be nil.
	renew func(ctx context.Context, r *round, d *daemon) error
	// inject starts the fault, and returns the function that ends it.
	inject func(ctx context.Context, r *round, d *daemon) (end func() error, err error)
}

// The faults that the generator treats specially.
const (
	unreadable = "unreadable"
	corrupt    = "corrupt"
	usedDisk   = "used-disk"
)

func diskFaults() []diskFault {
	system := func(do fault.Verb) diskFault {
		return diskFault{name: string(do), system: true, prepare: mountSystemDisks, inject: onSystemDisks(do)}
	}
	return []diskFault{
		{name: unreadable, failsReads: true, inject: onStores(fault.Unreadable, "")},
		{name: "bad-range", failsReads: true, inject: onStores(fault.Unreadable, "256K..64M")}, // the log of a round stays in there
		{name: "wrong-bits", failsReads: true, inject: onStores(fault.Misread, "100%")},
		{name: corrupt, failsReads: true, renew: corruptStores, inject: alreadyThere},
		{name: "hang", inject: onStores(fault.Hang, "")},
		{name: "slow-read", inject: onStores(fault.SlowRead, "200ms")},
		{name: "slow-sync", inject: onStores(fault.SlowSync, "250ms")},
		{name: "ignored-discards", prepare: leaveOldSegments, inject: alreadyThere},
		{name: usedDisk, prepare: writeOldData, inject: alreadyThere},
		system(fault.SystemFull),
		system(fault.SystemSlow),
		system(fault.SystemReadOnly),
	}
}

// faultNamed returns the zero value for an unknown name.
func faultNamed(name string) diskFault {
	for _, f := range diskFaults() {
		if f.name == name {
			return f
		}
	}
	return diskFault{}
}

func argFault() argument {
	var names []string
	for _, f := range diskFaults() {
		names = append(names, f.name)
	}
	return argument(strings.Join(names, "|"))
}

// rulesDelay is how long the test gives a host to notice new rules.
const rulesDelay = 150 * time.Millisecond

// onStores is a fault of all stores of a host, below their staging areas.
func onStores(do fault.Verb, how string) func(context.Context, *round, *daemon) (func() error, error) {
	return func(ctx context.Context, r *round, d *daemon) (func() error, error) {
		undo, err := r.rig.Break(ctx, fault.Action{Do: do, How: how}, d.name)
		if err != nil {
			return nil, err
		}
		return func() error { return errors.Join(undo(), linux.Sleep(ctx, rulesDelay)) }, linux.Sleep(ctx, rulesDelay)
	}
}

// alreadyThere is the injection of a fault that lies in the contents of the disks.
func alreadyThere(context.Context, *round, *daemon) (func() error, error) {
	return func() error { return nil }, nil
}

// corruptStores damages every unencrypted block that guests have written to a host, unless that
// host may have the only replica of something.
func corruptStores(ctx context.Context, r *round, d *daemon) error {
	if err := r.flushGuests(ctx); err != nil {
		return err
	}
	if err := r.expendable(ctx, d); err != nil {
		return err
	}
	n, err := r.rig.CorruptBlocks(ctx, d.name, r.isGuestBlock)
	r.trace("  %d more blocks are corrupt", n)
	return err
}

// leaveOldSegments makes a host's stores ignore discards for the rest of the round, and has them fill and
// free some segments. The guests of a round write too little for that.
func leaveOldSegments(ctx context.Context, r *round, d *daemon) error {
	if err := errors.Join(r.rig.IgnoreDiscards(d.name), r.returnToService(ctx)); err != nil {
		return err
	}
	const chunks, bytesEach = 4, 6 << 20
	if err := r.attachFiller(ctx, d.name, chunks*chunkBytes, 1); err != nil {
		return err
	}
	err := r.asGuest(ctx, d.name, filler, func(disk *openExport) error {
		old := bytes.Repeat([]byte{0xdd}, bytesEach)
		for i := range int64(chunks) {
			if _, err := disk.WriteAt(old, i*chunkBytes); err != nil {
				return violated(data, "a write to %s on %s fails: %v", filler, d.name, err)
			}
		}
		return flush(disk, filler, d.name)
	})
	if err != nil {
		return err
	}
	return r.discard(ctx, filler)
}

// writeOldData turns a host's stores into ones that were made on used disks without discards.
func writeOldData(ctx context.Context, r *round, d *daemon) error {
	stop(syscall.SIGTERM, d)
	err := r.rig.IgnoreDiscards(d.name)
	for _, path := range d.disks {
		err = errors.Join(err, sick.WriteOldData(path))
	}
	if err = errors.Join(err, r.start(d)); err != nil {
		return err
	}
	return r.resume(ctx)
}

// mountSystemDisks gives each daemon of a machine a system disk of its own, for the rest of the round.
func mountSystemDisks(ctx context.Context, r *round, d *daemon) error {
	moved := slices.DeleteFunc(r.onMachine(d.machine), func(m *daemon) bool { return m.hasSystemDisk })
	if len(moved) == 0 {
		return nil
	}
	stop(syscall.SIGTERM, moved...)
	for _, m := range moved {
		if err := r.rig.MountSystemDisk(ctx, m.name); err != nil {
			return err
		}
		m.hasSystemDisk = true
	}
	if err := r.start(moved...); err != nil {
		return err
	}
	return r.resume(ctx)
}

// onSystemDisks is a fault of the system disks of all daemons on a machine.
func onSystemDisks(do fault.Verb) func(context.Context, *round, *daemon) (func() error, error) {
	return func(ctx context.Context, r *round, d *daemon) (func() error, error) {
		machine := r.onMachine(d.machine)
		var undos []func() error
		for _, m := range machine {
			undo, err := r.rig.Break(ctx, fault.Action{Do: do}, m.name)
			if err != nil {
				return nil, err
			}
			undos = append(undos, undo)
		}
		end := func() error { return together.Do(undos, func(undo func() error) error { return undo() }) }
		if do == fault.SystemReadOnly {
			return func() error { return r.rebootWith(end, machine...) }, nil
		}
		return end, nil
	}
}

// rebootWith ends a fault that only a reboot ends.
func (r *round) rebootWith(undo func() error, daemons ...*daemon) error {
	stop(syscall.SIGKILL, daemons...)
	return errors.Join(undo(), r.start(daemons...))
}
