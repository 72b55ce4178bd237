// This file implements the write path: versioning, fan-out to the replicas, and acknowledgement.

package volume

import (
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// maxReplicas is the maximum number of replicas of one chunk, including joining ones.
const maxReplicas = 8

// job is one write or zeroing of consecutive blocks in one chunk. It lives from admission until the
// last reply.
//
//	version ≠ 0 ⇔ issued;  have ⊆ need ∪ joining;  done ⇔ issued ∧ need ⊆ have
//	reusable ⇔ done ∧ unanswered = 0 ∧ ¬orphan
type job struct {
	op         *Op
	piece      piece
	c          *chunk
	first      ids.Block
	count      uint32
	version    ids.Version
	layer      ids.LayerID
	merging    bool        // a read-modify-write that has not been issued yet
	merged     []byte      // the whole blocks of a read-modify-write
	payload    payload     // set when a write is issued
	after      int         // number of jobs that this one waits for
	edges      int         // edge reads outstanding, plus one until all have been sent
	shared     []ids.Block // partly covered blocks that earlier jobs touch, and that it has yet to get
	shadowed   bool        // a job with all its blocks waits for it, so later writes need only wait for that one
	inherited  bool        // its read found data in an origin
	overtaken  bool        // a newer write to one of its blocks has completed
	need, have uint16      // bit i: c.replicas[i] must accept, has accepted
	sent       uint16      // bit i: a reply is outstanding
	refused    uint16      // bit i: its last reply was NoSpace
	synced     uint16      // bit i: the write was durable there when it was accepted
	durable    bool        // it asks for that (durable_write.go)
	covers     uint64      // flushState.writes when it was issued
	lane       lane
	cost       int  // in its lane
	queued     bool // it has waited for the window
	unanswered int
	done       bool
	placed     bool // the stores have space for it
	keptZeros  bool // its piece is allZero, but is stored as data unless that needs space
	full       bool // listed in fullState
	lastFull   bool // at its last retry, only one store had not accepted it
	orphan     bool // a connection was lost with one of its requests, so the job is never reused
	startedAt  time.Duration
	fullAt     time.Duration // when it first lacked space; 0: never
	waiters    []waiter
	reqs       []wire.Request // by position; see Send for their ownership
	legs       legs           // by position
	prev, next *job
}

// waiter is resumed when a job completes. It is either a job that can then start, or a read that
// has its data and can then be completed.
type waiter struct {
	job  *job
	read *read
}

func (j *job) overlaps(first ids.Block, count uint32) bool {
	return first < j.first+ids.Block(j.count) && j.first < first+ids.Block(count)
}

func (j *job) zero() bool {
	return (j.op.Kind != OpWrite || j.piece.allZero && !j.keptZeros) && j.merged == nil
}

// jobList is a list of jobs in version order. Appending preserves the order because versions only
// rise.
type jobList struct {
	root  job
	len   int
	bytes uint64
}

func (l *jobList) init()       { l.root.prev, l.root.next = &l.root, &l.root }
func (l *jobList) empty() bool { return l.root.next == &l.root }

// lowest returns the lowest version in flight, or MaxVersion.
func (l *jobList) lowest() ids.Version {
	if l.empty() {
		return ids.MaxVersion
	}
	return l.root.next.version
}

func (l *jobList) push(j *job) {
	must(j.version > l.root.prev.version, "write version is not above those of earlier writes")
	j.prev, j.next = l.root.prev, &l.root
	j.prev.next, l.root.prev = j, j
	l.len++
	l.bytes += uint64(j.count) * ids.BlockSize
}

func (l *jobList) remove(j *job) {
	j.prev.next, j.next.prev = j.next, j.prev
	j.prev, j.next = nil, nil
	l.len--
	l.bytes -= uint64(j.count) * ids.BlockSize
}

// all returns a copy of the list, so the caller may modify the list while iterating.
func (l *jobList) all() []*job {
	out := make([]*job, 0, l.len)
	for j := l.root.next; j != &l.root; j = j.next {
		out = append(out, j)
	}
	return out
}

// newJob creates a job, which is immediately visible to overlapping operations.
func (e *Engine) newJob(c *chunk, p piece, first ids.Block, count uint32) *job {
	var j *job
	if n := len(e.freeJobs); n > 0 {
		j = e.freeJobs[n-1]
		e.freeJobs = e.freeJobs[:n-1]
	} else {
		j = &job{}
	}
	sums, waiters, reqs := j.payload.sums, j.waiters[:0], j.reqs
	if len(reqs) < len(c.replicas) {
		reqs = make([]wire.Request, len(c.replicas))
	}
	*j = job{op: p.op, piece: p, c: c, first: first, count: count, startedAt: e.now, payload: payload{sums: sums}, waiters: waiters, reqs: reqs}
	c.jobs = append(c.jobs, j)
	e.openJobs++
	return j
}

// issue assigns the job its version once it fits the window and the stores, and sends it to every writable
// replica. The set of replicas that must accept the job is fixed here. It shrinks only through a
// committed exclusion, and grows when a joiner becomes required.
func (e *Engine) issue(j *job) {
	if e.counter >= ids.MaxCounter {
		e.end("the epoch has run out of write versions; attach the volume again")
		return
	}
	if !e.isCharged(j) || !e.hasKey(j) || !e.hasTurn(j) || !e.findRoom(j) {
		return
	}
	j.merging = false
	e.counter++
	j.version, j.layer = ids.MakeVersion(e.epoch, e.counter), e.layers.top
	if !j.zero() {
		e.setPayload(j)
	}
	j.durable, j.covers = e.writesDurably(j), e.flush.writes
	e.inFlight.push(j)
	e.window.used[j.lane] += j.cost
	for pos := range j.c.replicas {
		if j.c.required(pos) {
			j.need |= 1 << pos
		}
		e.sendJob(j, pos)
	}
	e.releaseWaiters(j)
	e.check(j) // no replica is required if every member is out of sync
}

// sendJob sends the job to one replica, if that replica is writable and has neither accepted the
// job nor has it outstanding.
func (e *Engine) sendJob(j *job, pos int) {
	r, bit := j.c.replicas[pos], uint16(1)<<pos
	if (j.have|j.sent)&bit != 0 || !r.writable() || (r.join != nil && j.version < r.join.from) {
		return
	}
	if f := j.c.backfills[pos]; f != nil && !f.takes(j.version) {
		return
	}
	var q *wire.Request
	if pos < len(j.reqs) {
		q = &j.reqs[pos]
	}
	if j.orphan || q == nil { // the lost connection may still hold the old request
		q = new(wire.Request)
	}
	*q = wire.Request{Kind: wire.Write, Chunk: j.c.id, Layer: j.layer, Block: j.first, Count: j.count, Version: j.version}
	if j.zero() {
		q.Kind = wire.Zero
	} else {
		q.Sums, q.Data, q.Flags = j.payload.sums, j.payload.data(), wire.FlagPlaced
		if j.payload.text != nil { // the job owns the ciphertext until the last reply
			q.Tags = j.payload.text.tags
		} else if !j.c.required(pos) { // the client may get its buffer back before the request to a joiner is sent
			q.Data = append([]byte(nil), q.Data...)
		}
		if !j.c.required(pos) {
			q.Flags = 0
		} else if r.local {
			q.Loan = &j.payload.loan
		}
	}
	if j.durable && r.inSync && j.c.required(pos) {
		q.Flags, q.Limit = q.Flags|wire.FlagDurable, e.durable
	}
	j.sent |= bit
	j.legs[pos] = leg{sent: e.now}
	j.unanswered++
	e.send(r, q, slot{job: j, pos: pos})
}

// accepted handles a replica's reply to a job.
func (e *Engine) accepted(r *replica, j *job, pos int, rep *wire.Reply) {
	bit := uint16(1) << pos
	j.sent, j.refused = j.sent&^bit, j.refused&^bit
	j.unanswered--
	must(j.unanswered >= 0, "write received more replies than it sent requests")
	switch rep.Status {
	case status.OK:
		j.have |= bit
		j.noteSync(r, pos, rep)
		if !j.done {
			e.check(j)
		}
	case status.NoSpace:
		if f := j.c.backfills[pos]; f != nil && !f.asked {
			e.failBackfill(f, "no space")
		} else if r.inSync {
			j.refused |= bit
			e.isFull(j)
		} else {
			e.abortJoin(r, "no space")
		}
	default:
		f, dropped := j.c.backfills[pos], rep.Status == status.NotFound
		switch {
		case j.c.replicas[pos] != r || f == nil && dropped && !j.c.retainedBy(r): // the replica has moved away, or may have
		case f != nil && dropped && !f.asked: // the write arrived before the chunk was announced again
			e.failBackfill(f, rep.Detail)
		case j.durable:
			e.requestFailed(r, rep)
		default:
			e.replicaFailed(r, rep)
		}
	}
	e.recycle(j)
}

// orphaned handles a job whose connection was lost before the reply. resume resends it over the
// next connection.
func (e *Engine) orphaned(j *job, pos int) {
	j.sent &^= 1 << pos
	j.unanswered--
	j.orphan = true
}

// check completes a job that every required replica has accepted.
func (e *Engine) check(j *job) {
	if j.done || j.need&^j.have != 0 || j.need == 0 {
		return
	}
	must(j.version.Epoch() == e.epoch, "acknowledging a write that this epoch did not issue")
	e.inFlight.remove(j)
	e.window.used[j.lane] -= j.cost
	e.deferral.blocks -= int64(j.count)
	j.noteOvertaken()
	e.noteUnflushed(j)
	e.commits.acknowledged = true
	e.stats.MaxWriteStall = max(e.stats.MaxWriteStall, e.now-j.startedAt)
	if !j.rewrites() {
		e.pace.Guest(e.now, e.now-j.startedAt)
	}
	e.flushBeforeWriteReply(j)
	e.finish(j, status.OK)
}

// finish removes the job from its chunk, finishes its piece and resumes its waiters.
func (e *Engine) finish(j *job, k status.Kind) {
	j.payload.release()
	j.done = true
	e.openJobs--
	for i, o := range j.c.jobs {
		if o == j {
			last := len(j.c.jobs) - 1
			j.c.jobs[i] = j.c.jobs[last]
			j.c.jobs[last] = nil
			j.c.jobs = j.c.jobs[:last]
			break
		}
	}
	e.noteTrim(j)
	if j.full {
		e.notFull(j)
	}
	e.cause = cause{legs: &j.legs, replicas: j.c.replicas}
	e.partDone(j.op, k)
	e.cause = cause{}
	for i := 0; i < len(j.waiters); i++ {
		switch w := j.waiters[i]; {
		case w.read != nil:
			e.answerRead(w.read)
		default:
			if w.job.after--; w.job.after == 0 && e.state != Ended {
				e.begin(w.job)
			}
		}
	}
	clear(j.waiters)
	j.waiters = j.waiters[:0]
	e.recycle(j)
}

// freeMax is the maximum number of jobs, and of reads, kept for reuse.
const freeMax = 256

// recycle keeps a finished, unreferenced job for reuse.
func (e *Engine) recycle(j *job) {
	if j.done && j.unanswered == 0 && !j.orphan && j.c != nil && len(e.freeJobs) < freeMax {
		e.freeText(j.payload.text)
		j.c, j.op, j.merged, j.payload, j.piece = nil, nil, nil, payload{sums: j.payload.sums}, piece{}
		e.freeJobs = append(e.freeJobs, j)
	}
}
