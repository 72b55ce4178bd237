package gateway

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/linux"
)

const tickEvery = 50 * time.Millisecond

// tickLoop lets time pass for every engine and drops the exports of those that
// have ended. Those that rest have their ticks together, and seldom.
func (g *Gateway) tickLoop() {
	told := map[*Volume]bool{}
	var shares sharing
	for next := time.Now(); g.awaitTick(); {
		all := !time.Now().Before(next)
		if all {
			next = time.Now().Add(linux.UntilNext(volume.RestingTick) - time.Millisecond)
		}
		g.asleep.Store(true) // before the looks: who stops resting behind his has to wake the loop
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
		for _, v := range g.withoutExports() { // they have no exports to drop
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

// awaitTick reports whether the gateway is still open at the next tick.
func (g *Gateway) awaitTick() bool {
	if g.asleep.Load() {
		select {
		case <-time.After(linux.UntilNext(volume.RestingTick)):
			return true
		case <-g.stirred:
			g.asleep.Store(false)
		case <-g.ctx.Done():
		}
	}
	return linux.Sleep(g.ctx, linux.UntilNext(tickEvery)) == nil
}

// stir tells the tick loop that a volume does not rest.
func (g *Gateway) stir() {
	if g.asleep.Load() {
		select {
		case g.stirred <- struct{}{}:
		default:
		}
	}
}

// tick reports whether the volume needs the next one too.
func (v *Volume) tick(resting bool, tick *volume.Tick) (busy bool) {
	if resting || !v.resting.Load() {
		v.extend()
		v.step(tick)
		v.followAddr()
	}
	return !v.resting.Load()
}

// tellStale logs what comparing the copies has found since the last time.
func (v *Volume) tellStale() {
	v.mu.Lock()
	n := v.engine.Stale() - v.stale
	v.stale += n
	v.mu.Unlock()
	if n > 0 {
		v.g.log.Warn("a copy had lost blocks without an error, and gets them again: its disk should go", "volume", v.name, "blocks", n)
	}
}

// followAddr dials again where a store has another address or host.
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
