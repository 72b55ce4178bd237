package volume

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// relocations tracks the planned moves of chunk replicas. The engine decides that a replica must
// move, or that a chunk has too few or too many. The metadata leader chooses the target store, and
// a metadata commit makes the move take effect.
type relocations struct {
	backfills []*backfill      // all backfills, including planned ones; ≤ backfillsPlanned + backfillsStalled
	surplus   []*surplus       // removals from chunks with too many replicas; ≤ relocationsAtOnce
	parked    parkedSurplus    // removals that wait for an unreadable block
	hints     []*pb.ChunkWish  // placement hints not planned yet; ≤ hintsMax
	plan      []*pb.ChunkMove  // moves to request with the next command
	unclear   []ids.ChunkIndex // chunks whose state must be fetched again
	next      time.Duration    // earliest time of the next plan
	release   time.Duration    // earliest time of the next request to release members
	wait      time.Duration    // backoff while no target store is available
	rescan    bool             // a move may be due, so scan the chunks
	why       string           // the last failure
}

const (
	planEvery         = time.Second
	releaseEvery      = 10 * time.Second
	planWaitMax       = time.Minute
	backfillsPlanned  = 32  // kept small, so that later moves are planned with newer information
	backfillsStalled  = 256 // so many that wait for an unreadable block do not delay the others
	relocationsAtOnce = 64  // per command
)

// noteVolume applies the changes to a volume that do not raise its revision.
func (e *Engine) noteVolume(v *pb.Volume) {
	if int(v.Replicas) != e.copies && v.Replicas > 0 {
		e.copies, e.relocations.rescan, e.relocations.next, e.relocations.wait = int(v.Replicas), true, e.now, 0
	}
	for _, m := range v.Members {
		for _, r := range e.replicas {
			if r.gone || !bytes.Equal(m.Store, r.store[:]) {
				continue
			}
			if v.Revision == e.revision { // the reply to an exclusion does not carry it
				r.mergeFrom = ids.LayerID(m.MergeFrom)
				e.noteLate(r, m)
			}
			if r.lossAccepted != m.LossAccepted {
				r.lossAccepted = m.LossAccepted
				e.relocations.retryNow()
			}
			if r.leaving != m.Leaving || r.kept != m.Kept {
				r.kept = m.Kept
				r.leaving, e.relocations.rescan, e.relocations.next, e.relocations.wait = m.Leaving, true, e.now, 0
			}
		}
	}
}

// retryNow ends the pauses after failed attempts.
func (m *relocations) retryNow() {
	for _, f := range m.backfills {
		f.after = 0
	}
	for _, s := range slices.Concat(m.surplus, m.parked.queue) {
		s.after = 0
	}
}

// countAway credits members with the time that they were out of sync before this epoch. A member
// that has returned since still has the last tenth of the grace period to join, but at most a
// minute: a maintenance session may not last much longer.
func (e *Engine) countAway(v *pb.Volume) {
	for _, m := range v.Members {
		away := time.Duration(v.AttachedClockNs - m.OutClockNs)
		if m.InSync || m.OutClockNs == 0 || away <= 0 {
			continue
		}
		for _, r := range e.replicas {
			if bytes.Equal(m.Store, r.store[:]) {
				r.outSince = e.now - min(away, e.cfg.Grace-min(e.cfg.Grace/10, time.Minute))
			}
		}
	}
}

// mustReplace reports whether r's replicas must be rebuilt elsewhere.
func (e *Engine) mustReplace(r *replica) bool {
	return r.leaving || !r.inSync && !r.kept && max(e.now-r.outSince, r.outages.sum) >= e.cfg.Grace
}

// planRelocations looks for replicas that are missing, surplus or on the wrong store.
func (e *Engine) planRelocations() {
	m := &e.relocations
	if e.state != Serving || e.now < m.next || e.member.call != nil {
		return
	}
	m.next = e.now + planEvery
	look := m.rescan || len(m.backfills) > 0
	for _, r := range e.replicas {
		look = look || !r.gone && e.mustReplace(r)
	}
	m.plan = nil
	if !look {
		return
	}
	m.rescan = false
	stalled := 0
	for _, f := range m.backfills {
		if f.stalled() {
			stalled++
		}
		if !f.asked && !e.useful(f) {
			m.plan = append(m.plan, &pb.ChunkMove{Index: uint32(f.c.index), To: f.r.store[:], Step: pb.ChunkMove_CANCEL})
		}
	}
	planned := len(m.backfills) - min(stalled, backfillsStalled)
	for c := range e.dueChunks {
		if planned >= backfillsPlanned || len(m.plan) >= relocationsAtOnce {
			m.rescan = true
			break
		}
		if c.id == 0 {
			continue
		}
		mv := e.planChunk(c)
		if mv == nil {
			m.rescan = m.rescan || c.count() != e.copies
			continue
		}
		m.rescan = true // keep scanning until nothing is left to do
		if mv.Step == pb.ChunkMove_PLAN {
			planned++
		}
		m.plan = append(m.plan, mv)
	}
	e.planHints(planned)
	e.planReleases()
}

// dueChunks yields the chunks that may need a move, those with the fewest readable replicas first.
func (e *Engine) dueChunks(yield func(*chunk) bool) {
	var ranks [maxReplicas + 1]bool
	for _, l := range e.layoutsInUse() {
		if l.due = e.due(l); l.due {
			ranks[l.rank()] = true
		}
	}
	for rank, any := range ranks {
		if !any {
			continue
		}
		for c := range e.chunks.all() {
			if c.due && c.rank() == rank && !yield(c) {
				return
			}
		}
	}
}

// rank returns the number of readable replicas, including those being built, so that every chunk gets its
// second before any gets its third. A chunk that has none comes last, because it cannot be copied.
func (l *layout) rank() int {
	n := 0
	for _, r := range l.replicas {
		if r.readable() {
			n++
		}
	}
	return cmp.Or(n, maxReplicas)
}

// noChunk is the index in a move that concerns no chunk.
const noChunk = math.MaxUint32

// planReleases asks to end the membership of stores whose last chunk a shrink has removed. They do
// no harm until one of them is drained or lost, which no move would resolve. Then all go at once,
// so that an empty volume is not left with out-of-sync members only.
func (e *Engine) planReleases() {
	m := &e.relocations
	if e.now < m.release || e.cuts != e.cutsHeard {
		return
	}
	used := map[*replica]bool{}
	for _, l := range e.layoutsInUse() {
		for _, r := range l.replicas {
			used[r] = true
		}
	}
	if !slices.ContainsFunc(e.replicas, func(r *replica) bool { return !r.gone && !used[r] && e.mustReplace(r) }) {
		return
	}
	m.release = e.now + releaseEvery
	m.plan = append(m.plan, &pb.ChunkMove{Index: noChunk, Step: pb.ChunkMove_RELEASE})
}

// due reports whether chunks with layout l may need a move.
func (e *Engine) due(l *layout) bool {
	return l.count() != e.copies || l.backfilling() || slices.ContainsFunc(l.replicas, func(r *replica) bool { return r.index >= 0 && e.mustReplace(r) })
}

// useful reports whether a backfill is still needed and its target can take it.
func (e *Engine) useful(f *backfill) bool {
	full := f.phase == backfillWait && f.tries > 0 && f.r.space.room > e.plenty()
	if e.mustReplace(f.r) || full || f.hinted && !f.r.inSync {
		return false
	}
	if f.replaces == nil {
		return f.c.count() < e.copies
	}
	return f.c.heldBy(f.replaces) && (f.hinted && f.readFailures < rereads || f.replaces.leaving || !f.replaces.inSync)
}

// cancelledBy reports whether a move cancels the backfill.
func (f *backfill) cancelledBy(mv *pb.ChunkMove) bool {
	return mv.Step == pb.ChunkMove_CANCEL && mv.Index == uint32(f.c.index) && bytes.Equal(mv.To, f.r.store[:])
}

// planChunk returns the next move for a chunk, or nil.
func (e *Engine) planChunk(c *chunk) *pb.ChunkMove {
	mv := &pb.ChunkMove{Index: uint32(c.index)}
	more := 0
	for _, f := range c.backfills {
		if f != nil && f.replaces == nil {
			more++
		}
	}
	switch n := c.count(); {
	case n > e.copies && !c.backfilling():
		if r := e.spare(c); r != nil && e.mayDropSurplus(c, r) {
			mv.From, mv.Step = r.store[:], pb.ChunkMove_DONE
			mv.Loses = slices.ContainsFunc(e.relocations.surplus, func(s *surplus) bool { return s.c == c && s.loses })
			return mv
		}
	case n+more < e.copies && e.hasFreePosition(c):
		return mv
	}
	excess := c.count() - e.copies // so many need no replacement
	for pos, r := range c.replicas {
		if r.index < 0 || c.backfills[pos] != nil || !e.mustReplace(r) || c.replacing(r) {
			continue
		}
		if excess--; excess < 0 && e.hasFreePosition(c) {
			mv.From = r.store[:]
			return mv
		}
	}
	return nil
}

// hasFreePosition reports whether a chunk has a position for one more replica.
func (e *Engine) hasFreePosition(c *chunk) bool {
	return len(c.replicas) < maxReplicas || !c.writing() && slices.Contains(c.replicas, e.vacant)
}

// writing reports whether a write is in flight, which refers to the replicas by their positions.
func (c *chunk) writing() bool {
	return slices.ContainsFunc(c.jobs, func(j *job) bool { return j.version != 0 })
}

// spare chooses the replica to remove from a chunk that has too many. It prefers one that shares its
// host with another, then one that is out of sync or leaving, and then a remote one. It returns nil rather than leave too few in sync.
// Preserved replicas do not count.
func (e *Engine) spare(c *chunk) *replica {
	var best *replica
	well, all := 0, 0
	for _, r := range c.replicas {
		if r.index < 0 || r.late.preserved {
			continue
		}
		if all++; r.readable() {
			well++
		}
		if best == nil || c.worth(r) <= c.worth(best) {
			best = r
		}
	}
	if best != nil && best.readable() {
		well--
	}
	if well < MinInSync(e.copies) || all <= e.copies {
		return nil
	}
	return best
}

// worth ranks a chunk's replicas for spare.
func (c *layout) worth(r *replica) int {
	n := 4
	if slices.ContainsFunc(c.replicas, func(o *replica) bool { return o != r && o.index >= 0 && o.host == r.host }) {
		n = 0
	}
	switch {
	case !r.inSync:
		return n
	case r.leaving:
		return n + 1
	case !r.local:
		return n + 2
	}
	return n + 3
}

// startRelocations sends metadata the pending work: finished backfills, new plans, and queries for
// chunks whose state is unknown.
func (e *Engine) startRelocations() {
	m := &e.relocations
	if e.state != Serving || e.metaBusy() || len(m.plan)+len(m.unclear)+len(m.backfills)+len(e.full.evictions) == 0 {
		return
	}
	op := &pb.MoveChunks{VolumeId: uint64(e.volume), Epoch: uint32(e.epoch), Revision: e.revision}
	for _, f := range m.backfills {
		if f.phase == backfillAsk && len(op.Moves) < relocationsAtOnce {
			f.asked = true
			e.member.relocating = append(e.member.relocating, f)
			mv := &pb.ChunkMove{Index: uint32(f.c.index), To: f.r.store[:], ToIncarnation: uint64(f.r.incarnation), Step: pb.ChunkMove_DONE, Loses: f.loses}
			if f.keeps {
				mv.Step = pb.ChunkMove_ADD
			}
			op.Moves = append(op.Moves, mv)
		}
	}
	n := min(len(m.unclear), relocationsAtOnce)
	for _, ix := range m.unclear[:n] { // a cancel that names no store changes nothing
		op.Moves = append(op.Moves, &pb.ChunkMove{Index: uint32(ix), Step: pb.ChunkMove_CANCEL})
	}
	m.unclear = m.unclear[n:]
	for _, mv := range m.plan {
		if id, err := ids.StoreIDFromBytes(mv.From); err == nil && mv.Step == pb.ChunkMove_DONE {
			e.chunks.at(ids.ChunkIndex(mv.Index)).giving = int32(e.byStore[id].index + 1)
		}
	}
	for _, f := range m.backfills {
		f.cancelling = f.cancelling || slices.ContainsFunc(m.plan, f.cancelledBy)
	}
	op.Moves = slices.Concat(op.Moves, m.plan, e.askEvictions())
	if len(op.Moves) == 0 {
		return
	}
	m.plan, op.Marks = nil, e.marks()
	e.member.call = &MetaCall{Move: op}
	e.out.Meta = append(e.out.Meta, e.member.call)
}

// relocated handles the reply, which carries the current state of the chunks. After any result but
// OK the outcome is unknown, and the request is repeated.
func (e *Engine) relocated(ev *MetaDone) {
	asked := e.member.relocating
	e.member.call, e.member.relocating = nil, nil
	if k := status.Of(ev.Err); k != status.OK {
		if k == status.NoSpace { // no store has space for the planned replicas
			e.relocations.wait = min(max(2*e.relocations.wait, 2*planEvery), planWaitMax)
			e.relocations.next = e.now + e.relocations.wait
		}
		e.relocations.rescan = true
		for _, mv := range ev.Call.Move.Moves { // any of them may have been committed, including plans
			e.relocations.unclear = append(e.relocations.unclear, ids.ChunkIndex(mv.Index))
		}
		e.holdMeta(k)
		e.evictionsAnswered(k)
		e.applyUpdate()
		return
	}
	if v := ev.Result.GetVolume(); v != nil {
		e.adoptMembers(v)
		e.noteVolume(v)
	}
	e.dropHints(ev.Call.Move.Moves)
	for _, c := range ev.Result.GetChunks() {
		if err := e.adoptChunk(c); err != nil && e.state != Ended {
			e.end("metadata returned an invalid chunk for a move: " + err.Error())
		}
		if e.state == Ended {
			return
		}
	}
	for _, f := range asked {
		if !f.over { // refused
			if f.asked = false; f.keeps {
				f.readFailures++
			}
			e.failBackfill(f, "metadata refused the new replica")
		} else if f.replaces != nil {
			f.replaces.space.freedBy = e.now + evictionDrop
		}
	}
	e.evictionsAnswered(status.OK)
	e.retryStuck()
	e.applyUpdate()
}

// dropMembers releases the members that no longer hold any chunk of the volume.
func (e *Engine) dropMembers(ms []*pb.Member) {
	for _, r := range e.replicas {
		if r.gone || slices.ContainsFunc(ms, func(m *pb.Member) bool { return bytes.Equal(m.Store, r.store[:]) }) {
			continue
		}
		r.gone, r.inSync, r.excluding, r.doubt, r.join, r.leaving = true, false, false, false, nil, false
		for c := range e.chunks.all() {
			for pos, o := range c.replicas {
				if o == r {
					e.vacate(c, pos)
				}
			}
		}
		e.releaseReplica(r)
		if e.isSource(r) {
			r.foreign = true
			e.out.Links = append(e.out.Links, LinkAction{r.index, true})
		}
	}
}

// readmit makes a former member a member again.
func (e *Engine) readmit(r *replica, m *pb.Member) {
	r.gone, r.inSync, r.leaving, r.kept, r.host, r.addr = false, m.InSync, m.Leaving, m.Kept, m.Host, m.DataAddr
	r.incarnation, r.outSince, r.joinAfter, r.joinTries = ids.Incarnation(m.Incarnation), e.now, 0, 0
	r.mergeFrom, r.lossAccepted, r.late = ids.LayerID(m.MergeFrom), m.LossAccepted, lateOf(m)
	e.out.Links = append(e.out.Links, LinkAction{r.index, true})
}

// repairing describes what is being repaired or needs repair, or returns "".
func (e *Engine) repairing() string {
	for _, f := range e.relocations.backfills {
		return fmt.Sprintf("chunk %d, which is being rebuilt on %s (%d in total; %s)", f.c.index, f.r.host, len(e.relocations.backfills), e.relocations.why)
	}
	if n := len(e.relocations.hints); n > 0 {
		return fmt.Sprintf("%d replicas that the scheduler wants to move", n)
	}
	for _, r := range e.replicas {
		switch {
		case !r.gone && !r.inSync:
			return fmt.Sprintf("the replica on %s, which is out of sync", r.host)
		case !r.gone && r.leaving:
			return fmt.Sprintf("the chunks on %s, which are being moved elsewhere", r.host)
		}
	}
	for _, l := range e.layoutsInUse() {
		if n := l.count(); n != e.copies {
			return fmt.Sprintf("chunks with %d replicas instead of %d", n, e.copies)
		}
	}
	return ""
}
