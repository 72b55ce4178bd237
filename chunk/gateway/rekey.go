package gateway

import (
	"cmp"
	"context"

	"github.com/cairnstore/cairn/chunk/cipher"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A volume gets a new key while it is used:
//
//	1 a key is drawn and wrapped; a refusal up to here changes nothing
//	2 the metadata records that the header may need that wrapping key (BeginRekey)
//	3 the key, and the version from which it counts, go into the header; the engine uses it
//	4 older blocks are written again
//	5 the metadata records that this is complete (RecordKeys)
//
// The caller only waits for it: a rekey goes on when its command is interrupted. If the epoch
// ends first, the next writer continues from what the header says (reconcile.go). Snapshots keep
// what they show, and the keys it needs.

// Rekey gives a volume attached here a new key, has its keys wrapped by the one of a name,
// and encrypts everything again. A plain volume becomes an encrypted one. Before state version 7
// the metadata must name that key already; otherwise the result is status.Unsupported.
func (g *Gateway) Rekey(ctx context.Context, name, wrappedBy string) error {
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	if err := v.WaitServing(ctx); err != nil {
		return err
	}
	done := make(chan error, 1)
	began := v.workOnKeys(func(life context.Context) error {
		defer v.stayAttached()()
		if err := v.changeKey(life, ctx, wrappedBy); err != nil {
			return err
		}
		return v.finishRekey(life)
	}, func(err error) { done <- err })
	if !began {
		return status.Errorf(status.Shutdown, "host %s is shutting down: rekey volume %s on another host", g.cfg.Host, name)
	}
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return status.Errorf(status.Timeout, "the rekey of volume %s may continue in the background: `cairn volume show %s` shows its state", name, name)
	}
}

// stayAttached keeps a volume attached that an interrupted command has borrowed, until the
// returned function is called. detachIdle lets it go after that.
func (v *Volume) stayAttached() (end func()) {
	v.g.mu.Lock()
	defer v.g.mu.Unlock()
	l := &Loan{}
	v.claim(l, v)
	return func() {
		v.g.mu.Lock()
		defer v.g.mu.Unlock()
		delete(v.loans, l)
	}
}

// changeKey does steps 1 to 3. Only step 1 is given up when asker ends.
func (v *Volume) changeKey(ctx, asker context.Context, wrappedBy string) error {
	v.keys.changing.Lock()
	defer v.keys.changing.Unlock()
	v.mu.Lock()
	err, plain := v.engine.MayRenew(), !v.engine.Encrypts()
	v.mu.Unlock()
	var key *cipher.Rekey
	if err == nil {
		key, err = v.opener(ctx).NewKey(v.id, wrappedBy)
	}
	if err = cmp.Or(err, asker.Err()); err == nil {
		err = v.announce(ctx, key, wrappedBy)
	}
	if err != nil {
		return status.Errorf(status.Of(err), "volume %s keeps the key it has: %w", v.name, err)
	}
	if err = key.Apply(renewal{v, ctx}); err == nil {
		return nil
	}
	if ctx.Err() != nil || v.State() == volume.Ended {
		return status.Errorf(status.Unavailable, "volume %s was detached during its rekey: run the command again", v.name)
	}
	if undo := v.retract(ctx, plain); undo != nil {
		v.g.log.Warn("a failed rekey is still recorded", "volume", v.name, "err", undo)
	}
	return status.Errorf(status.Of(err), "volume %s keeps the key it has: %w", v.name, err)
}

// announce tells the metadata of a new key before the header has it.
func (v *Volume) announce(ctx context.Context, key *cipher.Rekey, wrappedBy string) error {
	err := v.beginRekey(ctx, wrappedBy)
	if status.Of(err) != status.Unsupported {
		return err
	}
	if key.Chained() {
		return status.Errorf(status.TooBig, "its header has room for another key only in a format that the previous release cannot read: finish the upgrade first (%v)", err)
	}
	vol, lookErr := v.recorded(ctx)
	if lookErr != nil || vol.WrappedBy == wrappedBy {
		return lookErr
	}
	return err
}

// retract takes back the announcement of a key that has not reached the header.
func (v *Volume) retract(ctx context.Context, plain bool) error {
	if plain {
		return v.beginRekey(ctx, "")
	}
	// An earlier rekey may be unfinished.
	older, err := v.showsOlder(ctx, v.keyFrom())
	if err == nil {
		_, err = v.recordKeys(ctx, !older)
	}
	return err
}

func (v *Volume) beginRekey(ctx context.Context, wrappedBy string) error {
	op := &pb.BeginRekey{VolumeId: uint64(v.id), Epoch: uint32(v.epoch), WrappedBy: wrappedBy}
	_, err := v.g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_BeginRekey{BeginRekey: op}})
	return err
}

// renewal is the engine of a volume whose header gets a new key.
type renewal struct {
	v   *Volume
	ctx context.Context
}

var _ cipher.Writer = renewal{}

// Ahead implements cipher.Writer.
func (r renewal) Ahead() ids.Version {
	r.v.mu.Lock()
	defer r.v.mu.Unlock()
	return r.v.engine.Ahead()
}

// Renew implements cipher.Writer.
func (r renewal) Renew(ring *cipher.Ring, from ids.Version) bool {
	r.v.mu.Lock()
	defer r.v.mu.Unlock()
	return r.v.engine.Renew(ring, from)
}

// CancelRenew implements cipher.Writer.
func (r renewal) CancelRenew() {
	r.v.mu.Lock()
	defer r.v.mu.Unlock()
	r.v.engine.CancelRenew()
}

// Retry implements cipher.Writer.
func (r renewal) Retry(err error) bool {
	r.v.g.log.Warn("a new key is not in the header yet", "volume", r.v.name, "err", err)
	return linux.Sleep(r.ctx, unlockRetry) == nil
}

// finishRekey does steps 4 and 5. It skips blocks that have the newest key.
func (v *Volume) finishRekey(ctx context.Context) error {
	for {
		if err := v.checkKeys(ctx); err != nil {
			v.g.log.Warn("the keys of a volume are not recorded yet", "volume", v.name, "err", err)
		}
		from := v.keyFrom()
		if err := v.rewrite(ctx, from); err != nil {
			return status.Errorf(status.Of(err), "volume %s has its new key, but not all older blocks are rewritten (%w): its host retries that", v.name, err)
		}
		if done, err := v.recordRewritten(ctx, from); done {
			return err
		}
	}
}

// recordRewritten ends the rekey, unless there is a newer key than the one from a version on.
func (v *Volume) recordRewritten(ctx context.Context, from ids.Version) (done bool, err error) {
	v.keys.changing.Lock()
	defer v.keys.changing.Unlock()
	if v.keyFrom() != from {
		return false, nil
	}
	if _, err := v.recordKeys(ctx, true); err != nil {
		return true, status.Errorf(status.Of(err), "volume %s has its new key, but the metadata has not recorded that (%w): its host retries that", v.name, err)
	}
	return true, nil
}

func (v *Volume) keyFrom() ids.Version {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.engine.KeyFrom()
}

// rewrite durably writes every block again that is older than a version. An unreadable block
// does not keep the others from it.
func (v *Volume) rewrite(ctx context.Context, from ids.Version) error {
	if from == 0 {
		return status.New(status.NoSpace, "there is no room to write its header")
	}
	for { // what was begun before has to be there when it is looked for
		v.mu.Lock()
		old := v.engine.Oldest() < from
		v.mu.Unlock()
		if !old {
			break
		}
		if err := linux.Sleep(ctx, drainPoll); err != nil {
			return errDetached
		}
	}
	var unreadable error
	err := v.eachOlder(ctx, from, func(off, n uint64) error {
		err := v.again(ctx, off, n)
		if status.Of(err) == status.IO {
			unreadable, err = cmp.Or(unreadable, err), nil
		}
		return err
	})
	if err != nil {
		return err
	}
	return cmp.Or(v.settle(ctx), unreadable)
}

var errDetached = status.New(status.Unavailable, "it was detached meanwhile")

// eachOlder calls f for the ranges, of at most copyBytes, in which the volume itself shows data
// that is older than a version. It ends at f's first error.
func (v *Volume) eachOlder(ctx context.Context, than ids.Version, f func(off, n uint64) error) error {
	v.mu.Lock()
	chunks := v.engine.Chunks()
	v.mu.Unlock()
	for _, i := range chunks {
		runs, err := v.listOlder(ctx, i, than)
		if err != nil {
			return err
		}
		for _, r := range runs {
			off := uint64(i)*v.chunkBytes + uint64(r.First)*ids.BlockSize
			end := min(off+uint64(r.Count)*ids.BlockSize, v.Size())
			for ; !r.Zero && off < end; off += copyBytes {
				if err := f(off, min(copyBytes, end-off)); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func (v *Volume) listOlder(ctx context.Context, i ids.ChunkIndex, than ids.Version) ([]volume.BlockRun, error) {
	v.mu.Lock()
	all, top := v.engine.Layers()
	v.mu.Unlock()
	_, chain, _ := volume.Between(all, top, nil, top)
	limited, cancel := context.WithTimeout(ctx, detachWait)
	defer cancel()
	l := v.list(volume.List{Index: i, Layers: chain, Chain: chain, Below: than}).wait(limited)
	if ctx.Err() != nil {
		return nil, errDetached
	}
	if l.Status != status.OK {
		return nil, status.Errorf(l.Status, "the blocks from byte %d on cannot be listed: %s", uint64(i)*v.chunkBytes, l.Why)
	}
	return l.Runs, nil
}

// again has a range written again.
func (v *Volume) again(ctx context.Context, off, n uint64) error {
	w := make(waiter, 1)
	v.step(&volume.Submit{Ops: []*volume.Op{{Kind: volume.OpRenew, Off: off, Len: n, User: w}}})
	select {
	case k := <-w:
		if k != status.OK {
			return status.Errorf(k, "the bytes from %d on cannot be written: %s", off, k)
		}
		return nil
	case <-ctx.Done():
		return errDetached
	}
}
