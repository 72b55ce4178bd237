package gateway

import (
	"context"
	"fmt"
	"sync"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file reattaches volumes after a restart or a failed attach. A volume that metadata assigns
// to this host is either served here or pending: its attach has failed and is retried with backoff,
// and the heartbeat reports the reason. The retries end when metadata assigns the volume elsewhere
// or it is detached.

// Kinds of the gateway's work in Config.Retries.
const (
	retryVolume   = "volume"
	retrySnapshot = "snapshot"
)

// pendingVolumes are the volumes whose attach is being retried.
type pendingVolumes struct {
	// attempts is held for reading by each attempt and for writing by a detach, so that an
	// attempt does not attach a volume that was detached after the attempt had read it.
	attempts sync.RWMutex
	names    sync.Map // by volume id
}

// Recover reattaches the volumes that this host held when its previous gateway process ended. It
// returns when each volume has been tried once or ctx ends. Until then, opens wait.
func (g *Gateway) Recover(ctx context.Context) {
	defer close(g.recovered)
	var rep *pb.QueryReply
	g.cfg.Retries.Run(ctx, retry.Work{Kind: retryVolume}, func() (err error) {
		if rep, err = g.cfg.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volumes{Volumes: true}, HolderHost: g.cfg.Host}); err != nil {
			return fmt.Errorf("cannot query the volumes that this host held: %w", err)
		}
		return nil
	})
	if ctx.Err() != nil {
		return
	}
	var wg sync.WaitGroup
	g.showAgain(ctx, &wg)
	for _, v := range rep.Volumes {
		if g.holds(v) {
			g.survivors.inherit(v)
			wg.Go(func() { g.reattach(ctx, v) })
		}
	}
	wg.Wait()
}

// holds reports whether metadata assigns a volume to this host, other than for maintenance.
func (g *Gateway) holds(v *pb.Volume) bool {
	return v.HolderHost == g.cfg.Host && v.HolderSession != "" && !v.Maintenance
}

// reattach makes one attempt to attach a volume that this host holds, and after a failure
// continues in the background.
func (g *Gateway) reattach(ctx context.Context, held *pb.Volume) {
	if _, running := g.pending.names.LoadOrStore(held.Id, held.Name); running {
		return
	}
	id, first := held.Id, true
	repeat := g.cfg.Retries.Try(ctx, retry.Work{Kind: retryVolume, Name: held.Name}, func() (err error) {
		g.pending.attempts.RLock()
		defer g.pending.attempts.RUnlock()
		if !first {
			if held, err = g.heldNow(ctx, id); held == nil {
				return err
			}
		}
		first = false
		if held.Borrowed && g.cfg.Alone && held.HolderSession != g.session {
			return g.giveBack(ctx, held)
		}
		_, err = g.keep(ctx, &pb.Attach{Volume: held.Name, Again: true})
		if status.Of(err) == status.Fenced { // it may have been detached since it was read
			if now, err := g.heldNow(ctx, id); now == nil {
				return err
			}
		}
		return err
	})
	if repeat == nil {
		g.pending.names.Delete(id)
		return
	}
	go func() { // it ends with ctx, or at its next attempt after Close
		defer g.pending.names.Delete(id)
		repeat()
	}()
}

// finishHandOver attaches a volume that was handed over to this gateway by a command that then
// ended. If it fails, the leader names the volume again.
func (g *Gateway) finishHandOver(l *pb.Lease) {
	known := func(v *pb.Volume) bool { // it is being attached, or detached
		g.mu.Lock()
		defer g.mu.Unlock()
		old := g.volumes[v.Name]
		return g.attaching[v.Name] != nil || old != nil && uint32(old.epoch) >= l.Epoch
	}
	ctx, cancel := context.WithTimeout(g.ctx, lendWait)
	defer cancel()
	v, _ := g.heldNow(ctx, l.VolumeId)
	if v == nil || known(v) {
		return
	}
	// Ask again: a detach that has ended since the first answer has been committed before this one.
	if v, _ = g.heldNow(ctx, l.VolumeId); v.GetEpoch() == l.Epoch && v.HolderSession == g.session {
		g.reattach(g.ctx, v)
	}
}

// heldNow reads a volume from the metadata. It returns nil if this gateway is not to serve it.
func (g *Gateway) heldNow(ctx context.Context, id uint64) (*pb.Volume, error) {
	if g.ctx.Err() != nil {
		return nil, nil
	}
	v, err := g.lookUp(ctx, fmt.Sprintf("id:%d", id))
	if v == nil || !g.holds(v) {
		return nil, err
	}
	return v, nil
}

// lookUp reads a volume from the metadata. It returns nil without an error if there is none.
func (g *Gateway) lookUp(ctx context.Context, name string) (*pb.Volume, error) {
	rep, err := g.cfg.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: name}})
	if status.Of(err) == status.NotFound || err == nil && len(rep.Volumes) != 1 {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return rep.Volumes[0], nil
}

// attached reports whether a volume has a running engine here.
func (g *Gateway) attached(name string) bool {
	v, err := g.Volume(name)
	return err == nil && v.State() != volume.Ended
}

// whyPending returns why a pending volume is not attached, or nil if it is not pending.
func (g *Gateway) whyPending(name string) error {
	if name == "" || g.attached(name) {
		return nil
	}
	return g.cfg.Retries.Err(retry.Work{Kind: retryVolume, Name: name})
}

// pendingTroubles lists the pending volumes for the heartbeat.
func (g *Gateway) pendingTroubles() (out []*pb.VolumeTrouble) {
	for id, name := range g.pending.names.Range {
		if err := g.whyPending(name.(string)); err != nil {
			out = append(out, &pb.VolumeTrouble{VolumeId: id.(uint64), NotServing: "the attach failed and is being retried: " + err.Error()})
		}
	}
	return out
}

// detachPending detaches a pending volume in the metadata.
func (g *Gateway) detachPending(ctx context.Context, name string) error {
	g.pending.attempts.Lock()
	defer g.pending.attempts.Unlock()
	if g.attached(name) {
		return status.Errorf(status.Conflict, "volume %s has just been reattached on host %s; retry", name, g.cfg.Host)
	}
	v, err := g.lookUp(ctx, name)
	if v == nil || !g.holds(v) {
		return err
	}
	defer g.cfg.Retries.Wake()
	g.survivors.set(name, noClient)
	return g.giveBack(ctx, v)
}

// Recovered returns a channel that is closed when Recover has ended.
func (g *Gateway) Recovered() <-chan struct{} { return g.recovered }

// Keeps reports whether a volume is attached here for a user or VM, or may be about to be
// attached again after a restart.
func (g *Gateway) Keeps(name string) bool {
	select {
	case <-g.recovered:
	default:
		return true
	}
	g.mu.Lock()
	v := g.volumes[name]
	kept := v != nil && v.kept && v.State() != volume.Ended
	g.mu.Unlock()
	return kept || g.whyPending(name) != nil
}

// UndoAttach detaches a volume whose attach has failed with cause, and returns the error for the
// caller. After a timeout the volume stays attached: it serves when its stores, or its key
// service, answer.
func (g *Gateway) UndoAttach(ctx context.Context, name string, cause error) error {
	var err error
	switch {
	case mayBeDone(ctx, cause):
		if g.attached(name) {
			return fmt.Errorf("%w; it stays attached on host %s, which keeps trying", cause, g.cfg.Host)
		}
	case g.attached(name):
		if v, _ := g.Volume(name); v != nil && v.keysRefused() {
			err = g.Release(ctx, name, false)
		}
	default: // the metadata may have attached it before the failure
		var v *pb.Volume
		v, err = g.lookUp(ctx, name)
		g.mu.Lock()
		busy := g.attaching[name] != nil
		g.mu.Unlock()
		if v != nil && g.holds(v) && v.HolderSession == g.session && !busy && !g.attached(name) {
			err = g.giveBack(ctx, v)
		}
	}
	if err != nil {
		return fmt.Errorf("%w; it may still be attached on host %s (%v); run `cairn volume detach %s`", cause, g.cfg.Host, err, name)
	}
	return cause
}

// keysRefused reports whether the volume has failed to open its keys.
func (v *Volume) keysRefused() bool {
	select {
	case <-v.refused():
		return true
	default:
		return false
	}
}
