// This file lists the faults of sick disks, and injects them.

package lifecycle

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/sick"
	"github.com/cairnstore/cairn/internal/linux"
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
	system := func(name string, inject func(*sick.SystemDisk) (func() error, error)) diskFault {
		return diskFault{name: name, system: true, prepare: mountSystemDisks, inject: onSystemDisks(inject)}
	}
	return []diskFault{
		{name: unreadable, failsReads: true, inject: diskRule("read fails EIO")},
		{name: "bad-range", failsReads: true, inject: diskRule("read at 256K..64M fails EIO")}, // the log of a round stays in there
		{name: "wrong-bits", failsReads: true, inject: diskRule("read flips 35000")},
		{name: corrupt, failsReads: true, renew: corruptStores, inject: alreadyThere},
		{name: "hang", inject: diskRule("any hangs")},
		{name: "slow-read", inject: diskRule("read slow 200ms")},
		{name: "slow-sync", inject: diskRule("sync slow 250ms")},
		{name: "ignored-discards", prepare: leaveOldSegments, inject: alreadyThere},
		{name: usedDisk, prepare: writeOldData, inject: alreadyThere},
		system("system-full", func(s *sick.SystemDisk) (func() error, error) { return s.Fill(0) }),
		system("system-slow", func(s *sick.SystemDisk) (func() error, error) { return s.Slow(50 * time.Millisecond), nil }),
		{name: "system-read-only", system: true, prepare: mountSystemDisks, inject: makeReadOnly},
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

// diskRule is a fault of all stores of a host, below their staging areas.
func diskRule(rule string) func(context.Context, *round, *daemon) (func() error, error) {
	return func(ctx context.Context, r *round, d *daemon) (func() error, error) {
		undo, err := r.rig.AddDiskRule(d.name, rule)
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
	defer send(syscall.SIGCONT, d)
	if err := freeze(ctx, d); err != nil { // or it might reuse a segment between the read and the write of a block
		return err
	}
	total := 0
	for _, path := range d.disks {
		n, err := sick.Corrupt(path, r.isGuestBlock)
		if total += n; err != nil {
			return err
		}
	}
	r.trace("  %d more blocks are corrupt", total)
	return nil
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

// systemBytes is the size of a daemon's own system disk.
const systemBytes = 1 << 30

// mountSystemDisks gives each daemon of a machine a system disk of its own, for the rest of the round.
func mountSystemDisks(ctx context.Context, r *round, d *daemon) error {
	moved := slices.DeleteFunc(r.onMachine(d.machine), func(m *daemon) bool { return m.system != nil })
	if len(moved) == 0 {
		return nil
	}
	stop(syscall.SIGTERM, moved...)
	for _, m := range moved {
		var err error
		if m.system, err = sick.MountSystemDisk(ctx, m.systemDisk(), filepath.Join(m.dir, "system"), systemBytes); err != nil {
			return err
		}
		r.mounted = append(r.mounted, m.system)
	}
	if err := r.start(moved...); err != nil {
		return err
	}
	return r.resume(ctx)
}

func onSystemDisks(inject func(*sick.SystemDisk) (func() error, error)) func(context.Context, *round, *daemon) (func() error, error) {
	return func(_ context.Context, r *round, d *daemon) (func() error, error) {
		var undos []func() error
		for _, m := range r.onMachine(d.machine) {
			undo, err := inject(m.system)
			if err != nil {
				return nil, err
			}
			undos = append(undos, undo)
		}
		return func() (err error) {
			for _, undo := range undos {
				err = errors.Join(err, undo())
			}
			return err
		}, nil
	}
}

// makeReadOnly is a fault that only a reboot ends.
func makeReadOnly(ctx context.Context, r *round, d *daemon) (end func() error, err error) {
	machine := r.onMachine(d.machine)
	for _, m := range machine {
		err = errors.Join(err, m.system.MakeReadOnly())
	}
	return func() (err error) {
		stop(syscall.SIGKILL, machine...)
		for _, m := range machine {
			err = errors.Join(err, m.system.Remount(ctx))
		}
		return errors.Join(err, r.start(machine...))
	}, err
}
