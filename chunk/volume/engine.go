// Package volume implements the replication protocol of one attached volume as a deterministic
// state machine, the Engine.
//
// The engine makes every decision of the volume's single, fenced writer: admission, write versions,
// which replicas must accept a write before it is acknowledged, flushes and the durable version,
// exclusion, attach and resync. It opens no sockets, reads no clock, starts no goroutines and takes
// no locks. A driver passes it events and the time (Engine.Step) and carries out the actions it
// returns (Out). In production the driver is chunk/gateway; in tests it is a simulator.
// docs/dev/protocol.md explains why the protocol is safe.
//
// # Terms
//
// A member is a store that holds chunks of the volume. To seal a store is to make it refuse writers
// of older epochs. A join is the resync of an excluded member, and a backfill builds one new
// replica of one chunk. An origin is a volume whose snapshot a clone reads through.
//
// # Where to read
//
//	Step          an event arrives, with the time           engine.go, event.go
//	admit         an operation is split into pieces         admission.go, long_zeroing.go
//	window        what is in flight is bounded              window.go
//	issue         a piece gets space and a version          free_space.go, write.go
//	accepted      replicas reply; the client is answered    write.go
//	read, flush   the other two data paths                  read.go, read_confirm.go, flush.go
//	commits       a write and its flush in one request      durable_write.go, announce.go
//	replicas      connections, seals, resends, stalls       replica.go
//	membership    exclusion before acknowledgement          membership.go
//	attach        seal, reconcile, settle, serve            attach.go
//	join          an excluded member resyncs                join.go, catch_up.go, late_replica.go
//	backfill      chunks move to other stores               backfill.go, relocation.go
//	transfer      block copying for all of these            transfer.go, copy_pacing.go
//	handover      another host's gateway takes over         handover.go
//	snapshots     layers, freeze, merging                   layer.go, snapshot_freeze.go, layer_merge.go
//	quotas        trimmed chunks are not charged            empty_chunks.go, charges.go
//	recovery      no replica is in sync                     recovery.go, recovery_late.go
package volume

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/qos"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Config describes the volume that an engine attaches, and the engine's timeouts.
type Config struct {
	Host     string            // this gateway's host; reads prefer its stores
	Volume   *pb.Volume        // as returned by the attach commit: size, epoch, revision, members
	Chunks   []*pb.Chunk       // the complete chunk map
	Map      *Map              // compact alternative to Chunks, for large maps
	Origins  []*pb.OriginState // a clone's origins, nearest first
	ReadOnly bool              // serve only the origins, without an attach or a lease
	Stall    time.Duration     // an in-sync replica that makes no progress for this long is excluded (default 1 s)
	SealWait time.Duration     // how long an attach waits for more members once it has enough (default 1.5 s)
	Flush    time.Duration     // interval of automatic flushes while there are unflushed writes (default 1 s)
	Grace    time.Duration     // the chunks of a member that is out of sync for longer are rebuilt elsewhere (default 10 min)
	Recover  *Recovery         // run a recovery instead of an attach (recovery.go)
	Writer   [2]uint64         // random id of this engine; stores accept one writer per epoch (epoch_seal.go). 0: not sent
	Budget   Budget            // shared by the engines of a host; nil: no host-wide limit
	Paces    Paces             // the cluster's settings for background work; may be nil
	Cache    bool              // the driver serves Out.Cache
}

// Budget limits the background copy traffic of all engines on a host. Take is called with the
// engine's lock held and must not block. It returns false if the copy has to wait.
type Budget interface {
	Take(now time.Duration, bytes int) bool
}

const (
	flushBytes    = 64 << 20 // this many unflushed bytes trigger an automatic flush
	maxPieceBlock = 256      // maximum blocks per data request: 1 MiB

	spaceRetry    = 200 * time.Millisecond // retry interval for a write that found a store full
	spacePatience = 2 * time.Second        // a store that is the only full one is excluded after this long
	metaRetry     = 100 * time.Millisecond // delay before a refused or unanswered metadata change is reconsidered
	bounceEvery   = 500 * time.Millisecond // reconnect interval for a failed replica that cannot be excluded
)

// State is the lifecycle state of an engine.
type State uint8

// The states, in the order in which an engine passes through them.
const (
	Attaching State = iota // sealing and reconciling; operations wait
	Serving
	Draining // detaching: no new operations
	Ended    // fenced or detached; every operation is refused
)

// String returns the state's name.
func (s State) String() string {
	return [...]string{"attaching", "serving", "draining", "ended"}[s]
}

// Engine is one attached volume. It is not safe for concurrent use.
type Engine struct {
	cfg        Config
	volume     ids.VolumeID
	epoch      ids.Epoch
	revision   uint64
	size       uint64   // bytes
	limit      uint64   // bytes; if > 0, operations must end here, below the size (shrink.go)
	cuts       uint32   // the last cut that the chunk map reflects; ≤ cutsHeard
	cutsHeard  uint32   // the last cut that any metadata update mentioned
	perChunk   uint32   // blocks per chunk
	copies     int      // configured replicas per chunk
	thick      bool     // the volume's space is reserved
	vacant     *replica // placeholder at the positions of a chunk whose replica has left
	replicas   []*replica
	byStore    map[ids.StoreID]*replica
	chunks     table
	layouts    map[layoutKey]*layout // the shared layouts
	allLayouts []*layout             // all layouts, in creation order

	state State
	why   string // why the engine ended, or what an attach is waiting for
	// endedAs is the status of all operations once the engine has ended: Fenced if another writer
	// has the volume, otherwise Shutdown.
	endedAs status.Kind
	above   ids.Epoch // highest epoch for which a store refused this engine (see Above)
	now     time.Duration
	out     *Out

	counter  uint64      // last version counter issued: all versions ≤ (epoch, counter)
	durable  ids.Version // all in-sync replicas are durable up to this version, which is below every write in flight
	inFlight jobList     // issued writes, lowest version first
	freeJobs []*job
	window   window
	backlog  backlog

	waiting   opQueue // operations that arrived during the attach
	leaseTill time.Duration
	leaseHeld []*Op   // finished operations that wait for a lease (doneLeased)
	confirm   confirm // confirms leaseHeld without a lease
	stuck     []*read // reads that no replica can serve now; bounded by the operations in flight
	freeReads []*read
	intact    *wire.Reply // the reply that is being handled, if Verify has passed it

	layers       layers
	freeze       *freeze // nil: no freeze in progress
	openJobs     int     // unfinished jobs
	reclaim      *reclaim
	reclaimAfter time.Duration
	reclaimWhy   string    // why the last layer merge was abandoned
	refreshCall  *MetaCall // outstanding request for the volume's current metadata

	reclaimFaults []mergeFault // since the last merge that succeeded; at most one for each attempt
	reclaimAwaits *replica     // its repair ends the pause before the next attempt

	reclaimKnown  uint64 // layers from before this revision may list a layer that has been pruned
	deferral      deferral
	reclaimUpward []merge // merges that must go upward, and wait for an absent member; ⊆ layers.merges

	origins       []*origin                   // a clone's origins, nearest first
	originEnd     uint64                      // origins are visible only below this offset, which never rises
	originUpdates int                         // number of origin updates received
	viewing       []*read                     // reads that continue in origins; bounded by the operations in flight
	prefetch      *prefetch                   // in progress, or nil
	originReads   map[originPlace]originReads // ≤ the origins' chunks
	stuckViews    []stuckView
	attested      []*attestation // generations reported by sources that metadata has yet to confirm

	flush          flushState
	commits        commitPredictor
	member         memberState
	suspicions     uint64 // counts suspicions: a replica was suspected, or an attach continued without one
	alloc          allocState
	charges        charges
	empties        emptySearch
	attach         *attach
	noneIntact     bool      // see MayHaveLostWrites
	lossRecorded   bool      // metadata has committed that
	recovery       *recovery // nil unless Config.Recover is set
	full           fullState
	relocations    relocations
	hand           *handOver // nil: no handover in progress
	pace           qos.Pacer
	heldCopies     []*transfer // transfers waiting for the pacer; bounded by the joins and backfills
	copySaves      int         // bytes that compression saved for each block of the last run that was copied
	refreshWaiters []*refreshWaiter
	waitersCall    *MetaCall // the refresh request made for refreshWaiters in this step
	lag            lagState
	lastTick       time.Duration
	checkSlowdown  time.Duration // factor that stretches the pauses between background checks
	damageAt       time.Duration // when the replicas are next asked for damaged blocks
	compare        *comparing    // nil: no comparison in progress
	compareAt      time.Duration // when the next comparison starts
	compared       comparePosition
	// stillUntil is the last time at which no replica made progress or this process did not run.
	stillUntil time.Duration
	giveUpAt   time.Duration // end of the wait for replicas that are missing after a power cut; 0: no wait

	sizeRevision uint64 // revision of the update that size comes from
	throttle     throttle
	crypt        crypt

	stats Stats
	slow  slowLog
	cause cause // of the operation being completed
}

// Stats counts what an engine has done since it was created.
type Stats struct {
	Reads, Writes, Flushes uint64
	MaxWriteStall          time.Duration
	MaxHold                time.Duration // longest time that a snapshot freeze held writes
	Excluded, Joined       uint64
	Repaired               uint64 // blocks rewritten from a good replica
	RepairSteps            uint64 // runs of blocks copied between replicas, and chunks that a join's first try has caught up
	Stale                  uint64 // silently lost blocks that the comparison found and repaired
	ReadBlocks             uint64 // blocks that replicas returned for client reads
	LocalBlocks            uint64 // the part of ReadBlocks served by this host's replica
	Forged                 uint64 // blocks returned with a valid checksum but a wrong tag
	Confirmed              uint64 // reads completed without a lease, after the members confirmed the epoch
	Moved                  uint64 // backfills completed
}

// New returns an engine that has started to attach. The caller must open the links listed in out.
func New(now time.Duration, cfg Config, out *Out) (*Engine, error) {
	cfg.Stall = cmp.Or(cfg.Stall, time.Second)
	cfg.SealWait = cmp.Or(cfg.SealWait, 1500*time.Millisecond)
	cfg.Flush = cmp.Or(cfg.Flush, time.Second)
	v := cfg.Volume
	if v.ChunkBytes == 0 || v.ChunkBytes%ids.BlockSize != 0 || v.SizeBytes%ids.BlockSize != 0 {
		return nil, status.Errorf(status.Invalid, "volume %q has a size of %d bytes and chunks of %d bytes; both must be multiples of the block size", v.Name, v.SizeBytes, v.ChunkBytes)
	}
	cfg.Grace = cmp.Or(cfg.Grace, 10*time.Minute)
	e := &Engine{cfg: cfg, volume: ids.VolumeID(v.Id), epoch: ids.Epoch(v.Epoch), revision: v.Revision,
		size: v.SizeBytes, perChunk: uint32(v.ChunkBytes / ids.BlockSize),
		byStore: map[ids.StoreID]*replica{}, layouts: map[layoutKey]*layout{}, now: now, lastTick: now, checkSlowdown: 1, out: out}
	e.cfg.Volume, e.cfg.Chunks, e.cfg.Map = nil, nil, nil
	e.copies, e.thick, e.vacant = int(v.Replicas), v.Thick, &replica{index: -1}
	e.relocations.rescan = true
	e.pace = qos.NewPacer(now, cfg.copyLimit())
	e.compared.resume(v)
	e.inFlight.init()
	e.layers.begin(v)
	e.addMembers(v.Members)
	e.countAway(v)
	e.noteAcceptedLoss(v)
	if cfg.Map == nil {
		cfg.Map = MapOf(cfg.Chunks)
	}
	if err := e.adoptMap(cfg.Map); err != nil {
		return nil, err
	}
	e.cuts, e.cutsHeard, e.sizeRevision = v.Cuts, v.Cuts, v.Revision
	e.setQos(v.Qos)
	e.adoptCharges(v)
	e.originEnd = ^uint64(0)
	e.endOrigins(v.Origin)
	if err := e.takeOrigins(cfg.Origins, nil); err != nil {
		return nil, err
	}
	e.adoptEncryption(v)
	e.crypt.locked = e.needsKeys() && !v.Maintenance && cfg.Recover == nil
	if e.cfg.Origins = nil; cfg.ReadOnly {
		e.readOnly()
		return e, nil
	}
	if cfg.Recover != nil {
		e.beginRecovery(cfg.Recover, v.Members)
	} else {
		e.beginAttach()
	}
	e.advance()
	return e, nil
}

// Step applies ev at time now and appends the resulting actions to out. now must come from a
// monotonic clock that keeps running while the machine is suspended.
func (e *Engine) Step(now time.Duration, ev Event, out *Out) {
	e.now, e.out = now, out
	switch ev := ev.(type) {
	case *Submit:
		for _, op := range ev.Ops {
			op.at, op.passed, op.cost = now, false, 0
			if op.Kind != OpFlush {
				e.throttle.asked++
			}
			e.submit(op)
		}
	case *Replies:
		e.replies(ev)
		e.intact = nil
	case *CacheCall:
		e.cacheReply(ev)
	case *Up:
		e.linkUp(ev)
	case *Down:
		e.linkDown(ev)
	case *Lost:
		e.lost(ev)
	case *MetaDone:
		e.metaDone(ev)
	case *Lease:
		e.leased(ev.Until)
		e.renewed(ev.Asked)
	case *Refresh:
		e.refresh(ev)
	case *Limit:
		e.limit = ev.Bytes
	case *Share:
		if e.throttle.share != *ev {
			e.throttle.share = *ev
			e.setBuckets()
		}
	case *Hints:
		e.takeHints(ev)
	case *Tick:
		e.checkSlowdown = time.Duration(min(1+ev.Beside/volumesPerSlowdown, maxCheckSlowdown))
		e.tick()
	case *Detach:
		e.detach(ev.Force)
	case *Stay:
		if e.state == Draining && e.hand == nil {
			e.stay()
		}
	case *HandOver:
		e.beginHandOver(ev)
	case *Fence:
		if ev.Fenced {
			e.endFenced(ev.Why)
		} else {
			e.end(ev.Why)
		}
	case *Origins:
		if err := e.takeOrigins(ev.States, ev.Call); err != nil {
			e.end(err.Error())
		}
	case *Keys:
		e.unlock(ev)
	case *Locked:
		e.keysRefused(ev)
	case *Freeze:
		e.beginFreeze(ev)
	case *Release:
		e.release(ev)
	case *List:
		e.beginList(ev)
	}
	e.advance()
}

// advance runs after every event and starts whatever work has become possible. Its conditions save a
// small write the calls.
func (e *Engine) advance() {
	if e.state == Ended {
		return
	}
	if e.recovery != nil {
		e.stepRecovery()
		e.startRefresh()
		return
	}
	if e.attach != nil {
		e.stepAttach()
	}
	e.releaseHeld()
	if e.window.queued > 0 || e.backlog.due {
		e.stepWindow()
		e.stepBacklog()
	}
	e.stepCharges()
	e.startAllocate()
	e.startFlush()
	e.startConfirm()
	e.stepJoins()
	e.stepBackfills()
	e.startChange()
	if e.freeze != nil {
		e.stepFreeze()
	}
	e.stepReclaim()
	e.startRefresh()
	e.startRelocations()
	if e.state == Draining {
		e.stepDetach()
		e.stepHandOver()
	}
	e.resumeCopies()
}

func (e *Engine) tick() {
	if e.state == Ended {
		return
	}
	if e.recovery != nil {
		e.watchRecovery()
		return
	}
	e.watchStalls()
	e.bounceFailed()
	e.retryFull()
	e.retryStuck()
	e.retryViews()
	e.autoFlush()
	e.announceInBackground()
	e.watchLag()
	e.planRelocations()
	e.stepSurplus()
	e.askDamage()
	e.compareNext()
	e.watchPowerCut()
}

// submit admits one operation, or queues it until the volume is serving.
func (e *Engine) submit(op *Op) {
	op.answered, op.next = false, nil // the caller may reuse an Op
	// A drain waits for the parts that a freeze has held. They must not overtake what it has held before them.
	if (op.whole != nil || op.passed && e.hand != nil) && e.state != Ended {
		e.admit(op)
		return
	}
	switch e.state {
	case Attaching:
		e.waiting.push(op)
	case Serving:
		if e.crypt.locked && !op.Header {
			e.waiting.push(op)
		} else if op.passed {
			e.admit(op)
		} else if !e.postpone(op) {
			e.pass(op)
		}
	case Draining:
		if e.hand != nil { // the handover may still be canceled
			e.waiting.push(op)
			return
		}
		e.done(op, status.Shutdown)
	default:
		e.done(op, e.endedAs)
	}
}

// done completes op at most once. Pieces of an operation may still be in flight when the end of the
// epoch completes it.
func (e *Engine) done(op *Op, k status.Kind) {
	if op.answered {
		return
	}
	must(k != status.OK || e.state != Ended, "acknowledging an operation after the end of its epoch")
	op.answered = true
	e.throttle.note(op)
	e.note(op, k)
	if op.whole != nil {
		e.partEnded(op, k)
		return
	}
	e.out.Done = append(e.out.Done, Done{op, k})
}

// endFenced ends the engine because another writer has the volume.
func (e *Engine) endFenced(why string) {
	if e.state != Ended {
		e.endedAs = status.Fenced
	}
	e.end(why)
}

// end makes the engine refuse all further operations. No operation in flight completes with OK.
func (e *Engine) end(why string) {
	if e.state == Ended {
		return
	}
	e.state, e.why = Ended, why
	if e.endedAs == status.OK {
		e.endedAs = status.Shutdown
	}
	e.out.Sends = e.out.Sends[:0] // they refer to buffers that are now returned to the clients
	e.releaseBuffers()
	for _, op := range e.unfinished() {
		e.done(op, e.endedAs)
	}
	e.waiting.takeAll()
	e.throttle.held.takeAll()
	e.window.reads.takeAll()
	for _, r := range e.backlog.rests {
		r.op = nil
	}
	if e.freeze != nil {
		e.endFreeze(FreezeGivenUp, why)
	}
	for _, r := range e.replicas {
		e.out.Links = append(e.out.Links, LinkAction{r.index, false})
	}
}

// unfinished returns every operation that the engine owns, without duplicates.
func (e *Engine) unfinished() []*Op {
	var ops []*Op
	seen := map[*Op]bool{}
	add := func(more ...*Op) {
		for _, op := range more {
			if op != nil && !seen[op] {
				seen[op] = true
				ops = append(ops, op)
			}
		}
	}
	for op := e.waiting.head; op != nil; op = op.next {
		add(op)
	}
	for op := e.throttle.held.head; op != nil; op = op.next {
		add(op)
	}
	for op := e.window.reads.head; op != nil; op = op.next {
		add(op)
	}
	for _, r := range e.backlog.rests {
		add(r.op)
	}
	for _, rd := range e.viewing {
		add(rd.op)
	}
	if e.freeze != nil {
		for op := e.freeze.ops.head; op != nil; op = op.next {
			add(op)
		}
		for _, p := range e.freeze.pieces {
			add(p.op)
		}
	}
	left := e.openJobs // stop early: most chunks have no jobs
	for c := range e.chunks.all() {
		if left == 0 {
			break
		}
		left -= len(c.jobs)
		for _, j := range c.jobs {
			add(j.op)
			for _, w := range j.waiters {
				if w.read != nil {
					add(w.read.op)
				}
			}
		}
	}
	for _, i := range slices.Sorted(maps.Keys(e.alloc.pieces)) {
		for _, p := range e.alloc.pieces[i] {
			add(p.op)
		}
	}
	add(e.leaseHeld...)
	add(e.confirm.reads...)
	for _, rd := range e.stuck {
		add(rd.op)
	}
	for _, r := range e.replicas {
		for i := range r.slots {
			if rd := r.slots[i].read; rd != nil {
				add(rd.op)
			}
		}
	}
	add(e.flush.next...)
	add(e.flush.now...)
	return ops
}

// detach starts a detach. Unless force is set, operations in flight finish first.
func (e *Engine) detach(force bool) {
	switch {
	case e.state == Attaching || e.state == Serving && e.crypt.locked:
		e.end("detached before the attach finished")
		e.out.Meta = append(e.out.Meta, e.detachCall())
	case force && e.hand == nil && e.state != Ended:
		e.end("detached by force")
		e.out.Meta = append(e.out.Meta, e.detachCall())
	case e.state == Serving:
		e.state, e.why = Draining, "detaching"
		e.empties.leaveAt = e.now + emptiesLinger
		e.flush.wanted = true
	}
}

func (e *Engine) detachCall() *MetaCall {
	return &MetaCall{Detach: &pb.Detach{VolumeId: uint64(e.volume), Epoch: uint32(e.epoch), Marks: e.marks()}}
}

// stepDetach completes the detach once nothing is in flight and everything is durable.
func (e *Engine) stepDetach() {
	if e.hand != nil || e.flush.running || e.openJobs > 0 || len(e.unfinished()) > 0 || e.flush.wanted || e.dirty() || e.member.call != nil || e.alloc.call != nil {
		return
	}
	if e.emptiesDelayDetach() || !e.finalVersionAnnounced() {
		return
	}
	e.out.Meta = append(e.out.Meta, e.detachCall())
	e.end("detached")
}

// leased extends the read lease and completes the reads that waited for it.
func (e *Engine) leased(until time.Duration) {
	e.leaseTill = max(e.leaseTill, until)
	if e.now >= e.leaseTill || e.state == Ended {
		return
	}
	held := append(e.confirm.reads, e.leaseHeld...)
	e.leaseHeld, e.confirm.reads, e.confirm.need = nil, nil, 0
	e.readsDone(held)
}

// refresh applies the volume's current metadata. Outdated updates are ignored.
func (e *Engine) refresh(ev *Refresh) {
	v := ev.Volume
	if e.state == Ended || v == nil {
		return
	}
	if ids.Epoch(v.Epoch) > e.epoch {
		e.endFenced(fmt.Sprintf("epoch %d was assigned to %s", v.Epoch, v.HolderHost))
		return
	}
	if ids.Epoch(v.Epoch) < e.epoch || v.Revision < e.revision {
		return
	}
	if e.recovery != nil { // a recovery does not change the membership, so any change came from outside
		if e.layers.take(v); v.Revision != e.revision {
			e.failRecovery(status.Conflict, "the volume's stores changed while its replicas were being compared; retry")
		}
		return
	}
	e.endOrigins(v.Origin)
	e.takeSize(v, ev.Map)
	e.setQos(v.Qos)
	e.layers.take(v)
	e.noteVolume(v)
	e.noteOutages(v.Members)
	e.setMetered(v.Metered)
	e.compared.heard(v.Comparison)
	e.charges.heardAt = e.now
	if v.Origin == nil && !e.cfg.ReadOnly { // the clone was flattened
		e.origins = nil
	}
	e.member.update = v
	e.applyUpdate()
}
