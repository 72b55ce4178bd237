package gateway

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements maintenance sessions, which repair unserved volumes: they resync members,
// rebuild replicas, rewrite damaged blocks and merge deleted layers. A session is an ordinary attach
// without an export, and any other attach ends it. The metadata leader decides which volumes need one.
//
// A repair may be impossible for a long time, for example while no store can take a replica. Its
// session then stays, so that it continues as soon as it can, but does not hold up other volumes.
const (
	maintainAtOnce = 4                // active sessions per host; the leader keeps half of them for last replicas
	maintainKept   = 64               // sessions per host, including the stalled ones
	maintainStall  = 5 * time.Second  // time without progress after which a session is stalled
	maintainLook   = time.Second      // interval of checks whether the repair is complete
	maintainMost   = 20 * time.Minute // maximum duration, so that other volumes get a turn
)

// repairSession is one maintenance session. Gateway.mu guards its fields.
type repairSession struct {
	v        *Volume            // nil while it is being attached
	advanced time.Duration      // when it began or last made progress
	end      context.CancelFunc // nil once it has been asked to make room
	standsIn bool               // for a silent holder
}

// attached returns the volume of a session, or nil.
func (s *repairSession) attached() *Volume {
	if s == nil {
		return nil
	}
	return s.v
}

// activeRepairs counts the sessions that are not stalled. The caller holds g.mu.
func (g *Gateway) activeRepairs() (n uint32) {
	now := linux.SinceBoot()
	for _, s := range g.maintained {
		if now-s.advanced < maintainStall {
			n++
		}
	}
	return n
}

// makeRoomForRepair ends the session that has been stalled longest, if no more can be kept. The
// caller holds g.mu.
func (g *Gateway) makeRoomForRepair() {
	kept := slices.DeleteFunc(slices.Collect(maps.Values(g.maintained)), func(s *repairSession) bool { return s.end == nil })
	if len(kept) >= maintainKept {
		s := slices.MinFunc(kept, func(a, b *repairSession) int { return cmp.Compare(a.advanced, b.advanced) })
		s.end()
		s.end = nil
	}
}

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
		if !g.closed && !attached && g.maintained[name] == nil && g.activeRepairs() < maintainAtOnce {
			g.makeRoomForRepair()
			ctx, end := context.WithTimeout(g.ctx, maintainMost)
			s := &repairSession{advanced: linux.SinceBoot(), end: end}
			g.maintained[name] = s
			g.wg.Go(func() {
				defer end()
				g.maintainOne(ctx, name, s)
			})
		}
		g.mu.Unlock()
	}
}

func (g *Gateway) maintainOne(ctx context.Context, name string, s *repairSession) {
	err := g.repair(ctx, name, s)
	g.mu.Lock()
	v := s.v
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
func (g *Gateway) repair(ctx context.Context, name string, s *repairSession) error {
	if err := g.checkHolderGone(ctx, name); err != nil {
		return err
	}
	v, err := g.becomeWriter(ctx, &pb.Attach{Volume: name, Maintenance: true}, nil)
	if err != nil {
		return err
	}
	g.mu.Lock()
	s.v = v
	vouched := !s.standsIn
	hints := g.hints[uint64(v.id)]
	g.mu.Unlock()
	if hints != nil {
		v.step(&volume.Hints{Moves: hints.Wishes})
	}
	g.log.Info("repairing a detached volume", "volume", name, "epoch", v.epoch)
	v.verifyKeys(ctx)
	for done := uint64(0); ctx.Err() == nil; {
		select {
		case <-v.ended: // another attach has taken it
			return nil
		case <-ctx.Done():
		case <-time.After(maintainLook):
			in := v.Info()
			if !vouched && in.State == volume.Serving {
				vouched = v.noneIntact.Load() || v.confirmWrites(ctx) == nil
			}
			merging := in.Merging && in.MergeWhy == ""
			if vouched && in.State == volume.Serving && in.Repairing == "" && !in.Healing && !merging {
				return g.endMaintenance(v)
			}
			if steps := in.Stats.RepairSteps + in.Stats.Repaired; steps != done || merging && in.State == volume.Serving {
				done = steps
				g.mu.Lock()
				s.advanced = linux.SinceBoot()
				g.mu.Unlock()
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
	out := slices.Collect(maps.Keys(g.recovering))
	for _, s := range g.maintained {
		if s.v != nil {
			out = append(out, s.v)
		}
	}
	return out
}
