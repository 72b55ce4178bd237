package gateway

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A maintenance session repairs a volume nobody has attached: members that are
// out, copies to be made elsewhere. It is an ordinary attach without exports,
// which anybody's attach ends; the metadata leader says which volumes need one.
const (
	maintainAtOnce = 2                // of a host
	maintainLook   = time.Second      // between looks whether all is well
	maintainMost   = 20 * time.Minute // then others have their turn
)

// keepHints keeps the relocations that placement proposes, for the sessions that begin.
func (g *Gateway) keepHints(ws []*pb.VolumeWishes) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.hints = map[uint64]*pb.VolumeWishes{}
	for _, w := range ws {
		g.hints[w.VolumeId] = w
	}
}

// maintain begins sessions for the volumes that the metadata leader has named.
func (g *Gateway) maintain(names []string) {
	for _, name := range names {
		g.mu.Lock()
		begin := !g.closed && len(g.maintained) < maintainAtOnce && g.volumes[name] == nil && g.attaching[name] == nil
		if _, ok := g.maintained[name]; ok {
			begin = false
		}
		if begin {
			g.maintained[name] = nil
			g.wg.Go(func() { g.maintainOne(name) })
		}
		g.mu.Unlock()
	}
}

func (g *Gateway) maintainOne(name string) {
	err := g.repair(name)
	g.mu.Lock()
	v := g.maintained[name]
	delete(g.maintained, name)
	g.mu.Unlock()
	if v != nil {
		v.close()
	}
	if err != nil && g.ctx.Err() == nil && status.Of(err) != status.Held {
		g.log.Warn("volume not repaired", "volume", name, "err", err)
	}
}

// repair attaches a volume, waits until nothing is left to do, and releases it.
func (g *Gateway) repair(name string) error {
	ctx, cancel := context.WithTimeout(g.ctx, maintainMost)
	defer cancel()
	v, err := g.write(ctx, &pb.Attach{Volume: name, Maintenance: true}, nil)
	if err != nil {
		return err
	}
	g.mu.Lock()
	g.maintained[name] = v
	hints := g.hints[uint64(v.id)]
	g.mu.Unlock()
	if hints != nil {
		v.step(&volume.Hints{Moves: hints.Wishes})
	}
	g.log.Info("repairing a volume that is not attached", "volume", name, "epoch", v.epoch)
	v.verifyKeys(ctx)
	for ctx.Err() == nil {
		select {
		case <-v.ended: // somebody has attached it
			return nil
		case <-ctx.Done():
		case <-time.After(maintainLook):
			if in := v.Info(); in.State == volume.Serving && in.Repairing == "" {
				return g.endMaintenance(v)
			}
		}
	}
	return g.endMaintenance(v)
}

// endMaintenance releases the volume; what cannot be flushed now is left to the next attach.
func (g *Gateway) endMaintenance(v *Volume) error {
	ctx, cancel := context.WithTimeout(g.ctx, lendWait)
	defer cancel()
	v.step(&volume.Detach{})
	select {
	case <-v.ended:
		v.wg.Wait()
		return v.detachErr()
	case <-ctx.Done():
		return status.Errorf(status.Timeout, "it is not released in time: %s", v.Info().Why)
	}
}

// withoutExports lists the volumes under maintenance, or being recovered, for the renewal
// of their epochs.
func (g *Gateway) withoutExports() []*Volume {
	g.mu.Lock()
	defer g.mu.Unlock()
	out := slices.AppendSeq(slices.Collect(maps.Keys(g.recovering)), maps.Values(g.maintained))
	return slices.DeleteFunc(out, func(v *Volume) bool { return v == nil })
}
