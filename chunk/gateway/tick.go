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
	for n := 0; linux.Sleep(g.ctx, tickEvery) == nil; n++ {
		all := n%int(volume.RestingTick/tickEvery) == 0
		mine := g.Volumes()
		exported := append(mine, g.Shown()...)
		for _, v := range exported {
			switch {
			case v.State() != volume.Ended:
				v.tick(all)
			case !told[v]:
				told[v] = true
				g.cfg.OnClosed(v.name)
			}
		}
		for _, v := range g.withoutExports() { // they have no exports to drop
			if v.State() != volume.Ended {
				v.tick(all)
			}
		}
		if all || shares.on {
			shares.step(mine)
		}
		for v := range told {
			if !slices.Contains(exported, v) {
				delete(told, v)
			}
		}
	}
}

func (v *Volume) tick(resting bool) {
	if resting || !v.resting.Load() {
		v.extend()
		v.step(&volume.Tick{})
		v.followAddr()
	}
}

// followAddr dials anew where a lost replica's host has moved.
func (v *Volume) followAddr() {
	v.mu.Lock()
	defer v.mu.Unlock()
	var moved []volume.LinkAction
	for _, p := range v.peers {
		if p == nil || p.local != nil || p.link == nil || p.live {
			continue
		}
		if r := v.engine.Replica(p.replica); r.Addr != p.addr {
			p.addr = r.Addr
			moved = append(moved, volume.LinkAction{Replica: p.replica, Open: true})
		}
	}
	v.links.add(moved)
}
