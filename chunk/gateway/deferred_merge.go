// This file frees the space that a deferred merge holds, for a caller that waits for it.

package gateway

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	// undeferWait bounds each step of ending a deferral, since snapshots of the volume wait meanwhile.
	undeferWait = 10 * time.Second
	// rewrittenWait bounds how long a complete rekey waits for merges.
	rewrittenWait = time.Minute
)

// ReclaimAll is like Reclaim, but also frees the blocks that the top hides in a layer whose merge is
// deferred.
func (g *Gateway) ReclaimAll(ctx context.Context, name string) error {
	if err := g.Reclaim(ctx, name); err != nil {
		return err
	}
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	// A frozen layer that stayed open would not be merged, so the caller cannot interrupt this.
	if err := v.endDeferral(context.WithoutCancel(ctx)); err != nil {
		return err
	}
	return g.Reclaim(ctx, name)
}

// ReclaimRewritten frees the old blocks that a rekey has left in a deleted layer, before the volume is
// detached again. Merges that fail, take long or wait for a store are left to the background.
func (g *Gateway) ReclaimRewritten(ctx context.Context, name string) {
	if v, err := g.Volume(name); err != nil || v.Info().MergeWhy != "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, rewrittenWait)
	defer cancel()
	if err := g.ReclaimAll(ctx, name); err != nil {
		g.cfg.Log.Warn("the space of the blocks that the rekey replaced is reclaimed later", "volume", name, "err", err)
	}
}

// endDeferral freezes the top, so that it can move down. If that is refused, as during a flatten or
// over a quota, it releases the deferred layer, which then moves up. It does nothing while a snapshot
// is being taken, because that ends the deferral too, or if the merge would wait for an absent member.
func (v *Volume) endDeferral(life context.Context) error {
	v.preparing.Lock()
	defer v.preparing.Unlock()
	ctx, cancel := context.WithTimeout(life, undeferWait)
	defer cancel()
	known, err := v.recorded(ctx)
	if err != nil {
		return err
	}
	l := state.DeferredLayer(known)
	if l == nil || state.MergeWaitsFor(known, l.Id) != nil {
		return nil
	}
	op := &pb.KeepLayer{VolumeId: known.Id, Epoch: uint32(v.epoch), Revision: known.Revision, Layer: l.Id, Child: known.Top, Record: pb.KeepLayer_FROZEN}
	if err = v.prepareFreeze(ctx, nil); err == nil {
		_, err = v.g.Freeze(ctx, v.name, 0)
	}
	if err != nil {
		v.g.cfg.Log.Info("cannot freeze the top layer, so the deleted layer below it is copied", "volume", v.name, "err", err)
		op.Record = pb.KeepLayer_RELEASE
	}
	ctx, cancel = context.WithTimeout(life, undeferWait)
	defer cancel()
	_, err = v.g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_KeepLayer{KeepLayer: op}})
	return err
}
