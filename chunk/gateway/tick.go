// This file drives the timers of all engines.

package gateway

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
)

const tickEvery = 50 * time.Millisecond

// tickLoop sends ticks to every engine and closes the exports of those that have ended. Idle
// engines are ticked together and less often.
func (g *Gateway) tickLoop() {
	told := map[*Volume]bool{}
	var shares sharing
	for next := time.Now(); g.awaitTick(); {
		all := !time.Now().Before(next)
		if all {
			next = time.Now().Add(linux.UntilNext(volume.RestingTick) - time.Millisecond)
		}
		g.asleep.Store(true) // set before the checks, so that a volume that becomes busy after its check wakes the loop
		busy := false
		mine := g.Volumes()
		tick := &volume.Tick{Beside: len(mine)}
		exported := append(mine, g.Shown()...)
		for _, v := range exported {
			switch {
			case v.State() != volume.Ended:
				busy = v.tick(all, tick) || busy
			case !told[v]:
				told[v] = true
				g.cfg.OnClosed(v.name)
			}
		}
		for _, v := range g.withoutExports() { // these have no exports to close
			if v.State() != volume.Ended {
				busy = v.tick(all, tick) || busy
			}
		}
		if all || shares.on {
			shares.step(mine)
		}
		g.asleep.Store(!busy && !shares.on)
		for v := range told {
			if !slices.Contains(exported, v) {
				delete(told, v)
			}
		}
	}
}

// awaitTick waits for the next tick and reports whether the gateway is still open.
func (g *Gateway) awaitTick() bool {
	if g.asleep.Load() {
		select {
		case <-time.After(linux.UntilNext(volume.RestingTick)):
			return true
		case <-g.wakeTicks:
			g.asleep.Store(false)
		case <-g.ctx.Done():
		}
	}
	return linux.Sleep(g.ctx, linux.UntilNext(tickEvery)) == nil
}

// wakeTickLoop notifies the tick loop that a volume has become busy.
func (g *Gateway) wakeTickLoop() {
	if g.asleep.Load() {
		select {
		case g.wakeTicks <- struct{}{}:
		default:
		}
	}
}

// tick ticks the volume if it is due, and reports whether it needs the next tick too.
func (v *Volume) tick(resting bool, tick *volume.Tick) (busy bool) {
	if resting || !v.resting.Load() {
		v.extend()
		v.step(tick)
		v.followAddr()
		if time.Duration(v.leased.Load()) > linux.SinceBoot() && v.awaitsRenewal() { // metadata responds, but the engine has no lease
			v.g.RenewNow()
		}
	}
	return !v.resting.Load()
}

// followAddr reconnects the links to stores whose address or host has changed.
func (v *Volume) followAddr() {
	v.mu.Lock()
	defer v.mu.Unlock()
	var moved []volume.LinkAction
	for _, p := range v.peers {
		if p == nil || p.local != nil || p.link == nil || p.live && v.engine.Reachable(p.replica) {
			continue
		}
		if r := v.engine.Replica(p.replica); r.Addr != p.addr || r.Host != p.host {
			p.addr, p.host = r.Addr, r.Host
			moved = append(moved, volume.LinkAction{Replica: p.replica, Open: true})
		}
	}
	v.links.add(moved)
}
