// This file cuts the power, after which one host's disks lack their last flushed writes, as behind a write cache
// whose battery has failed. That host returns first.

package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
)

// mayLoseLastSecond reports whether each member of a volume has all its data.
func (r *round) mayLoseLastSecond(id string) bool {
	v := r.seen(id)
	return r.usable(id) != nil && !r.inVM(id) && v.Origin == nil && v.Replicas > 1 && len(v.Members) == int(v.Replicas)
}

// discardSingleReplicas removes the volumes that nothing could bring back, and their clones.
func (r *round) discardSingleReplicas(ctx context.Context) error {
	var names []string
	gone := map[uint64]bool{}
	for _, v := range r.byAge() {
		if gone[v.Id] = v.Replicas == 1 || gone[v.Origin.GetVolumeId()]; gone[v.Id] {
			names = append(names, v.Name)
		}
	}
	return r.discard(ctx, names...)
}

// loseLastSecond requires that the other replicas keep the writes, and that a recovery brings them back.
func loseLastSecond(ctx context.Context, r *round, a []string) error {
	id := a[0]
	if err := inOrder(ctx, r.prepareEpisode, r.discardSingleReplicas); err != nil {
		return err
	}
	if !r.mayLoseLastSecond(id) {
		return errSkipped
	}
	d, name := r.named(r.seen(id).Members[0].Host), r.model.volumes[id].name
	if err := r.verifyOn(ctx, id, d.name); err != nil {
		return err
	}
	if err := r.writeFirstBlock(ctx, id); err != nil {
		return err
	}
	if err := inOrder(ctx, r.flushGuests, r.settle); err != nil {
		return err
	}
	if !r.mayLoseLastSecond(id) || r.seen(id).Members[0].Host != d.name {
		return errSkipped
	}
	if err := r.expendable(ctx, d); err != nil {
		return err
	}
	store := fmt.Sprintf("%x", r.seen(id).Members[0].Store[:4])
	before := r.incarnations(d)[store]
	if err := r.forgetWrites(ctx, id, d); err != nil {
		return err
	}
	if err := r.start(append(slices.Clone(r.metas), d)...); err != nil {
		return err
	}
	if err := r.awaitHost(ctx, d); err != nil {
		return err
	}
	noticed := r.incarnations(d)[store] > before
	if !noticed { // the metadata has no mark from that second
		if err := r.goOnWithout(ctx, d, name); err != nil {
			return err
		}
	}
	if err := r.start(r.hosts...); err != nil {
		return err
	}
	if !noticed {
		if err := r.awaitFinding(ctx, "replica-diverged", "the late replicas of "+name+" have flushed writes that it lacks"); err != nil {
			return err
		}
		if err := r.recoverVolume(ctx, name); err != nil {
			return err
		}
	}
	if err := r.settle(ctx); err != nil {
		return err
	}
	stop(syscall.SIGTERM, r.hosts...) // back to the boot ID that commands see
	r.bootID = ""
	if err := r.start(r.hosts...); err != nil {
		return err
	}
	if err := r.verifyAll(ctx, d.name); err != nil {
		return fmt.Errorf("after %s has lost its last second: %w", d.name, err)
	}
	return r.resume(ctx)
}

// forgetWrites flushes some writes, cuts the power, and takes them from the disks of d. A flush tells the
// replicas that the one before it is complete, and they log that with the next write.
func (r *round) forgetWrites(ctx context.Context, id string, d *daemon) error {
	restore, err := r.rig.SaveMachine(ctx, d.name)
	if err != nil {
		return err
	}
	v := r.model.volumes[id]
	err = r.asGuest(ctx, d.name, v.name, func(disk *openExport) error {
		for block := range int64(4) {
			r.stamps++
			w := write{offset: block * blockBytes, blocks: 1, value: r.stamps}
			w.applyTo(v.contents)
			if err := errors.Join(w.send(disk), flush(disk, v.name, d.name)); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	r.machinesChanged()
	r.blackOut()
	return restore()
}

// goOnWithout waits until a volume is served from the replica on d alone.
func (r *round) goOnWithout(ctx context.Context, d *daemon, name string) error {
	return r.eventually(ctx, func() error {
		if !r.serves(ctx, d, name) {
			return violated(progress, "%s has returned from a power cut, and does not serve %s", d.name, name)
		}
		return nil
	})
}
