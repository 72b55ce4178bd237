package sim

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/pb"
)

// controller plays the operator and the hosts' own recovery: whenever the volume is detached, it
// attaches it somewhere.
type controller struct {
	w       *world
	drained map[string]bool   // hosts, from the time the drain is requested
	turns   map[string][]bool // hosts with a drain or resume in flight, and the requests queued behind it
	wanted  []int             // replica counts of requests in flight
	asked   int               // command counter, for session names
	asking  bool
	idleAt  time.Duration // since when the volume is detached; 0 if attached
	cutter  *attachment   // the attachment that is taking a snapshot, or nil
	cutting time.Duration // deadline of that snapshot
	taken   int           // snapshot counter, for names
	rolling bool          // keep the volume detached for a rollback
}

const lookEvery = 50 * time.Millisecond

// boot creates the cluster and its only volume.
func (w *world) boot() {
	b := &controller{w: w, drained: map[string]bool{}, turns: map[string][]bool{}}
	w.operator = b
	ready := false
	hosts, cpus := 0, uint32(0)
	if w.vms != nil {
		cpus = vmsOnHost
	}
	for _, n := range w.nodes[:len(w.gates)] {
		b.do(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: n.host, DataAddr: n.host + ":1", Cpus: cpus, KeepsTags: true, Features: w.features(n), Wraps: map[string]string{secretNames[0]: "1", secretNames[1]: "1"}}}}}, func() {
			for _, n := range w.gates[n.index].stores() {
				n.start()
			}
			hosts++
		})
	}
	stores := func() bool { return hosts == len(w.gates) && w.meta.idle() }
	if !w.runUntil(time.Minute, stores) {
		w.violate("sim", "cannot register the hosts")
		return
	}
	make := &pb.CreateVolume{Name: volumeName, SizeBytes: cmp.Or(w.shape.size, volumeBytes), Replicas: uint32(w.shape.replicas), ChunkBytes: chunkBytes,
		Tenant: w.tenant(), Thick: w.shape.thick}
	if w.shape.large {
		make.SizeBytes = largeVolumeBytes
	}
	if w.secrets != nil && !w.secrets.beginsPlain() {
		make.WrappedBy = secretNames[0]
	}
	b.do(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: make}}, func() { ready = true })
	if !w.runUntil(time.Minute, func() bool { return ready }) {
		w.violate("sim", "cannot create the volume")
		return
	}
	for _, g := range w.gates {
		g.start()
	}
	b.keepAttached()
	if w.secrets != nil {
		w.secrets.rekeys()
	}
	if w.vms != nil {
		w.vms.boot()
	}
	if w.tasks != nil {
		w.tasks.boot()
	}
}

// do commits an operator command that the metadata service must accept.
func (b *controller) do(cmd *pb.Command, then func()) {
	b.ask(cmd, func(err error) {
		if err != nil {
			b.w.violate("P8", "the metadata service rejected an operator command: %v", err)
			return
		}
		then()
	})
}

// keepAttached periodically checks that the volume is attached, and attaches it if not.
func (b *controller) keepAttached() {
	w := b.w
	w.after(lookEvery, func() {
		b.keepAttached()
		v := w.meta.volume()
		for _, g := range w.gates {
			if g.attaching || g.a != nil && g.a.epoch >= v.Epoch && g.a.e.State() != volume.Ended {
				b.idleAt = 0
				return
			}
		}
		b.idleAt = cmp.Or(b.idleAt, w.now)
		if b.asking || b.rolling || w.now-b.idleAt < 200*time.Millisecond {
			return
		}
		b.take(v)
	})
}

// take attaches the volume on an available gateway, preferring its previous holder.
func (b *controller) take(v *pb.Volume) {
	w := b.w
	able := slices.DeleteFunc(slices.Clone(w.gates), func(g *gateway) bool {
		return !g.up || g.pausedUntil > w.now || g.agent.blockedUntil > w.now
	})
	if len(able) == 0 {
		return
	}
	g := able[w.rng.IntN(len(able))]
	for _, o := range able {
		if o.host == v.HolderHost && w.chance(2) {
			g = o
		}
	}
	b.attach(g, v.HolderHost != g.host)
}

func (b *controller) attach(g *gateway, takeover bool) {
	b.asking = true
	b.w.note("operator", "attach", func() string { return "on " + g.host })
	life := g.life
	g.attach(takeover, true, func(error) { b.asking = false })
	b.w.after(25*time.Second, func() { // the process may be gone
		if g.life != life {
			b.asking = false
		}
	})
}

// started handles the start of a gateway process, which reattaches the volume if its host held it.
func (b *controller) started(g *gateway) {
	b.asking = false
	g.later(b.w.span(time.Millisecond, 50*time.Millisecond), func() {
		if v := b.w.meta.volume(); v != nil && v.HolderHost == g.host && v.HolderSession != g.session && !v.Maintenance {
			g.attach(false, true, func(error) {})
		}
	})
}

// serving returns the attachment of the newest epoch, if it serves.
func (b *controller) serving() *attachment {
	v := b.w.meta.volume()
	for _, g := range b.w.gates {
		if g.up && g.a != nil && g.a.epoch == v.GetEpoch() && g.a.e.State() == volume.Serving && g.pausedUntil <= b.w.now {
			return g.a
		}
	}
	return nil
}

// drain starts or ends the drain of a host.
func (b *controller) drain(n *node, on bool) {
	if on {
		b.drained[n.host] = true
	}
	if _, asked := b.turns[n.host]; asked { // queue it, or the later request might commit first
		b.turns[n.host] = append(b.turns[n.host], on)
		return
	}
	b.turns[n.host] = nil
	b.w.note("operator", "drain", func() string { return fmt.Sprintf("%s %v", n.host, on) })
	b.do(&pb.Command{Op: &pb.Command_SetHost{SetHost: &pb.SetHost{Host: n.host, Drained: on}}}, func() {
		if !on {
			delete(b.drained, n.host)
		}
		then := b.turns[n.host]
		delete(b.turns, n.host)
		if len(then) > 0 {
			b.drain(n, then[len(then)-1])
		}
	})
}

// copies changes the volume's replica count.
func (b *controller) copies(n int) {
	b.w.note("operator", "replicas", func() string { return fmt.Sprint(n) })
	b.wanted = append(b.wanted, n)
	b.do(&pb.Command{Op: &pb.Command_SetReplicas{SetReplicas: &pb.SetReplicas{Volume: volumeName, Replicas: uint32(n)}}}, func() {
		at := slices.Index(b.wanted, n)
		b.wanted = slices.Delete(b.wanted, at, at+1)
	})
}

// hint passes the writer a move suggested by the scheduler. The move may be impossible.
func (b *controller) hint(f Fault) {
	a, chunks := b.serving(), b.w.meta.chunks()
	if a == nil || len(chunks) == 0 {
		return
	}
	c := chunks[int(f.Arg)%len(chunks)]
	from, to := c.Stores[int(f.Arg>>8)%len(c.Stores)], b.w.nodes[f.Host].id
	b.w.note("operator", "wish", func() string { return fmt.Sprintf("chunk %d from %x to %s", c.Index, from[:1], b.w.nodes[f.Host].host) })
	a.step(&volume.Hints{Moves: []*pb.ChunkWish{{Index: c.Index, From: from, To: to[:]}}})
}

// handOver has the writer hand the volume over to another gateway.
func (b *controller) handOver(to *gateway) {
	if a := b.serving(); a != nil && a.g != to && to.up {
		b.w.note("operator", "hand over", func() string { return "to " + to.host })
		a.step(&volume.HandOver{Host: to.host, Session: to.session})
		b.w.after(5*time.Second, func() { a.step(&volume.HandOver{}) }) // cancel the handover if it has not happened by then
	}
}

// handedOver attaches the volume on the new holder, unless its process has restarted.
func (b *controller) handedOver(op *pb.HandOver) {
	for _, g := range b.w.gates {
		if g.up && g.session == op.Session {
			b.attach(g, false)
		}
	}
}
