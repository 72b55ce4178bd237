// This file drives the write freezes from which snapshots are made.

package gateway

import (
	"cmp"
	"context"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A snapshot freezes one volume, or several at the same point in time, possibly on several hosts.
// The caller prepares each volume, freezes each and releases each. If every freeze held until its
// release, it names all snapshots in one metadata entry.

const (
	// maxHold is the longest time that writes are held for the other volumes of a group.
	maxHold = 5 * time.Second
	// freezeWait is the timeout for freezing a single volume.
	freezeWait = 2 * time.Second
	// Before its freeze, a volume is flushed until a flush takes less than settleQuick, because the
	// freeze must flush, with writes held, whatever arrived during the last one. After settleMost
	// flushes it is frozen regardless.
	settleQuick = 20 * time.Millisecond
	settleMost  = 5
)

// heldFreeze is a freeze between Freeze and ReleaseFreeze.
type heldFreeze struct {
	ev   *volume.Freeze
	news chan volume.FreezeNews
}

// Frozen describes the state that a freeze captured.
type Frozen struct {
	Volume ids.VolumeID
	Layer  ids.LayerID
	Size   uint64            // bytes
	Marks  []*pb.ReplicaMark // for the command that names the snapshot
	Held   bool              // writes were held without interruption until the release
	For    time.Duration     // how long writes were held
}

// PrepareFreeze allocates a volume's next layer and flushes the volume while it keeps serving. The
// layer comes first so that writes made during the metadata call are flushed too, since every extra
// flush takes disk time from concurrent writes. owner is that of the intended snapshot, if known.
func (g *Gateway) PrepareFreeze(ctx context.Context, name string, owner *string) error {
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	v.preparing.RLock()
	defer v.preparing.RUnlock()
	return v.prepareFreeze(ctx, owner)
}

func (v *Volume) prepareFreeze(ctx context.Context, owner *string) error {
	if v.flattens.Load() > 0 {
		return state.Flattening(v.name, "try again when that has ended")
	}
	if v.State() != volume.Serving { // a flush waits until the volume serves, or reports why it does not
		if err := v.flush(ctx); err != nil {
			return err
		}
	}
	v.mu.Lock()
	top := v.engine.Top()
	v.mu.Unlock()
	res, err := v.g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: &pb.PrepareSnapshot{
		VolumeId: uint64(v.id), Epoch: uint32(v.epoch), Current: uint32(top), Owner: owner}}})
	if err != nil {
		return err
	}
	v.mu.Lock()
	v.prepared = res.Volume
	v.mu.Unlock()
	for range settleMost {
		began := linux.SinceBoot()
		if err := v.flush(ctx); err != nil || linux.SinceBoot()-began < settleQuick {
			return err
		}
	}
	return nil
}

// Freeze holds a volume's new writes and returns once all earlier writes are durable. If hold is 0,
// writes resume at once. Otherwise they resume at ReleaseFreeze or after hold.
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
	// Concurrent snapshots are given the same prepared layer, and only one can switch to it.
	ready := prepared != nil && ids.LayerID(prepared.Top) > v.engine.Top() && len(v.freezes) == 0
	if ready {
		v.freezes[h.ev] = h.news
	}
	v.mu.Unlock()
	if !ready {
		return nil, status.Errorf(status.Conflict, "another snapshot of volume %s was being taken at the same time, or the volume has moved: try again", name)
	}
	v.step(h.ev)
	n, err := v.awaitFreeze(ctx, h)
	if err != nil {
		return nil, err
	}
	if n.State != volume.FreezeHeld {
		return nil, status.Errorf(status.Unavailable, "cannot snapshot volume %s: %s", name, n.Why)
	}
	c := &Frozen{Volume: v.id, Layer: n.Layer, Size: n.Size, Marks: n.Marks}
	if !alone { // ReleaseFreeze waits for a report, so it must find only a freeze that has one left
		v.mu.Lock()
		v.held = h
		v.mu.Unlock()
		return c, nil
	}
	r, err := v.releaseFreeze(ctx, h)
	if err != nil {
		return nil, err
	}
	// A single volume is captured at one point in time, however its hold ended.
	c.Held, c.For = true, r.For
	return c, nil
}

// ReleaseFreeze resumes the writes that Freeze held.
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
		return volume.FreezeNews{}, status.Errorf(status.Timeout, "freezing volume %s timed out; its writes have resumed and no snapshot was taken", v.name)
	}
}

// freezeNews passes an engine's freeze report to the goroutine that requested the freeze. A freeze
// causes at most two reports, and the channel has space for both.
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

// Reclaim waits until all deleted layers of a volume have been merged.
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
			return status.Errorf(status.Timeout, "layers of volume %s are still being merged: %s", name, cmp.Or(in.MergeWhy, "they are large, or a replica is being rebuilt"))
		}
	}
}
