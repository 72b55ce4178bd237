package gateway

import (
	"cmp"
	"context"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A snapshot is a freeze of one volume, or of several at one moment, perhaps on
// several hosts: Prepare each, Hold each, Release each, and name them all in one
// entry of metadata if each was held until its release.

const (
	// maxHold bounds how long writes are held for the other volumes of a group.
	maxHold = 5 * time.Second
	// freezeWait is how long one volume's freeze alone may take.
	freezeWait = 2 * time.Second
	// A volume is flushed before its freeze until that is quick: what the freeze has to
	// flush while writes wait is what came during the last one. On a disk that is
	// never quick it is frozen all the same.
	settleQuick = 20 * time.Millisecond
	settleMost  = 5
)

// heldFreeze is a freeze between Hold and Release.
type heldFreeze struct {
	ev   *volume.Freeze
	news chan volume.FreezeNews
}

// Frozen says what a snapshot shows.
type Frozen struct {
	Volume ids.VolumeID
	Layer  ids.LayerID
	Size   uint64            // bytes
	Marks  []*pb.ReplicaMark // for the command that names it
	Held   bool              // until now, without a break
	For    time.Duration     // writes were held for so long
}

// PrepareFreeze gets a volume's next layer and flushes the volume while it runs. The
// layer comes first: what is written while metadata answers is flushed too, and every
// flush costs the writes beside it some of the disk.
func (g *Gateway) PrepareFreeze(ctx context.Context, name string) error {
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	if v.State() != volume.Serving { // a flush waits until it does, or says why it does not
		if err := v.settle(ctx); err != nil {
			return err
		}
	}
	v.mu.Lock()
	top := v.engine.Top()
	v.mu.Unlock()
	res, err := g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: &pb.PrepareSnapshot{
		VolumeId: uint64(v.id), Epoch: uint32(v.epoch), Current: uint32(top)}}})
	if err != nil {
		return err
	}
	v.mu.Lock()
	v.prepared = res.Volume
	v.mu.Unlock()
	for range settleMost {
		began := linux.SinceBoot()
		if err := v.settle(ctx); err != nil || linux.SinceBoot()-began < settleQuick {
			return err
		}
	}
	return nil
}

// Freeze holds a volume's new writes back and answers when all that was written
// before is durable. hold 0 lets them go at once; else ReleaseFreeze does, or the
// time.
func (g *Gateway) Freeze(ctx context.Context, name string, hold time.Duration) (*Frozen, error) {
	v, err := g.Volume(name)
	if err != nil {
		return nil, err
	}
	alone := hold == 0
	if alone {
		hold = freezeWait
	}
	h := &heldFreeze{news: make(chan volume.FreezeNews, 2)}
	v.mu.Lock()
	prepared := v.prepared
	v.prepared = nil
	h.ev = &volume.Freeze{Volume: prepared, Until: linux.SinceBoot() + min(hold, maxHold)}
	if prepared != nil {
		v.freezes[h.ev] = h.news
		v.held = h
	}
	v.mu.Unlock()
	if prepared == nil {
		return nil, status.Errorf(status.Conflict, "volume %s has no freeze prepared, or another one is under way", name)
	}
	v.step(h.ev)
	n, err := v.awaitFreeze(ctx, h)
	if err != nil {
		return nil, err
	}
	if n.State != volume.FreezeHeld {
		return nil, status.Errorf(status.Unavailable, "no snapshot of volume %s: %s", name, n.Why)
	}
	c := &Frozen{Volume: v.id, Layer: n.Layer, Size: n.Size, Marks: n.Marks}
	if !alone {
		return c, nil
	}
	r, err := v.releaseFreeze(ctx, h)
	if err != nil {
		return nil, err
	}
	// One volume alone is frozen at one moment however its hold ended.
	c.Held, c.For = true, r.For
	return c, nil
}

// ReleaseFreeze lets the writes go that Freeze held.
func (g *Gateway) ReleaseFreeze(ctx context.Context, name string) (*Frozen, error) {
	v, err := g.Volume(name)
	if err != nil {
		return nil, err
	}
	v.mu.Lock()
	h := v.held
	v.held = nil
	v.mu.Unlock()
	if h == nil {
		return &Frozen{Volume: v.id}, nil
	}
	n, err := v.releaseFreeze(ctx, h)
	if err != nil {
		return nil, err
	}
	return &Frozen{Volume: v.id, Held: n.State == volume.FreezeReleased && !n.Late, For: n.For}, nil
}

func (v *Volume) releaseFreeze(ctx context.Context, h *heldFreeze) (volume.FreezeNews, error) {
	v.step(&volume.Release{Freeze: h.ev})
	return v.awaitFreeze(ctx, h)
}

func (v *Volume) awaitFreeze(ctx context.Context, h *heldFreeze) (volume.FreezeNews, error) {
	select {
	case n := <-h.news:
		return n, nil
	case <-ctx.Done():
		v.step(&volume.Release{Freeze: h.ev})
		return volume.FreezeNews{}, status.Errorf(status.Timeout, "the freeze of volume %s takes too long: its writes go on, and there is no snapshot", v.name)
	}
}

// freezeNews hands an engine's news of a freeze to whoever asked for it. A freeze brings
// two at most, and the channel has room for them.
func (v *Volume) freezeNews(n volume.FreezeNews) {
	v.mu.Lock()
	c := v.freezes[n.Freeze]
	if n.State != volume.FreezeHeld {
		delete(v.freezes, n.Freeze)
	}
	v.mu.Unlock()
	if c != nil {
		c <- n
	}
}

// Reclaim waits until no layer of a volume waits to be merged.
func (g *Gateway) Reclaim(ctx context.Context, name string) error {
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	if err := v.refresh(ctx); err != nil {
		return err
	}
	for {
		in := v.Info()
		switch {
		case in.State != volume.Serving:
			return status.Errorf(status.Unavailable, "volume %s is %s: %s", name, in.State, in.Why)
		case !in.Merging:
			return nil
		}
		if linux.Sleep(ctx, 20*time.Millisecond) != nil {
			return status.Errorf(status.Timeout, "layers of volume %s are still being merged: %s", name, cmp.Or(in.MergeWhy, "all replicas must be in sync for it"))
		}
	}
}
