// This file measures how much of a used disk a host reads to open its store.

package outage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/sick"
)

const usedDiskBytes = 1 << 30

// usedDisk gives one host a zeroed and a used loop device, and compares what the kernel reads from them
// when the host starts. The host is stopped and killed in turn.
func usedDisk(ctx context.Context, l *lab) (err error) {
	if err := l.IgnoreDiscards(gateway); err != nil {
		return err
	}
	var disks [2]*machines.Disk
	for i, name := range []string{"zeroed", "used"} {
		if disks[i], err = machines.NewDisk(filepath.Join(l.Dir(), name), machines.DiskSpec{SizeBytes: usedDiskBytes, Loop: true}); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, disks[i].Close()) }()
	}
	if err := sick.WriteOldData(disks[1].Backing); err != nil {
		return err
	}
	stores := len(l.hosts()) + len(disks)
	added, err := readDuring(disks, func() error {
		for _, d := range disks {
			if _, err := l.Cairn(ctx, "store", "add", d.Path, "--erase", "--host", gateway); err != nil {
				return err
			}
		}
		return l.awaitStores(ctx, stores)
	})
	if err != nil {
		return err
	}
	for round := range l.rounds {
		stop, how := l.Restart, "a clean stop"
		if round%2 == 1 {
			stop, how = l.Kill, "kill -9"
		}
		read, err := l.readAtStart(ctx, disks, stop)
		if err != nil {
			return err
		}
		l.figures = append(l.figures, float64(read[1])/float64(read[0]))
		l.talk(round, "%d KiB of the zeroed disk and %d KiB of the used one after %s; adding them had read %d and %d KiB",
			read[0]>>10, read[1]>>10, how, added[0]>>10, added[1]>>10)
	}
	return nil
}

// readAtStart restarts the host, and returns the bytes read from each disk until all its stores are open.
func (l *lab) readAtStart(ctx context.Context, disks [2]*machines.Disk, stop func(host string) error) ([2]int64, error) {
	before, err := l.openings(ctx)
	if err = errors.Join(err, l.Hold(gateway), stop(gateway)); err != nil {
		return [2]int64{}, err
	}
	return readDuring(disks, func() error {
		if err := l.Release(gateway); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, settleMaxFor)
		defer cancel()
		return l.Await(ctx, "the stores of "+gateway+" are open", func(ctx context.Context) (bool, string, error) {
			now, err := l.openings(ctx)
			for id := range before {
				if now[id] <= before[id] {
					return false, fmt.Sprint(now), err
				}
			}
			return true, "", err
		})
	})
}

// storeDetail is the output of `cairn store show`.
type storeDetail struct {
	Openings      int64
	BadBlockCount int64
}

// storesOf returns the IDs of a host's stores.
func (l *lab) storesOf(ctx context.Context, host string) (ids []string, err error) {
	stores, err := l.Stores(ctx, host)
	for _, s := range stores {
		ids = append(ids, s.ID)
	}
	return ids, err
}

// openings returns how often each store of the gateway's host has been opened.
func (l *lab) openings(ctx context.Context) (map[string]int64, error) {
	ids, err := l.storesOf(ctx, gateway)
	all := map[string]int64{}
	for _, id := range ids {
		var s storeDetail
		if err := l.Query(ctx, &s, "store", "show", id); err != nil {
			return nil, err
		}
		all[id] = s.Openings
	}
	return all, err
}

// readDuring empties the disks' page caches, and returns how much the kernel reads from each during do.
func readDuring(disks [2]*machines.Disk, do func() error) (read [2]int64, err error) {
	for i, d := range disks {
		f, err := os.Open(d.Path)
		if err != nil {
			return read, err
		}
		before, err := bytesRead(d)
		if err := errors.Join(err, os.NewSyscallError("BLKFLSBUF", unix.IoctlSetInt(int(f.Fd()), unix.BLKFLSBUF, 0)), f.Close()); err != nil {
			return read, err
		}
		read[i] = -before
	}
	if err := do(); err != nil {
		return read, err
	}
	for i, d := range disks {
		after, err := bytesRead(d)
		if err != nil {
			return read, err
		}
		if read[i] += after; read[i] == 0 {
			return read, fmt.Errorf("the kernel has counted no reads of %s", d.Path)
		}
	}
	return read, nil
}

func bytesRead(d *machines.Disk) (int64, error) {
	stat, err := os.ReadFile(filepath.Join("/sys/block", filepath.Base(d.Path), "stat"))
	if err != nil {
		return 0, err
	}
	var requests, merged, sectors int64
	_, err = fmt.Sscan(string(stat), &requests, &merged, &sectors)
	return sectors * 512, err
}
