package sim

import (
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

const (
	segmentBlocks = 64
	diskSegments  = 40
	diskBytes     = firstSegment + diskSegments*segmentBytes
	nodeStepEvery = 100 * time.Millisecond
	cluster       = "sim"
)

// node is one chunk server process with one store. Only in a healingRun does a host have several.
type node struct {
	w     *world
	index int
	name  string // for traces and messages
	host  string
	id    ids.StoreID

	disk        *faultyDisk
	staging     staging
	images      []image      // earlier states, for OldCopy; at most maxImages
	opened      *store.Store // opened and waiting for registration, or nil
	store       *store.Store // nil while down
	boot        int          // boot counter of the host; a power loss increments it
	life        int          // generation of the process
	served      []*conn      // connections it serves
	dark        bool         // the host has no power, and its peers get no notification
	unheard     []*conn      // connections whose peers have not noticed the power loss
	pausedUntil time.Duration
	failedUntil time.Duration // restart time after the last disk failure
	lostAt      uint64        // logical time of the last power loss; 0 if it holds all writes it accepted
	darkSince   time.Duration // when it last could respond, if it is down
	cutAt       time.Duration // when it last lost power
	rots        bool          // the disk was corrupted since the store was opened
	gone        bool          // the disk was lost, and the store has not resynced yet
	ruined      bool          // the disk or its machine has failed permanently
	restored    bool          // the disk was restored from an image
	restoring   bool          // a restore is in progress, so the process must not start
	markedAt    time.Duration // when the metadata last recorded the store's mark
	formats     int           // number of incarnations issued

	records    storeRecords
	indexPlan  indexPlan
	indexState indexState
	growAt     int        // the client operation at which the store grows
	tap        *replySink // receives the reply to a checker's request

	forgot map[copyKey]bool // replicas that the metadata considers dropped
}

func newNode(w *world, i int) *node {
	n := &node{w: w, index: i, name: fmt.Sprintf("store-%d", i+1), host: fmt.Sprintf("host-%d", i%w.shape.hosts+1), boot: 1}
	for b := range n.id {
		n.id[b] = byte(0x10*(i+1) + i/16 + b)
	}
	n.disk = &faultyDisk{w: w, node: n, immediate: w.chance(2)}
	if w.shape.sick {
		n.disk.sick = sickness{ignoresDiscards: w.chance(2), used: w.chance(2), badReadAt: -1}
	}
	n.indexPlan = drawIndexPlan(w, i)
	n.growAt = n.planGrowth()
	n.format()
	return n
}

// format gives the node an empty disk with the next incarnation.
func (n *node) format() {
	n.formats++
	n.forgot, n.indexState, n.records = map[copyKey]bool{}, indexState{}, storeRecords{}
	switch {
	case n.disk.mem != nil:
	case n.w.shape.healing != nil:
		n.disk.mem = disk.NewMem(unequalDisks[n.index/n.w.shape.hosts] + growthBytes)
	case n.w.shape.large:
		n.disk.mem = disk.NewMem(largeDiskBytes + growthBytes)
	case n.w.shape.largeDisks:
		n.disk.mem = disk.NewMem(2*diskBytes + growthBytes)
	default:
		n.disk.mem = mems.Get().(*disk.Mem)
	}
	n.disk.mem.Clear()
	if n.disk.sick.used {
		n.disk.mem = usedDisk().Crash(0, 100)
	}
	n.disk.now = true
	err := store.Make(n.disk, store.Format{ID: n.id, Incarnation: ids.Incarnation(1000 * n.formats), Cluster: cluster,
		SegmentBytes: segmentBytes})
	n.disk.now = false
	if err != nil {
		n.w.violate("sim", "cannot format %s: %v", n.name, err)
	}
}

func (n *node) up() bool { return n.store != nil }

// missing reports whether the store is closed, and will never open again.
func (n *node) missing() bool { return n.ruined && !n.up() }

// open opens the store without registering it.
func (n *node) open() (*store.Store, error) {
	n.life++
	n.disk.now = true
	defer func() { n.disk.now = false }()
	d, stage := n.stagedDisk()
	wholeLog := false
	s, err := store.Open(store.Config{Disk: d, Stage: stage, BootID: fmt.Sprintf("boot-%d-%d", n.index, n.boot), Cluster: cluster, Run: n.w.rng.Uint64() | 1,
		IndexBytes: n.indexPlan.bytes, Cache: n.w.readCache(), CheckpointBytes: checkpointBytes, Unreadable: unreadable, Clock: storeClock{n, n.life},
		Rebuilding: func(_, _ int) { wholeLog = true }})
	if err != nil {
		return nil, err
	}
	n.openedIndex(wholeLog)
	return s, nil
}

// storeClock is the store.Clock of one life of a node.
type storeClock struct {
	n    *node
	life int
}

func (c storeClock) Now() time.Duration { return c.n.w.now }

func (c storeClock) After(d time.Duration, f func()) {
	c.n.w.after(d, func() {
		if c.n.life == c.life {
			f()
		}
	})
}

// start opens the store and registers it, as a host process does. The store serves once the
// metadata service has accepted it.
func (n *node) start() {
	if n.up() || n.opened != nil || n.restoring || n.ruined {
		return
	}
	s, err := n.open()
	if err != nil {
		n.w.note(n.name, "unreadable", func() string { return err.Error() })
		if n.w.sick != nil && n.reopens() {
			return
		}
		if !n.w.faults.rotten(n) {
			n.w.violate("P3", "cannot reopen %s: %v", n.name, err)
			return
		}
		n.lose()
		n.start()
		return
	}
	if n.rots && s.Usage().Note == "" { // undetectable corruption; see the fairness rules at Kind
		n.rots = false
		n.lose()
		n.start()
		return
	}
	n.disk.mem.DropCache(nil) // what a failed sync left in the page cache must be on the disk by now
	n.opened, n.dark, n.rots = s, false, false
	for _, c := range n.unheard { // their next packet gets a reset
		c.reset()
	}
	n.unheard = nil
	n.w.note(n.name, "start", func() string { return fmt.Sprintf("incarnation %d %s", s.Incarnation(), s.Usage().Note) }, uint64(s.Incarnation()))
	if note := s.Usage().Note; note != "" && !n.w.faults.rotten(n) {
		n.w.violate("P3", "%s reports damage that was not injected: %s", n.name, note)
		return
	}
	if !n.w.shape.rot {
		n.w.check.forgotten(n, s)
	}
	n.register(n.life)
}

// register registers the store with the metadata service. If it is rejected as outdated, it
// registers again with a new incarnation.
func (n *node) register(life int) {
	s := n.opened
	r := s.Runs()
	st := &pb.Store{Id: n.id[:], Incarnation: uint64(s.Incarnation()), Host: n.host, CapacityBytes: 1 << 30, Life: uint64(s.Position().Opening)}
	if n.w.shape.large { // the metadata service refuses a volume that could never be filled
		st.CapacityBytes = 2 * largeVolumeBytes
	}
	op := &pb.RegisterStore{Store: st, Runs: &pb.StoreRuns{Last: r.Last, End: r.End, Next: r.Next}, Knows: n.knowledge()}
	n.w.meta.agent(n.host).do(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: op}}, func(_ *pb.Result, err error) {
		switch {
		case n.life != life:
		case err == nil:
			n.serve(life)
		case status.Of(err) == status.Conflict && n.older(err):
			n.now(func() error { return s.Renew(ids.Incarnation(state.StoreByID(n.w.meta.kv, n.id[:]).Incarnation)) })
			n.register(life)
		default:
			n.w.violate("P8", "cannot register %s: %v", n.name, err)
		}
	})
}

// older records that the metadata service rejected the store as outdated, and checks that this was
// justified.
func (n *node) older(why error) bool {
	n.w.note(n.name, "older", why.Error)
	if !n.restored && !n.w.faults.rotten(n) && !n.unknownSinceRevert() {
		n.w.violate("P5", "%s lost no data, but was rejected as outdated: %v", n.name, why)
	}
	return n.w.failed == nil
}

// serve starts accepting gateways.
func (n *node) serve(life int) {
	n.now(n.opened.Confirm)
	n.store, n.opened, n.restored = n.opened, nil, false
	n.w.check.noFalseAlarm(n)
	n.keepRecords(true)
	n.w.faults.makeRoom(n)
	n.steps(life)
	n.keepCollecting(life)
}

// now runs a blocking store operation, with disk I/O completing immediately.
func (n *node) now(f func() error) {
	n.disk.now = true
	err := f()
	n.disk.now = false
	if err != nil {
		n.w.violate("sim", "%s: %v", n.name, err)
	}
}

// steps drives the store's background work.
func (n *node) steps(life int) {
	n.w.after(nodeStepEvery, func() {
		if n.life != life || !n.up() {
			return
		}
		if n.pausedUntil <= n.w.now {
			n.w.compression.steer(n)
			n.store.Step(n.w.now)
			if !n.stepIndex() {
				return
			}
			n.grow()
			n.reportMarks()
			n.keepRecords(false)
		}
		n.steps(life)
	})
}

// stop ends the process like kill -9. keep is the percentage of unsynced sectors that survive.
func (n *node) stop(keep int) {
	n.life++
	n.darkSince = n.w.now
	n.store, n.opened = nil, nil
	n.pausedUntil = 0
	n.disk.crash(keep)
	served := n.served
	n.served = nil
	for _, c := range served {
		c.serverDead, c.toServer = true, nil
		if keep < 100 {
			n.unheard = append(n.unheard, c)
		} else {
			c.reset()
		}
	}
	n.dark = n.dark || keep < 100
}

func (n *node) kill() {
	if n.up() || n.opened != nil {
		n.w.note(n.name, "kill", func() string { return "" })
		n.stop(100)
	}
}

// powerLoss cuts the power. Each unsynced sector survives with a probability of keep percent.
func (n *node) powerLoss(keep int) {
	n.w.note(n.name, "power loss", func() string { return fmt.Sprintf("keeps %d %%", keep) }, uint64(keep))
	if !n.loseStage() {
		n.stop(min(keep, 99))
		n.boot++
	}
	n.lostAt, n.darkSince, n.cutAt = n.w.tick(), n.w.now, n.w.now
	n.w.powerLost()
}

// lose replaces the disk with an empty one.
func (n *node) lose() {
	n.w.note(n.name, "amnesia", func() string { return "its disk is replaced by an empty one" })
	n.stop(99)
	n.format()
	n.boot++
	n.gone, n.rots, n.lostAt, n.darkSince = true, false, n.w.tick(), n.w.now
	n.w.powerLost()
}

// powerLost tells all models that unflushed writes may be gone.
func (w *world) powerLost() {
	w.check.powerLost()
	for _, c := range w.clones {
		c.lost()
	}
	w.tail.lost()
}

// joined records that the member holds all data again. The incarnation of a lost disk may still be
// listed as in sync until the loss is detected, so only the new incarnation clears gone.
func (n *node) joined(m *pb.Member) {
	if n.ruined {
		return
	}
	n.lostAt = 0
	if n.up() && uint64(n.store.Incarnation()) == m.Incarnation {
		n.gone = false
	}
}

// submit passes a received batch to the store.
func (n *node) submit(c wire.Sink, reqs []*wire.Request) {
	var batch []*wire.Request
	for _, q := range reqs {
		if q.Kind == wire.Ping {
			c.Replies([]*wire.Reply{{Kind: wire.Ping, ID: q.ID}})
		} else {
			batch = append(batch, q)
			n.w.compression.received(n, c, q)
		}
	}
	if len(batch) > 0 {
		n.store.Submit(batch, c)
	}
}

// ask sends a checker's request to the store. It uses the connection of the attachment that sealed
// the store last, because the store would refuse any other. The reply must need no disk I/O
// other than fetches of index pages.
func (n *node) ask(a *attachment, q *wire.Request) *wire.Reply {
	var got replySink
	q.ID = checkerRequest
	submit := func(c wire.Sink) {
		n.tap = &got
		n.immediately(func() { n.store.Submit([]*wire.Request{q}, c) })
		if len(got) == 0 && n.w.shape.rot { // an index segment whose header is corrupt is not recognized as one
			n.immediately(func() { n.disk.completeNow(func(op *disk.Op) bool { return op.Kind == disk.Read && op.Direct }) })
		}
		n.tap = nil
	}
	for _, p := range a.peers {
		switch {
		case p.link != nil && p.link.n == n && p.link.conn != nil:
			submit(p.link.conn)
		case p.local != nil && p.local.n == n:
			submit(p.local)
		}
	}
	if len(got) != 1 {
		return &wire.Reply{Status: status.Internal, Detail: "the store did not reply"}
	}
	return got[0]
}

// checkerRequest is the ID of a checker's requests. No gateway reaches it.
const checkerRequest = math.MaxUint64

// forGateway returns the replies that are not for a checker. One that comes after ask has returned is dropped.
func (n *node) forGateway(rs []*wire.Reply) []*wire.Reply {
	i := slices.IndexFunc(rs, func(r *wire.Reply) bool { return r.ID == checkerRequest })
	if i < 0 {
		return rs
	}
	if n.tap != nil {
		n.tap.Replies(rs[i : i+1])
	}
	return slices.Concat(rs[:i], n.forGateway(rs[i+1:]))
}

// replySink collects replies.
type replySink []*wire.Reply

// Replies implements wire.Sink.
func (r *replySink) Replies(rs []*wire.Reply) { *r = append(*r, rs...) }

// digest is the checksum of every byte on the disk, for the state hash.
func (n *node) digest() uint64 {
	sum := uint64(0)
	n.disk.mem.Written(func(sector int64, b []byte) {
		sum = (sum ^ uint64(sector)<<32 ^ uint64(wire.Checksum(b))) * 0x9e3779b97f4a7c15
	})
	return sum
}

// mems recycles the disks of finished runs, because a new one means clearing megabytes.
var mems = sync.Pool{New: func() any { return disk.NewMem(diskBytes + growthBytes) }}

func (n *node) picture() string {
	if !n.up() {
		return n.name + " down"
	}
	u := n.store.Usage()
	return fmt.Sprintf("%s up, incarnation %d, %d of %d KiB live, %s %s, paused until %v, disk hung until %v, pending %d", n.name, n.store.Incarnation(),
		u.LiveBytes>>10, u.CapacityBytes>>10, u.State, u.Note, n.pausedUntil, n.disk.hungUntil, len(n.disk.pending))
}
