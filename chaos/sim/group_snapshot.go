package sim

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/pb"
)

// group is an atomic snapshot of the volume and one of its clones, taken as the cairn command takes
// it: both are frozen before either is released, and one log entry names both. The clone's snapshot
// is checked by reading a clone of it.
type group struct {
	b        *controller
	name     string
	clone    *clone
	parts    [2]*part // the volume, the clone
	snapshot *snapshot
	shows    [][]uint64        // possible values of the volume's registers while both were frozen
	cells    []map[uint64]bool // the same for the clone; nil until both are frozen
	broken   bool
}

// part is one volume of a group.
type part struct {
	a        *attachment
	freeze   *volume.Freeze
	cut      *pb.Cut // nil until frozen
	released bool
}

// group starts I/O on a clone and takes the group snapshot once the clone is being served.
func (b *controller) group(c *clone) {
	b.use(c)
	until := b.w.now + cutWait
	var wait func()
	wait = func() {
		a, s := b.serving(), c.session
		switch {
		case a == nil || s == nil || b.w.now > until || b.busy() || b.w.faults.healed || len(b.w.check.living()) >= b.w.maxSnapshots():
		case s.a == nil || s.a.e.State() != volume.Serving:
			b.w.after(5*ms, wait)
		default:
			b.cutter, b.cutting = a, b.w.now+2*cutWait
			b.taken++
			g := &group{b: b, name: fmt.Sprintf("s%d", b.taken), clone: c, parts: [2]*part{{a: a}, {a: s.a}}}
			b.w.note("operator", "group snapshot", func() string { return g.name + " with " + c.name })
			for _, p := range g.parts {
				g.prepare(p)
			}
		}
	}
	wait()
}

func (g *group) prepare(p *part) {
	a, w := p.a, g.b.w
	op := &pb.PrepareSnapshot{VolumeId: uint64(a.id), Epoch: a.epoch, Current: uint32(a.e.Top())}
	a.g.agent.do(&pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: op}}, func(res *pb.Result, err error) {
		if err != nil || g.broken || a.dead {
			g.giveUp()
			return
		}
		inv := w.tick()
		p.freeze = &volume.Freeze{Volume: res.Volume, Until: a.g.now() + cutWait}
		if a.cuts == nil {
			a.cuts = map[*volume.Freeze]func(volume.FreezeNews){}
		}
		a.cuts[p.freeze] = func(n volume.FreezeNews) { g.onFreeze(p, inv, n) }
		a.step(p.freeze)
	})
}

// onFreeze handles a state change of one part's freeze.
func (g *group) onFreeze(p *part, inv uint64, n volume.FreezeNews) {
	switch {
	case n.State == volume.FreezeHeld:
		p.cut = &pb.Cut{VolumeId: uint64(p.a.id), Layer: uint32(n.Layer), SizeBytes: n.Size, Marks: n.Marks}
		if p == g.parts[0] {
			g.snapshot = g.b.w.check.cutHeld(inv, n)
		}
		if !g.broken && g.parts[0].cut != nil && g.parts[1].cut != nil {
			g.b.w.after(g.b.w.span(0, 20*ms), g.capture)
		}
	case n.State == volume.FreezeGivenUp || n.Late || g.cells == nil:
		g.giveUp()
	default:
		if p.released = true; !g.broken && g.parts[0].released && g.parts[1].released {
			g.commit()
		}
	}
}

// capture records the content of both volumes while both are frozen, and releases them.
func (g *group) capture() {
	now := g.b.w.tick()
	for _, r := range g.b.w.check.order {
		g.shows = append(g.shows, r.candidates(now, now))
	}
	g.cells = copySets(g.clone.may)
	g.release()
}

func (g *group) release() {
	for _, p := range g.parts {
		if p.freeze != nil {
			p.a.g.later(g.b.w.span(0, 5*ms), func() { p.a.step(&volume.Release{Freeze: p.freeze}) })
		}
	}
}

// giveUp leaves the layers unnamed. The next attach or snapshot deletes them.
func (g *group) giveUp() {
	g.broken = true
	g.release()
	g.b.cutOver(g.parts[0].a)
}

func (g *group) commit() {
	b, s := g.b, g.snapshot
	s.name = g.name
	b.w.check.wanted = append(b.w.check.wanted, s)
	b.ask(&pb.Command{Op: &pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{Name: g.name, Cuts: []*pb.Cut{g.parts[0].cut, g.parts[1].cut}}}}, func(err error) {
		if b.cutOver(g.parts[0].a); err != nil {
			return
		}
		b.w.stats.Groups++
		for i := range s.shows {
			x := &s.shows[i]
			if x.ids = slices.DeleteFunc(x.ids, func(id uint64) bool { return !slices.Contains(g.shows[i], id) }); len(x.ids) == 0 {
				b.w.violate("P1", "group snapshot %s does not show the moment at which both volumes were frozen: %s", g.name, b.w.check.order[i])
			}
		}
		b.show(s)
		if len(b.w.livingClones()) <= maxClones {
			b.cloneOf(g.clone.name, g.name, &clone{w: b.w, name: "of-" + g.name, of: g.clone.of, flat: g.clone.flat, may: g.cells, durable: copySets(g.cells)})
		}
	})
}
