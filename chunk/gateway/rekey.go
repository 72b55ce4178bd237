package gateway

import (
	"cmp"
	"context"
	"sync"

	"github.com/cairnstore/cairn/chunk/cipher"
	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/behalf"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file changes the encryption key of a volume that is in use:
//
//  1. A new key is generated and wrapped. A failure up to here changes nothing.
//  2. Metadata records that the header may need that wrapping key (BeginRekey).
//  3. The key and the version from which it applies are written to the header, and the engine
//     starts using it.
//  4. Older blocks are rewritten.
//  5. Metadata records that the rekey is complete (RecordKeys).
//
// The caller only waits: a rekey continues if its command is interrupted. If the epoch ends first,
// the next writer continues from the header (key_reconcile.go). Snapshots keep their data and the
// keys it needs.

// Rekey gives a volume attached here a new key, wraps its keys with the key named wrappedBy, and
// re-encrypts all data. An unencrypted volume becomes encrypted.
func (g *Gateway) Rekey(ctx context.Context, name, wrappedBy string) error {
	return g.awaitKeyWork(ctx, name, func(life context.Context, v *Volume, _ func()) error {
		if err := v.changeKey(life, ctx, wrappedBy); err != nil {
			return err
		}
		return v.finishRekey(life)
	})
}

// BeginRekey is like Rekey, but returns once the new key is in use.
func (g *Gateway) BeginRekey(ctx context.Context, name, wrappedBy string) error {
	return g.awaitKeyWork(ctx, name, func(life context.Context, v *Volume, succeed func()) error {
		if err := v.changeKey(life, ctx, wrappedBy); err != nil {
			return err
		}
		succeed()
		return v.finishRekey(life) // after an error, FinishRekey or a reconciliation tries again
	})
}

// FinishRekey returns when a rekey that has begun, on any host, is complete. It adds no key.
func (g *Gateway) FinishRekey(ctx context.Context, name string) error {
	return g.awaitKeyWork(ctx, name, func(life context.Context, v *Volume, _ func()) error { return v.reconcile(life) })
}

// awaitKeyWork starts work that outlives ctx, and waits until it returns or calls succeed.
func (g *Gateway) awaitKeyWork(ctx context.Context, name string, work func(life context.Context, v *Volume, succeed func()) error) error {
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	if err := v.WaitServing(ctx); err != nil {
		return err
	}
	done := make(chan error, 2)
	began := v.workOnKeys(func(life context.Context) error {
		defer v.stayAttached()()
		return work(behalf.With(life, behalf.Of(ctx)), v, func() { done <- nil })
	}, func(err error) { done <- err })
	if !began {
		return status.Errorf(status.Shutdown, "host %s is shutting down; rekey volume %s on another host", g.cfg.Host, name)
	}
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return status.Errorf(status.Timeout, "the rekey of volume %s may continue in the background; check it with `cairn volume show %s`", name, name)
	}
}

// stayAttached keeps a volume attached until the returned function is called, even if the command
// that borrowed it is interrupted. detachIdle releases it afterwards.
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

// changeKey performs steps 1 to 3. Canceling asker aborts only step 1.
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
		err = v.beginRekey(ctx, wrappedBy)
	}
	if err != nil {
		return status.Errorf(status.Of(err), "the key of volume %s was not changed: %w", v.name, err)
	}
	if err = key.Apply(renewal{v, ctx}); err == nil {
		return nil
	}
	if ctx.Err() != nil || v.State() == volume.Ended {
		return status.Errorf(status.Unavailable, "volume %s was detached during its rekey; run the command again", v.name)
	}
	if undo := v.retract(ctx, plain); undo != nil {
		v.g.log.Warn("cannot clear the record of a failed rekey", "volume", v.name, "err", undo)
	}
	return status.Errorf(status.Of(err), "the key of volume %s was not changed: %w", v.name, err)
}

// retract withdraws the announcement of a key that never reached the header.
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

// renewal adapts a volume's engine to cipher.Writer during a rekey.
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
	r.v.g.log.Warn("cannot write a new key to the encryption header yet", "volume", r.v.name, "err", err)
	return linux.Sleep(r.ctx, unlockBackoff.First) == nil
}

// finishRekey does steps 4 and 5. It skips blocks that have the newest key.
func (v *Volume) finishRekey(ctx context.Context) error {
	v.keys.rewriting.Lock()
	defer v.keys.rewriting.Unlock()
	defer v.copyOffset.Store(0)
	for {
		if err := v.checkKeys(ctx); err != nil {
			v.g.log.Warn("cannot record the encryption keys of a volume yet", "volume", v.name, "err", err)
		}
		from := v.keyFrom()
		if err := v.rewrite(ctx, from); err != nil {
			return status.Errorf(status.Of(err), "volume %s has its new key, but not all older blocks are rewritten (%w); its host will retry", v.name, err)
		}
		if done, err := v.recordRewritten(ctx, from); done {
			return err
		}
	}
}

// recordRewritten completes the rekey, unless a key newer than the one that starts at version from
// has been added.
func (v *Volume) recordRewritten(ctx context.Context, from ids.Version) (done bool, err error) {
	v.keys.changing.Lock()
	defer v.keys.changing.Unlock()
	if v.keyFrom() != from {
		return false, nil
	}
	if _, err := v.recordKeys(ctx, true); err != nil {
		return true, status.Errorf(status.Of(err), "volume %s has its new key, but the metadata has not recorded that (%w); its host will retry", v.name, err)
	}
	return true, nil
}

func (v *Volume) keyFrom() ids.Version {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.engine.KeyFrom()
}

// rewrite durably rewrites every block older than version from. An unreadable block does not stop
// the others from being rewritten.
func (v *Volume) rewrite(ctx context.Context, from ids.Version) error {
	if from == 0 {
		return status.New(status.NoSpace, "no space to write the encryption header")
	}
	for { // writes issued earlier must have completed, or the listing would miss them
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
	var first sync.Once
	skip := func(err error) { first.Do(func() { unreadable = err }) }
	err := v.eachOlder(ctx, from, func(ranges []byteRange) error {
		g := copier.NewGroup(ctx, copier.Depth)
		for len(ranges) > 0 {
			batch := firstBatch(ranges)
			ranges = ranges[len(batch):]
			g.Start(func(ctx context.Context) error { return v.rewriteBatch(ctx, batch, skip) })
		}
		if err := g.Wait(); ctx.Err() == nil {
			return err
		}
		return errDetached
	})
	if err != nil {
		return err
	}
	return cmp.Or(v.flush(ctx), unreadable)
}

var errDetached = status.New(status.Unavailable, "the volume was detached meanwhile")

type byteRange struct{ off, n uint64 }

// eachOlder calls f for each chunk in which some of the volume's own data is older than a version. It
// passes those ranges, each of at most one piece, and stops at the first error.
func (v *Volume) eachOlder(ctx context.Context, than ids.Version, f func([]byteRange) error) error {
	v.mu.Lock()
	chunks := v.engine.Chunks()
	v.mu.Unlock()
	for _, i := range chunks {
		runs, err := v.listOlder(ctx, i, than)
		if err != nil {
			return err
		}
		var ranges []byteRange
		for _, r := range runs {
			off := uint64(i)*v.chunkBytes + uint64(r.First)*ids.BlockSize
			end := min(off+uint64(r.Count)*ids.BlockSize, v.Size())
			for ; !r.Zero && off < end; off += copier.Piece {
				ranges = append(ranges, byteRange{off, min(copier.Piece, end-off)})
			}
		}
		if len(ranges) == 0 {
			continue
		}
		if err := f(ranges); err != nil {
			return err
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
		return nil, status.Errorf(l.Status, "cannot list the blocks from offset %d: %s", uint64(i)*v.chunkBytes, l.Why)
	}
	return l.Runs, nil
}

// batchRanges is the most ranges that a rekey submits together.
const batchRanges = 32

// firstBatch returns the leading ranges that together fit into a piece. Fragmented data has a range for
// every few blocks, and each would otherwise cost a round trip.
func firstBatch(ranges []byteRange) []byteRange {
	var bytes uint64
	for i, r := range ranges {
		if bytes += r.n; bytes > copier.Piece || i == batchRanges {
			return ranges[:i]
		}
	}
	return ranges
}

// rewriteBatch rewrites ranges with the current key. It passes the errors of unreadable ones to skip.
func (v *Volume) rewriteBatch(ctx context.Context, batch []byteRange, skip func(error)) error {
	ops, done := make([]*volume.Op, len(batch)), make([]waiter, len(batch))
	for i, r := range batch {
		done[i] = make(waiter, 1)
		ops[i] = &volume.Op{Kind: volume.OpRenew, Off: r.off, Len: r.n, User: done[i]}
	}
	v.copyOffset.Store(batch[0].off)
	v.step(&volume.Submit{Ops: ops})
	for i, r := range batch {
		select {
		case k := <-done[i]:
			if k == status.OK {
				continue
			}
			err := status.Errorf(k, "cannot rewrite the data at offset %d: %s", r.off, k)
			if k != status.IO {
				return err
			}
			skip(err)
		case <-ctx.Done():
			return errDetached
		}
	}
	return nil
}
