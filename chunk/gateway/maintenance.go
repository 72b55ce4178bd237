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

// This file implements maintenance sessions, which repair detached volumes: they resync members,
// rebuild replicas and merge deleted layers. A session is an ordinary attach without an export, and
// any other attach ends it. The metadata leader decides which volumes need one.
const (
	maintainAtOnce = 2                // sessions per host
	maintainLook   = time.Second      // interval of checks whether the repair is complete
	maintainMost   = 20 * time.Minute // maximum duration, so that other volumes get a turn
)

// keepHints stores the placement hints for sessions that start later.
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
		v := g.volumes[name] // a fenced volume stays listed, so that its clients get an error
		attached := v != nil && v.State() != volume.Ended || g.attaching[name] != nil
		begin := !g.closed && len(g.maintained) < maintainAtOnce && !attached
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
		g.log.Warn("cannot repair volume", "volume", name, "err", err)
	}
}

// repair attaches a volume, waits until nothing is left to do, and releases it.
func (g *Gateway) repair(name string) error {
	ctx, cancel := context.WithTimeout(g.ctx, maintainMost)
	defer cancel()
	v, err := g.becomeWriter(ctx, &pb.Attach{Volume: name, Maintenance: true}, nil)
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
	g.log.Info("repairing a detached volume", "volume", name, "epoch", v.epoch)
	v.verifyKeys(ctx)
	for ctx.Err() == nil {
		select {
		case <-v.ended: // another attach has taken it
			return nil
		case <-ctx.Done():
		case <-time.After(maintainLook):
			if in := v.Info(); in.State == volume.Serving && in.Repairing == "" && (!in.Merging || in.MergeWhy != "") {
				return g.endMaintenance(v)
			}
		}
	}
	return g.endMaintenance(v)
}

// endMaintenance releases the volume. Anything that cannot be flushed now is left to the next
// attach.
func (g *Gateway) endMaintenance(v *Volume) error {
	ctx, cancel := context.WithTimeout(g.ctx, lendWait)
	defer cancel()
	v.step(&volume.Detach{})
	select {
	case <-v.ended:
		v.wg.Wait()
		return v.detachErr()
	case <-ctx.Done():
		return status.Errorf(status.Timeout, "timed out releasing the volume: %s", v.Info().Why)
	}
}

// withoutExports returns the volumes under maintenance or recovery, whose epochs must also be
// renewed.
func (g *Gateway) withoutExports() []*Volume {
	g.mu.Lock()
	defer g.mu.Unlock()
	out := slices.AppendSeq(slices.Collect(maps.Keys(g.recovering)), maps.Values(g.maintained))
	return slices.DeleteFunc(out, func(v *Volume) bool { return v == nil })
}
