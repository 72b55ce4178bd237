package sim

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
)

// injector injects and heals the planned faults.
type injector struct {
	w        *world
	plan     []Fault
	next     int
	healed   bool
	over     bool // healed, and the cluster has converged
	ballasts []*ballast
	// failedUntil is the latest restart time of a store whose disk failed.
	failedUntil time.Duration
	echoUntil   time.Duration
	armed       []Fault   // waiting for a flush
	running     []running // active faults, for the statistics of overlapping pairs
	outUntil    time.Duration
}

// beyondLease is longer than a read lease. A fault that lasts this long exposes reads without a
// lease.
const beyondLease = 9 * time.Second

type running struct {
	kind  Kind
	until time.Duration
}

func newWorld(cfg Config) *world {
	w := &world{cfg: cfg, processes: map[*process]bool{}, reached: map[string]int{}, rng: rand.New(rand.NewPCG(cfg.Seed, 1)), hash: 0xcbf29ce484222325}
	draw := rand.New(rand.NewPCG(cfg.Seed, 2))
	w.shape = drawShape(draw)
	if cfg.Seed%10 == 0 {
		w.shape.vms, w.shape.local = true, true
	}
	w.shape.sealed = cfg.Seed%3 == 2
	if cfg.Compress { // these two kinds of volumes are not compressed, so few runs have them
		w.shape.sealed, w.shape.thick = cfg.Seed%9 == 2, cfg.Seed%9 == 4
	}
	if cfg.shape != nil {
		w.shape = *cfg.shape
	}
	w.stats.Faults, w.stats.Pairs = map[Kind]int{}, map[[2]Kind]int{}
	if cfg.Trace {
		w.traces = []Line{}
	}
	w.faults = &injector{w: w, plan: cfg.Faults}
	if cfg.Faults == nil {
		w.faults.plan = drawFaults(draw, w.shape, cfg.Steps)
	}
	w.check = newChecker(w)
	w.meta = newMeta(w)
	for i := range w.shape.hosts * w.shape.disksPerHost() {
		w.nodes = append(w.nodes, newNode(w, i))
	}
	for i := range w.shape.hosts {
		w.gates = append(w.gates, newGateway(w, i, w.shape.local))
	}
	w.load, w.tail = newLoad(w), newTail(w)
	if w.shape.think > 0 {
		w.load.depth, w.load.think = 1, w.shape.think
	}
	if w.shape.sealed {
		w.secrets = newSecrets(w)
	}
	if w.shape.vms {
		w.vms = newVMs(w)
	}
	if w.shape.tasks {
		w.tasks = newTasks(w)
	}
	if w.shape.large {
		w.large = newLargeLoad(w)
	}
	if w.shape.sick {
		w.sick = newSickRun(w)
	}
	if w.shape.healing != nil {
		w.healing = newHealingRun(w)
	}
	if cfg.Compress {
		w.compression = newCompressionRun(w)
	}
	return w
}

func (w *world) nodeOf(id ids.StoreID) *node {
	for _, n := range w.nodes {
		if n.id == id {
			return n
		}
	}
	return nil
}

// begun injects the faults that are due at operation n.
func (in *injector) begun(n int) {
	for !in.healed && in.next < len(in.plan) && in.plan[in.next].At <= n {
		f := in.plan[in.next]
		in.next++
		if in.w.sick != nil {
			f = in.w.sick.aim(f)
		}
		in.inject(f)
	}
}

// inject injects a fault, unless that would be unfair.
func (in *injector) inject(f Fault) {
	if !in.w.cfg.unfair && !in.fair(f) {
		return
	}
	in.count(f)
	in.w.note("fault", string(f.Kind), f.String, uint64(f.Host), uint64(f.For))
	in.do(f)
}

func (in *injector) count(f Fault) {
	w := in.w
	w.stats.Faults[f.Kind]++
	live := in.running[:0]
	for _, r := range in.running {
		if r.until > w.now {
			live = append(live, r)
			w.stats.Pairs[[2]Kind{r.kind, f.Kind}]++
		}
	}
	in.running = append(live, running{f.Kind, w.now + f.For})
	if in.w.shape.takesOut(f.Kind) {
		in.outUntil = max(in.outUntil, w.now+f.For)
	}
}

// quiet reports whether every store is up, responsive and in sync.
func (in *injector) quiet() bool {
	w := in.w
	if w.now < in.outUntil || w.meta.leader == nil {
		return false
	}
	for _, n := range w.nodes {
		m := w.meta.member(n)
		if !n.up() || n.pausedUntil > w.now || !n.disk.sound() || n.store.Usage().State != "ok" || n.lostAt != 0 || n.gone || m != nil && !m.InSync {
			return false
		}
	}
	return w.operator.serving() != nil
}

// fair reports whether the fairness rules (see Kind) allow a fault in the current state.
func (in *injector) fair(f Fault) bool {
	switch {
	case f.Host >= len(in.w.nodes) || f.Gate >= len(in.w.gates):
		return false
	case in.w.tasks != nil && slices.Contains(notWithTasks, f.Kind):
		return false
	case f.Kind == PowerFlush || f.Kind == Survivor:
		return !in.w.shape.rot && (f.Kind == PowerFlush || in.w.shape.replicas > 1 && len(in.w.clones) == 0 && in.w.vms == nil)
	case f.Kind == Amnesia:
		return in.w.shape.replicas > 1 && in.quiet() && len(in.w.livingClones()) == 0 && in.w.vms == nil
	case f.Kind == OldCopy:
		n := in.w.nodes[f.Host]
		im := n.imageOf(f)
		return in.w.shape.replicas > 1 && in.quiet() && len(in.w.livingClones()) == 0 && in.w.vms == nil && im != nil && (f.clean() || n.marked(im))
	case f.Kind == corruptBlock:
		return in.w.sick.mayCorrupt(f)
	case isRot(f.Kind):
		return in.w.shape.rot
	case in.w.shape.takesOut(f.Kind) && slices.ContainsFunc(in.w.nodes, func(n *node) bool { return n.gone }):
		return false
	case f.Kind == Copies:
		return in.copies(f) > 0
	case f.Kind == Clone:
		s := in.chosen(f)
		return s != nil && s.seen == len(s.shows) && !in.w.shape.rot && len(in.w.livingClones()) < maxClones
	case f.Kind == SystemRevert:
		return !in.w.shape.rot && in.w.vms == nil
	case f.Kind == MetaRestore:
		return !in.w.shape.rot && in.w.vms == nil && !slices.ContainsFunc(in.plan, func(f Fault) bool { return f.Kind == Resize })
	case f.Kind == Use || f.Kind == Drop || f.Kind == Undelete || f.Kind == GroupSnapshot:
		return in.clone(f) != nil
	case f.Kind == Look || f.Kind == Remove || f.Kind == RollBack:
		return in.chosen(f) != nil
	case f.Kind == Drain:
		return in.places()-1 >= slices.Max(append(in.w.operator.wanted, int(in.w.meta.volume().GetReplicas())))
	case in.w.shape.rot && (f.Kind == PowerAll || f.Kind == KillAll):
		return false
	case in.w.shape.rot && in.w.shape.takesOut(f.Kind):
		return in.quiet()
	}
	return true
}

// rotten reports whether a node's disk may be corrupted.
func (in *injector) rotten(n *node) bool { return in.w.shape.rot && n.index == in.w.shape.victim }

// echo reports whether to duplicate a metadata request.
func (in *injector) echo() bool { return in.echoUntil > in.w.now && in.w.chance(2) }

// heal stops injecting faults, including those that are waiting for a trigger.
func (in *injector) heal() {
	in.healed = true
	for _, n := range in.w.nodes {
		n.disk.failNext = false
		n.disk.sick.until = 0
	}
}

func (in *injector) do(f Fault) {
	w := in.w
	n, g := w.nodes[f.Host], w.gates[f.Gate]
	end := w.now + f.For
	p := g.paths[f.Host]
	switch f.Kind {
	case Reset:
		in.reset(g, n)
	case Partition:
		p.toServer, p.toClient = max(p.toServer, end), max(p.toClient, end)
	case MuteStore:
		p.toClient = max(p.toClient, end)
	case DeafStore:
		p.toServer = max(p.toServer, end)
	case SlowNet:
		slow := time.Duration(1+f.Arg%40) * time.Millisecond
		p.slow += slow
		w.after(f.For, func() { p.slow -= slow })
	case PauseStore, PauseGate, SlowDisk, HangDisk, DiskError, FullDisk, BitFlip, LostWrite, Misdirected:
		in.machine(f, n)
	case LeaderFalls:
		w.meta.fall()
		none := f.For/4 + time.Millisecond
		if f.Arg%4 == 1 {
			none += beyondLease
		}
		w.after(none, func() {
			if w.meta.leader == nil {
				w.meta.elect()
			}
		})
	case CutMeta:
		if f.Arg%2 == 1 {
			end += beyondLease
		}
		g.agentCut(end)
	case PowerFlush, Survivor:
		in.armed = append(in.armed, f)
	case Isolate:
		if f.Arg%2 == 1 {
			end += beyondLease
		}
		in.isolate(f, end)
	case Echo:
		in.echoUntil = max(in.echoUntil, end)
	case Takeover:
		w.operator.attach(g, true)
	case HandOver:
		w.operator.handOver(g)
	default:
		if !in.operate(f, n) && (w.sick == nil || !w.sick.inject(f, n)) {
			in.process(f)
		}
	}
}

// operate performs an operator action. It returns false if f is not one.
func (in *injector) operate(f Fault, n *node) bool {
	w := in.w
	switch f.Kind {
	case Snapshot:
		w.operator.snapshot()
	case Rotate:
		w.operator.rotate(f)
	case GroupSnapshot:
		w.operator.group(in.clone(f))
	case MetaRestore, SystemRevert:
		w.meta.backUp()
	case Look:
		w.operator.show(in.chosen(f))
	case Remove:
		w.operator.remove(in.chosen(f))
	case Clone:
		w.operator.clone(in.chosen(f))
	case Use:
		w.operator.use(in.clone(f))
	case Drop:
		w.operator.drop(in.clone(f))
	case Hint:
		w.operator.hint(f)
	case RollBack:
		w.operator.rollBack(in.chosen(f))
	case Undelete:
		w.operator.undelete(in.clone(f), f.For)
	case Backup:
		w.operator.backup(f)
	case Resize:
		w.tail.resize(f)
	case Drain:
		w.operator.drain(n, true)
		w.after(4*f.For+time.Second, func() { w.operator.drain(n, false) })
	case Copies:
		w.operator.copies(in.copies(f))
	case Handover:
		if a := w.operator.serving(); a != nil {
			a.g.detach()
		}
	default:
		return false
	}
	return true
}

// flushed fires an armed fault. It is called when a flush or a FUA write has just completed.
func (in *injector) flushed() {
	if len(in.armed) == 0 || in.healed {
		return
	}
	f := in.armed[0]
	w := in.w
	left := in.survivors(f)
	if f.Kind == Survivor && (left == nil || len(w.livingClones()) > 0) {
		in.armed = append(in.armed[1:], f)
		return
	}
	in.armed = in.armed[1:]
	w.note("fault", string(f.Kind), func() string { return "a flush has completed" })
	for i, n := range w.nodes {
		how := func() { n.powerLoss(int(f.Arg % 100)) }
		if m := w.meta.member(n); f.Kind == Survivor && m != nil && !slices.Contains(left, n) {
			how = n.lose
		}
		in.down(i, true, true, how, f.For/4+time.Duration(i)*time.Millisecond)
	}
}

// survivors chooses an in-sync replica of each chunk to keep its disk. It returns nil if a
// membership change is in progress, or if some chunk has no replica that still holds all writes it
// accepted.
func (in *injector) survivors(f Fault) []*node {
	var left []*node
	for _, ch := range in.w.meta.chunks() {
		var able []*node
		for _, n := range in.w.nodes {
			if m := in.w.meta.member(n); holds(ch, n) && m != nil && m.InSync && n.lostAt == 0 {
				able = append(able, n)
			}
		}
		if len(able) == 0 || !in.w.meta.idle() || slices.ContainsFunc(in.w.nodes, func(n *node) bool { return n.gone }) {
			return nil
		}
		left = append(left, able[int(f.Arg>>8)%len(able)])
	}
	return left
}

// isolate cuts a host off and has another host take over its volume.
func (in *injector) isolate(f Fault, end time.Duration) {
	w := in.w
	for i, g := range w.gates {
		for j, p := range g.paths {
			if (i == f.Host) != (j == f.Host) {
				p.toServer, p.toClient = max(p.toServer, end), max(p.toClient, end)
			}
		}
	}
	w.gates[f.Host].agentCut(end)
	if f.Gate != f.Host {
		w.after(time.Duration(f.Arg%3000)*time.Millisecond, func() {
			if !in.healed {
				w.operator.attach(w.gates[f.Gate], true)
			}
		})
	}
}

// machine injects a pause or a disk fault on a store's or gateway's machine.
func (in *injector) machine(f Fault, n *node) {
	w := in.w
	end := w.now + f.For
	switch f.Kind {
	case PauseStore, PauseGate:
		if f.Kind == PauseStore || w.shape.local {
			n.pausedUntil = max(n.pausedUntil, end)
		}
		if f.Kind == PauseGate || w.shape.local {
			w.gates[f.Host].pause(f.For)
		}
	case SlowDisk:
		n.disk.slow = time.Duration(1+f.Arg%30) * time.Millisecond
		w.after(f.For, func() { n.disk.slow = 0 })
	case HangDisk:
		n.disk.hungUntil = max(n.disk.hungUntil, end)
	case DiskError:
		n.disk.failNext, n.disk.failFor = true, f.For
	case FullDisk:
		in.fillUp(f, n)
	case BitFlip:
		n.rots = true
		blocks := uint64(diskBytes/ids.BlockSize) - 2
		n.disk.mem.Flip(int64(2+f.Arg%blocks)*ids.BlockSize+int64(f.Arg>>20%ids.BlockSize), uint(f.Arg))
	case LostWrite, Misdirected:
		n.disk.rot = f.Kind
	}
}

// process injects a fault that ends processes, and schedules their restart.
func (in *injector) process(f Fault) {
	w := in.w
	n := w.nodes[f.Host]
	keep := []int{0, 50, 99, int(f.Arg % 100)}[f.Arg/100%4]
	switch f.Kind {
	case KillStore:
		in.down(f.Host, true, w.shape.local, n.kill, f.For)
	case KillGate:
		in.down(f.Host, w.shape.local, true, n.kill, f.For)
	case KillHost:
		in.down(f.Host, true, true, n.kill, f.For)
	case KillAll:
		for i := range w.nodes {
			in.down(i, true, true, w.nodes[i].kill, f.For)
		}
	case PowerHost:
		in.down(f.Host, true, true, func() { n.powerLoss(keep) }, f.For)
	case PowerAll:
		for i, n := range w.nodes {
			in.down(i, true, true, func() { n.powerLoss(keep) }, f.For+time.Duration(i)*time.Millisecond)
		}
	case Amnesia:
		in.down(f.Host, true, w.shape.local, n.lose, f.For)
	case OldCopy:
		if w.shape.local {
			w.gates[f.Host].kill()
		}
		n.restore(f, func() {
			w.after(f.For, func() {
				n.start()
				w.gates[f.Host].start()
			})
		})
	}
}

// down ends a host's processes and starts them again later.
func (in *injector) down(i int, store, gate bool, how func(), d time.Duration) {
	w := in.w
	if gate {
		w.gates[i].kill()
	}
	if store {
		how()
	}
	w.after(d, func() {
		if store {
			w.nodes[i].start()
		}
		if gate {
			w.gates[i].start()
		}
	})
}

// replace restarts a store whose disk has failed, as an operator would.
func (in *injector) replace(n *node) {
	in.down(n.index, true, in.w.shape.local, n.kill, time.Millisecond)
}

// reset breaks a connection.
func (in *injector) reset(g *gateway, n *node) {
	if g.a == nil {
		return
	}
	for _, p := range g.a.peers {
		if l := p.link; l != nil && l.n == n && l.conn != nil {
			c := l.conn
			l.event(func() { l.down(c, "reset") })
		}
	}
}

// agentCut cuts the gateway off from the metadata service until the given time.
func (g *gateway) agentCut(until time.Duration) {
	if g.agent != nil {
		g.agent.blockedUntil = max(g.agent.blockedUntil, until)
	}
}

// chosen returns the snapshot that an operation selects, or nil if there is none.
func (in *injector) chosen(f Fault) *snapshot {
	return pick(in.w.check.living(), f)
}

// clone returns the clone that an operation selects, or nil if there is none.
func (in *injector) clone(f Fault) *clone {
	return pick(in.w.livingClones(), f)
}

func pick[T any](all []*T, f Fault) *T {
	if len(all) == 0 {
		return nil
	}
	return all[int(f.Arg)%len(all)]
}

// places counts the hosts that accept new chunks, which excludes hosts that are drained or about to
// be.
func (in *injector) places() int {
	return len(in.w.nodes) - len(in.w.operator.drained)
}

// copies returns the replica count that a Copies fault selects, or 0 if no change would be fair.
func (in *injector) copies(f Fault) int {
	w := in.w
	least := 2
	if w.shape.rot {
		least = 3
	}
	if w.shape.sick {
		least = 1
	}
	most := min(in.places(), 5)
	if w.shape.replicas < least || most < least {
		return 0
	}
	return least + int(f.Arg)%(most-least+1)
}
