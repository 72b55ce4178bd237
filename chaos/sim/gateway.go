// This file simulates a gateway process: its clock, attachments, heartbeats and metadata calls.

package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	tickEvery  = 50 * time.Millisecond
	renewEvery = 2 * time.Second
)

// clock is the CLOCK_BOOTTIME of one host. It has its own offset and drifts against simulated time.
// It keeps running while a process is stopped.
type clock struct {
	zero  time.Duration
	drift float64 // −0.025 to 0.025
}

func newClock(w *world) clock {
	return clock{zero: w.span(0, time.Hour), drift: float64(w.rng.IntN(51)-25) / 1000}
}

func (c clock) at(t time.Duration) time.Duration {
	return c.zero + t + time.Duration(float64(t)*c.drift)
}

// until returns the simulated time from t until the clock reads moment.
func (c clock) until(moment, t time.Duration) time.Duration {
	return time.Duration(float64(moment-c.at(t))/(1+c.drift)) + time.Microsecond
}

// gateway is one gateway process. It mirrors chunk/gateway without goroutines.
type gateway struct {
	w     *world
	index int
	name  string
	host  string
	node  *node // the first store on the same host
	local bool  // the store shares the process, so both die together
	clock clock
	paths []*path // to each node
	agent *agent

	life        int
	up          bool
	session     string
	pausedUntil time.Duration
	awakeAt     time.Duration // when the last pause ended
	held        []func()      // events deferred until the pause ends
	a           *attachment
	views       []*view       // of snapshots
	sides       []*attachment // of clones, and of the volumes that tasks create
	cache       imageCache
	repairs     []*repairSession
	dead        bool // the machine never starts again
	attaching   bool
	vms         *vmHost // nil in runs without VMs
}

func newGateway(w *world, i int, local bool) *gateway {
	g := &gateway{w: w, index: i, name: fmt.Sprintf("gate-%d", i+1), host: w.nodes[i].host, node: w.nodes[i], local: local, clock: newClock(w)}
	for range w.nodes {
		g.paths = append(g.paths, &path{})
	}
	return g
}

func (g *gateway) now() time.Duration { return g.clock.at(g.w.now) }

// stores returns those of the gateway's host.
func (g *gateway) stores() []*node {
	return slices.DeleteFunc(slices.Clone(g.w.nodes), func(n *node) bool { return n.host != g.host })
}

// event runs f in the process. It defers f while the process is paused, and drops it if the process
// is down.
func (g *gateway) event(f func()) {
	switch {
	case !g.up:
	case g.pausedUntil > g.w.now:
		g.held = append(g.held, f)
	default:
		f()
	}
}

// later runs f in this process after d of simulated time, unless the process has restarted.
func (g *gateway) later(d time.Duration, f func()) {
	life := g.life
	g.w.after(d, func() {
		if g.life == life {
			g.event(f)
		}
	})
}

func (g *gateway) start() {
	if g.up || g.dead {
		return
	}
	if g.local && slices.ContainsFunc(g.stores(), func(n *node) bool { return !n.up() && !n.missing() }) { // to a volume, a store that opens later is like a remote one that is down
		life := g.life
		g.w.after(time.Millisecond, func() {
			if g.life == life {
				g.start()
			}
		})
		return
	}
	g.life++
	g.up, g.session = true, fmt.Sprintf("%s-%d", g.host, g.life)
	g.agent = newAgent(g.w, g.session, g.host, g.event)
	g.w.note(g.name, "start", func() string { return "session " + g.session })
	g.ticks()
	g.renews(g.life)
	g.w.operator.started(g)
	if g.vms != nil {
		g.vms.start()
	}
}

// kill ends the process. Its pending requests never complete.
func (g *gateway) kill() {
	if !g.up {
		return
	}
	g.w.note(g.name, "kill", func() string { return "" })
	if a := g.a; a != nil {
		a.abandon()
	}
	for _, v := range g.views {
		v.over = true
		if v.a != nil {
			v.a.abandon()
		}
	}
	g.agent.close()
	for _, a := range slices.Clone(g.sides) {
		a.abandon()
		if a.side != nil {
			a.side.end()
		}
	}
	for _, a := range g.repairing() {
		a.abandon()
	}
	g.views, g.sides, g.repairs, g.cache = nil, nil, nil, nil
	g.up, g.a, g.attaching, g.held, g.pausedUntil = false, nil, false, nil, 0
	g.life++
}

// pause stops the process, as SIGSTOP does.
func (g *gateway) pause(d time.Duration) {
	if !g.up || g.pausedUntil > g.w.now {
		return
	}
	g.pausedUntil = g.w.now + d
	life := g.life
	g.w.after(d, func() {
		if g.life != life {
			return
		}
		held := g.held
		g.held, g.pausedUntil, g.awakeAt = nil, 0, g.w.now
		for _, f := range held {
			if g.life == life {
				f()
			}
		}
	})
}

func (g *gateway) ticks() {
	g.later(tickEvery, func() {
		if a := g.a; a != nil && a.e.State() != volume.Ended {
			a.step(&volume.Tick{})
		}
		for _, a := range slices.Concat(g.sides, g.repairing()) {
			a.step(&volume.Tick{})
		}
		for _, v := range slices.Clone(g.views) {
			if v.a != nil {
				v.a.step(&volume.Tick{})
			}
		}
		g.ticks()
	})
}

func (g *gateway) renews(life int) {
	g.later(time.Duration(float64(renewEvery)/(1+g.clock.drift)), func() {
		g.renew()
		g.renews(life)
	})
}

// renew sends the host's heartbeat.
func (g *gateway) renew() {
	if g.w.healing != nil {
		g.heartbeat()
		return
	}
	for _, a := range append([]*attachment{g.a}, g.sides...) {
		if a != nil && a.e.State() != volume.Ended {
			g.renewOne(a)
		}
	}
	if g.vms != nil {
		g.vms.renew()
	}
	if g.w.tasks != nil {
		g.w.tasks.renew(g)
	}
}

func (g *gateway) renewOne(a *attachment) {
	req := &pb.RenewRequest{Host: g.host, Session: g.session, Leases: []*pb.Lease{{VolumeId: uint64(a.id), Epoch: a.epoch}}}
	sent := g.now()
	g.agent.renew(req, func(rep *pb.RenewReply) { a.renewed(rep, sent) })
}

// renewed applies an attachment's part of the reply to a heartbeat.
func (a *attachment) renewed(rep *pb.RenewReply, sent time.Duration) {
	if a.e.State() == volume.Ended {
		return
	}
	if slices.ContainsFunc(rep.Refused, func(l *pb.Lease) bool { return l.VolumeId == uint64(a.id) && l.Epoch == a.epoch }) {
		a.step(&volume.Fence{Why: "the volume was attached by another writer"})
		return
	}
	a.takeHints(rep)
	for _, v := range rep.Volumes {
		if v.Id != uint64(a.id) {
			continue
		}
		a.step(&volume.Refresh{Volume: v})
		if v.Cuts != a.e.Cuts() {
			a.refresh()
		}
	}
	if a.g.w.shape.leaseless {
		a.step(&volume.Lease{Asked: sent})
		return
	}
	a.lease = max(a.lease, sent+time.Duration(rep.LeaseMs)*time.Millisecond)
	a.step(&volume.Lease{Until: sent + time.Duration(rep.LeaseMs)*time.Millisecond})
}

func (a *attachment) takeHints(rep *pb.RenewReply) {
	for _, m := range rep.Wishes {
		if m.VolumeId == uint64(a.id) {
			a.step(&volume.Hints{Moves: m.Wishes})
		}
	}
}

// attach makes this gateway the volume's writer and calls done with the result.
func (g *gateway) attach(takeover, alone bool, done func(error)) {
	if !g.up || g.attaching || g.a != nil && g.a.e.State() != volume.Ended {
		done(nil)
		return
	}
	g.attaching = true
	at := &pb.Attach{Volume: volumeName, Host: g.host, Session: g.session, Takeover: takeover, PredecessorGone: alone}
	g.agent.do(&pb.Command{Op: &pb.Command_Attach{Attach: at}}, func(res *pb.Result, err error) {
		g.attaching = false
		if err == nil {
			g.attached(res)
		}
		done(err)
	})
}

func (g *gateway) attached(res *pb.Result) {
	w, v := g.w, res.Volume
	w.check.returned.add(v.Epoch, w.tick()) // from now on, older epochs must not serve new reads under their leases
	w.stats.Attaches++
	w.note(g.name, "attached", func() string { return fmt.Sprintf("epoch %d, revision %d", v.Epoch, v.Revision) }, uint64(v.Epoch), v.Revision)
	a := &attachment{g: g, epoch: v.Epoch, id: ids.VolumeID(v.Id), cuts: map[*volume.Freeze]func(volume.FreezeNews){}}
	a.client = newClient(w, a)
	out := a.takeOut()
	e, err := volume.New(g.now(), volume.Config{Host: g.host, Volume: v, Chunks: res.Chunks, Grace: w.shape.grace}, out)
	if err != nil {
		w.violate("P8", "attach returned an invalid volume: %v", err)
		return
	}
	a.e = e
	if old := g.a; old != nil {
		old.close()
	}
	g.a = a
	a.after(out)
	a.unlock(v.WrappedBy)
	g.renew()
	a.client.start()
}

// detach detaches the volume gracefully, or occasionally by force.
func (g *gateway) detach() {
	if g.a != nil && g.a.e.State() == volume.Serving {
		g.a.step(&volume.Detach{Force: g.w.now/time.Millisecond%4 == 0})
	}
}

func (g *gateway) picture() string {
	switch {
	case !g.up:
		return g.name + " down"
	case g.a == nil:
		return fmt.Sprintf("%s idle (attaching %v)", g.name, g.attaching)
	}
	in := g.a.e.Info()
	out := fmt.Sprintf("%s epoch %d revision %d %s %q durable %s in flight %d, paused until %v, unanswered %d:", g.name, in.Epoch, in.Revision, in.State, in.Why, in.Durable, in.InFlight, g.pausedUntil, g.a.client.busy())
	for _, r := range in.Replicas {
		out += fmt.Sprintf(" %s=%s", r.Host, r.State)
	}
	if in.Repairing != "" {
		out += ", repairing " + in.Repairing
	}
	return out
}

// callMeta sends a call to the metadata service and feeds the result to the engine.
func (a *attachment) callMeta(c *volume.MetaCall) {
	g := a.g
	cmd := &pb.Command{}
	switch {
	case c.Look:
		a.look(c)
		return
	case c.Prune != nil:
		cmd.Op = &pb.Command_PruneLayer{PruneLayer: c.Prune}
	case c.Keep != nil:
		cmd.Op = &pb.Command_KeepLayer{KeepLayer: c.Keep}
	case c.Change != nil:
		cmd.Op = &pb.Command_ChangeMembers{ChangeMembers: c.Change}
	case c.HandOver != nil:
		cmd.Op = &pb.Command_HandOver{HandOver: c.HandOver}
	case c.Move != nil:
		cmd.Op = &pb.Command_MoveChunks{MoveChunks: c.Move}
	case c.Charge != nil:
		cmd.Op = &pb.Command_ChargeChunks{ChargeChunks: c.Charge}
	case c.Recover != nil:
		cmd.Op = &pb.Command_RecoverVolume{RecoverVolume: c.Recover}
	case c.Allocate != nil:
		cmd.Op = &pb.Command_Allocate{Allocate: c.Allocate}
	default:
		g.agent.do(&pb.Command{Op: &pb.Command_Detach{Detach: c.Detach}}, func(*pb.Result, error) {})
		return
	}
	g.agent.do(cmd, func(res *pb.Result, err error) {
		if a.dead {
			return
		}
		conflict := status.Of(err) == status.Conflict
		for _, m := range res.GetMembers() {
			conflict = conflict || status.Kind(m.Status) == status.Conflict
		}
		a.step(&volume.MetaDone{Call: c, Result: res, Err: err})
		if c.HandOver != nil && err == nil {
			g.w.operator.handedOver(c.HandOver)
		}
		if conflict {
			a.refresh()
		}
	})
}

// look fetches the metadata that the engine has requested.
func (a *attachment) look(c *volume.MetaCall) {
	if a.view != nil {
		a.view.lookAgain(c)
		return
	}
	left := 2
	answered := func() {
		if left--; left == 0 {
			a.step(&volume.MetaDone{Call: c})
		}
	}
	a.refreshThen(answered)
	query(a.g.agent, func(kv state.KV) []*pb.OriginState { return state.Origins(kv, state.VolumeByID(kv, uint64(a.id))) }, func(states []*pb.OriginState) {
		if len(states) > 0 {
			a.step(&volume.Origins{States: states, Call: c})
		}
		answered()
	})
}

// refresh feeds the volume's current metadata to the engine.
func (a *attachment) refresh() { a.refreshThen(func() {}) }

func (a *attachment) refreshThen(then func()) {
	query(a.g.agent, func(kv state.KV) *volume.Refresh {
		return &volume.Refresh{Volume: state.Leaving(kv, state.VolumeByID(kv, uint64(a.id))), Map: volume.MapOf(state.Chunks(kv, uint64(a.id)))}
	}, func(r *volume.Refresh) {
		if r.Volume != nil {
			a.step(r)
		}
		then()
	})
}
