// This file implements the events that fill stores and make a disk's sync fail.

package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"syscall"

	"github.com/cairnstore/cairn/proto/status"
)

// Stores of size smallStore are quick to fill. filler is the name of the volume that fills them.
const (
	smallStore = "320M"
	filler     = "filler"
)

// fill writes over snapshots of one volume until the stores have no space left, reserves included.
func fill(ctx context.Context, r *round, _ []string) error {
	if r.full || r.storeSize != smallStore || len(r.hosts) != 3 || len(r.hosts[0].disks) != 1 {
		return errSkipped
	}
	if err := inOrder(ctx, r.repair, r.returnToService); err != nil {
		return err
	}
	host := r.hosts[0].name
	if err := r.attachFiller(ctx, host, chunkBytes, 3); err != nil {
		return err
	}
	block := make([]byte, 1<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(block) // it never fails
	for n := 0; !r.full; n++ {
		if err := r.fillOnce(ctx, host, block); err != nil {
			return err
		}
		if _, err := r.cairn(ctx, nil, "volume", "snapshot", "create", filler); err != nil {
			return err
		}
		if n > 20 {
			return violated(space, "stores of %s have taken 20 times 64 MiB", smallStore)
		}
	}
	return r.verifyAll(ctx, host)
}

// attachFiller creates the volume filler, and attaches it on a host.
func (r *round) attachFiller(ctx context.Context, host string, sizeBytes int64, replicas int) error {
	if _, err := r.insist(ctx, "volume", "create", filler, "--size", fmt.Sprint(sizeBytes>>20, "M"), "--replicas", fmt.Sprint(replicas)); err != nil {
		return err
	}
	_, err := r.insist(ctx, "volume", "attach", filler, "--host", host)
	return err
}

func (r *round) fillOnce(ctx context.Context, host string, block []byte) error {
	return r.asGuest(ctx, host, filler, func(disk *openExport) error {
		for offset := int64(0); offset < chunkBytes && !r.full; offset += int64(len(block)) {
			_, err := disk.WriteAt(block, offset)
			if r.full = errors.Is(err, status.NoSpace); err != nil && !r.full {
				return violated(data, "a write that fills the stores fails: %v", err)
			}
		}
		return nil
	})
}

func (r *round) unfill(ctx context.Context) error {
	if !r.full {
		return errSkipped
	}
	if err := r.discard(ctx, filler); err != nil {
		return err
	}
	err := r.eventually(ctx, func() error {
		if err := r.observe(ctx); err != nil {
			return final(err)
		}
		for _, h := range r.hostStates {
			if room := h.Stores[0].Usage.GetRoomBytes(); room < chunkBytes {
				return violated(space, "the volume that filled the stores is removed, and %s has only %d bytes free", h.Host.Name, room)
			}
		}
		return nil
	})
	if r.full = false; err != nil {
		return err
	}
	return r.resume(ctx)
}

// failedSync moves a store to a disk that refuses writes for a moment, while guests write. The
// kernel keeps the unwritten pages as clean ones, and the restarted host must not trust them.
func failedSync(ctx context.Context, r *round, a []string) error {
	d, err := r.subject(ctx, a[0])
	if err != nil {
		return err
	}
	if err := r.expendable(ctx, d); err != nil {
		return err
	}
	stop(syscall.SIGTERM, d)
	disk, err := r.rig.MoveToThinDisk(ctx, d.name, d.disks[0])
	if err = errors.Join(err, r.start(d)); err != nil {
		return err
	}
	// restart stops the host, does something to its disk, and starts it.
	restart := func(how syscall.Signal, change func() error) func(context.Context) error {
		return func(context.Context) error {
			stop(how, d)
			return errors.Join(change(), r.start(d))
		}
	}
	return inOrder(ctx,
		r.resume,
		func(context.Context) error { return disk.Fill() },
		r.allGuestsWrite,
		restart(syscall.SIGKILL, disk.Free),
		r.resume,
		restart(syscall.SIGTERM, func() error { return disk.MoveBack(ctx) }),
		r.resume,
		func(ctx context.Context) error { return r.scrubHost(ctx, d) },
		func(ctx context.Context) error { return r.verifyAll(ctx, d.name) })
}

// scrubHost finds blocks that a host's stores claim to have and do not. A read would hide them:
// it takes another replica's.
func (r *round) scrubHost(ctx context.Context, d *daemon) error {
	for _, s := range r.hostState(d.name).GetStores() {
		res, err := r.cairn(ctx, nil, "store", "verify", storeID(s.Store))
		if err != nil {
			return err
		}
		if res.status != 0 {
			return violated(data, "%v%s", res, res.out)
		}
	}
	return nil
}
