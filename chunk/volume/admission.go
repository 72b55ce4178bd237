// This file admits client operations: it checks them, splits them into per-chunk pieces, and
// allocates the chunks that writes need.

package volume

import (
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// opQueue is a FIFO queue linked through Op.next. Its length is bounded by the number of operations
// that a client may have in flight.
type opQueue struct{ head, tail *Op }

func (q *opQueue) push(op *Op) {
	if q.tail == nil {
		q.head = op
	} else {
		q.tail.next = op
	}
	q.tail = op
}

// pop removes the first operation of a queue that is not empty.
func (q *opQueue) pop() *Op {
	op := q.head
	if q.head, op.next = op.next, nil; q.head == nil {
		q.tail = nil
	}
	return op
}

func (q *opQueue) takeAll() *Op {
	op := q.head
	q.head, q.tail = nil, nil
	return op
}

// admitAll submits every operation of a list taken from an opQueue.
func (e *Engine) admitAll(op *Op) {
	for op != nil {
		next := op.next
		op.next = nil
		e.submit(op)
		op = next
	}
}

// pass admits an operation as soon as the volume's limits allow.
func (e *Engine) pass(op *Op) {
	if !e.hold(op) {
		e.admit(op)
	}
}

// outOfBounds repeats the check of package nbd, because the volume's size may have changed since.
func (e *Engine) outOfBounds(op *Op) bool {
	end := e.bound(op)
	return op.Off > end || op.Len > end-op.Off || op.Header && op.Off < e.HeaderOffset()
}

// admit accepts or refuses an operation.
func (e *Engine) admit(op *Op) {
	if op.Kind == OpFlush {
		e.stats.Flushes++
		e.commits.flushed()
		op.failed, op.stored = status.OK, false
		e.flush.next = append(e.flush.next, op)
		return
	}
	if e.outOfBounds(op) {
		e.done(op, status.Invalid)
		return
	}
	if e.freeze != nil && op.Kind != OpRead {
		op.passed = true
		e.freeze.ops.push(op)
		return
	}
	if e.cfg.ReadOnly && op.Kind != OpRead {
		e.done(op, status.Permission)
		return
	}
	if e.crypt.unnamed && op.Kind != OpRead {
		e.done(op, status.IO)
		return
	}
	if op.Kind == OpRead {
		e.stats.Reads++
	} else {
		e.stats.Writes++
	}
	if op.Kind != OpRead || e.readHasTurn(op) {
		e.startPieces(op)
	}
}

// startPieces splits an operation into pieces, and starts each.
func (e *Engine) startPieces(op *Op) {
	if op.Kind == OpTrim { // whole blocks only
		end := (op.Off + op.Len) / ids.BlockSize * ids.BlockSize
		op.Off = (op.Off + ids.BlockSize - 1) / ids.BlockSize * ids.BlockSize
		op.Len = 0
		if end > op.Off {
			op.Len = end - op.Off
		}
	}
	op.parts, op.failed, op.stored, op.exposed = 1, status.OK, false, false // one extra part, held until all pieces have been started
	for p, ok := e.firstPiece(op); ok; p, ok = e.nextPiece(p) {
		op.parts++
		e.start(p)
	}
	e.partDone(op, status.OK)
}

// piece is the part of an operation that fits into one request: bytes [off, off+n) of the volume,
// all in one chunk.
type piece struct {
	op      *Op
	off     uint64
	n       uint64
	allZero bool // it is part of a write, but is stored as a zeroing (zero_blocks.go)
}

func (e *Engine) firstPiece(op *Op) (piece, bool) {
	return e.nextPiece(piece{op: op, off: op.Off, n: 0})
}

// nextPiece returns the piece that follows p. Pieces end at chunk boundaries, pieces with data span
// at most maxPieceBlock blocks, and the unaligned edges of a zeroing become separate pieces.
func (e *Engine) nextPiece(p piece) (piece, bool) {
	off, end := p.off+p.n, p.op.Off+p.op.Len
	if off >= end {
		return p, false
	}
	chunkBytes := uint64(e.perChunk) * ids.BlockSize
	stop := min(end, off-off%chunkBytes+chunkBytes)
	if p.op.Kind == OpCopy {
		stop = min(stop, off-off%(copyBlocks*ids.BlockSize)+copyBlocks*ids.BlockSize)
	} else if p.op.Kind == OpRead || p.op.Kind == OpWrite || p.op.Kind == OpRenew {
		stop = min(stop, off-off%ids.BlockSize+maxPieceBlock*ids.BlockSize)
	} else if off%ids.BlockSize != 0 {
		stop = min(stop, off-off%ids.BlockSize+ids.BlockSize)
	} else if whole := stop - stop%ids.BlockSize; whole > off {
		stop = whole
	}
	if p = (piece{op: p.op, off: off, n: stop - off}); e.dropsZeros(p.op) {
		p = p.cutAtZeros()
	}
	return p, true
}

// blocks returns the piece's first block within its chunk and the number of blocks it touches.
func (e *Engine) blocks(p piece) (first ids.Block, count uint32) {
	chunkBytes := uint64(e.perChunk) * ids.BlockSize
	in := p.off % chunkBytes
	last := (in + p.n - 1) / ids.BlockSize
	return ids.Block(in / ids.BlockSize), uint32(last-in/ids.BlockSize) + 1
}

func (p piece) aligned() bool { return (p.off|p.n)%ids.BlockSize == 0 }

// data returns the piece's part of the operation's buffer.
func (p piece) data() []byte {
	at := p.off - p.op.Off
	return p.op.Data[at : at+p.n]
}

// states returns the piece's part of Op.States.
func (p piece) states() []byte {
	at := (p.off - p.op.Off) / ids.BlockSize
	return p.op.States[at : at+p.n/ids.BlockSize]
}

// zeros fills in the result of a read piece whose range was never written.
func (p piece) zeros() {
	if p.op.States == nil {
		clear(p.data())
		return
	}
	for i := range p.states() {
		p.states()[i] = BlockHole
	}
}

// start starts a piece, or queues it until its chunk is allocated. Each block is an independent
// register, so overlapping operations are serialized only where necessary:
//
//   - A read is always sent at once. Its reply is delayed while a write that it may have seen is
//     unacknowledged (answerRead).
//   - A write waits until the earlier writes to its blocks are issued. They may be reading a block that they
//     cover in part, or waiting for space. A client may resend such a write, and must not see the first
//     copy take effect after its later writes.
//   - Issued writes may overtake each other, because versions impose the same order on all replicas.
func (e *Engine) start(p piece) {
	if e.state == Ended {
		e.partDone(p.op, e.endedAs)
		return
	}
	if e.freeze != nil && p.op.Kind != OpRead {
		e.freeze.pieces = append(e.freeze.pieces, p)
		return
	}
	if p.op.Origin > 0 {
		e.viewHeader(p)
		return
	}
	c := e.chunks.at(ids.ChunkIndex(p.off / (uint64(e.perChunk) * ids.BlockSize)))
	if c == nil || c.id == 0 {
		e.startUnallocated(c, p)
		return
	}
	first, count := e.blocks(p)
	if p.op.Kind == OpRead {
		e.startRead(c, p, first, count)
		return
	}
	p.op.stored = true
	j := e.newJob(c, p, first, count)
	j.keptZeros = p.allZero && e.keepsZeros(c, p)
	j.merging = !p.aligned() || j.rewrites()
	for _, o := range c.jobs {
		if o != j && o.overlaps(first, count) && j.waitsFor(o) && (!o.shadowed || j.rewrites()) {
			o.waiters = append(o.waiters, waiter{job: j})
			j.after++
			o.shadowed = o.shadowed || len(o.waiters) >= fewWaiters && j.first <= o.first && o.first+ids.Block(o.count) <= j.first+ids.Block(j.count)
		}
	}
	if j.merging {
		e.prepareMerge(j)
	}
	if j.after == 0 {
		e.begin(j)
	}
}

// fewWaiters is the number of waiters from which a job may be shadowed. Otherwise each of many writes to one
// block would wait for all the others.
const fewWaiters = 16

// begin starts a job that waits for no other.
func (e *Engine) begin(j *job) {
	if j.merging {
		e.merge(j)
	} else {
		e.issue(j)
	}
}

// startUnallocated handles a piece in an unallocated chunk: a read returns zeros or the origin's
// data, a trim does nothing, and a write waits for the chunk to be allocated.
func (e *Engine) startUnallocated(c *chunk, p piece) {
	index := ids.ChunkIndex(p.off / (uint64(e.perChunk) * ids.BlockSize))
	shows := e.originHas(index)
	if shows && p.op.Kind == OpRead {
		e.viewAll(c, p)
		return
	}
	if p.op.Kind != OpWrite && !(shows && (p.op.Kind == OpZero || p.op.Kind == OpCopy)) {
		if p.op.Kind == OpRead {
			p.zeros()
		}
		e.partDone(p.op, status.OK)
		return
	}
	if c == nil {
		e.chunks.add(index)
		e.alloc.wanted = append(e.alloc.wanted, index)
	}
	if len(e.alloc.pieces) == 0 {
		e.alloc.since = e.now
	}
	e.alloc.pieces[index] = append(e.alloc.pieces[index], p)
}

// partDone finishes one piece of op. The last piece finishes the operation.
func (e *Engine) partDone(op *Op, k status.Kind) {
	if k != status.OK && op.failed == status.OK {
		op.failed = k
	}
	if op.parts--; op.parts > 0 {
		return
	}
	e.window.used[laneRead] -= op.cost
	switch {
	case (op.Kind != OpRead && op.FUA || op.exposed) && op.failed == status.OK && !(op.stored && e.clean()):
		e.flush.next = append(e.flush.next, op)
	case op.failed != status.OK || op.Header: // a header operation reveals nothing to a writer without a lease
		e.done(op, op.failed)
	default:
		e.doneFenced(op)
	}
}

// doneFenced completes an operation once it is certain that no newer writer was serving when it was invoked.
func (e *Engine) doneFenced(op *Op) {
	if op.stored {
		e.done(op, op.failed)
	} else {
		e.doneLeased(op)
	}
}

// doneLeased completes an operation that no store has vouched for in this epoch since it was
// invoked: a read, a flush with nothing to flush, or a trim of unallocated space. Without a lease a
// newer writer may already be serving, so the operation then waits for a lease or a confirmation
// round.
func (e *Engine) doneLeased(op *Op) {
	if e.now >= e.leaseTill {
		e.leaseHeld = append(e.leaseHeld, op)
		return
	}
	e.done(op, op.failed)
}

// allocState tracks chunk allocation. One command is in flight at a time and carries the indices
// that have accumulated. Its size is bounded by the operations in flight.
type allocState struct {
	wanted []ids.ChunkIndex
	pieces map[ids.ChunkIndex][]piece // pieces waiting for each chunk
	call   *MetaCall
	since  time.Duration // when a chunk was last allocated, or the first piece began to wait
}

// allocMax is the maximum number of chunks in one Allocate command.
const allocMax = 64

func (e *Engine) startAllocate() {
	if len(e.alloc.wanted) == 0 || e.metaBusy() || e.state == Attaching {
		return
	}
	a := &pb.Allocate{VolumeId: uint64(e.volume), Epoch: uint32(e.epoch), Revision: e.revision, PreferHost: e.cfg.Host}
	n := min(len(e.alloc.wanted), allocMax)
	for _, i := range e.alloc.wanted[:n] {
		a.Indices = append(a.Indices, uint32(i))
	}
	e.alloc.wanted = e.alloc.wanted[n:]
	e.alloc.call = &MetaCall{Allocate: a}
	e.out.Meta = append(e.out.Meta, e.alloc.call)
}

// allocated handles the result of an Allocate command. Nothing is sent to a replica before the
// outcome is known, so an index can simply be requested again: if it already has a chunk, metadata
// returns that chunk.
func (e *Engine) allocated(ev *MetaDone) {
	a := ev.Call.Allocate
	e.alloc.call = nil
	e.applyUpdate()
	switch k := status.Of(ev.Err); k {
	case status.OK:
		e.alloc.since = e.now
	case status.Unavailable, status.Unknown, status.Timeout, status.Shutdown, status.Conflict:
		e.holdMeta(k)
		for _, i := range a.Indices {
			e.alloc.wanted = append(e.alloc.wanted, ids.ChunkIndex(i))
		}
		return
	default:
		for _, i := range a.Indices {
			e.failAllocation(ids.ChunkIndex(i), k)
		}
		return
	}
	if v := ev.Result.GetVolume(); v != nil {
		e.adoptMembers(v)
	}
	for _, c := range ev.Result.GetChunks() {
		if err := e.adoptChunk(c); err != nil {
			e.failAllocation(ids.ChunkIndex(c.Index), status.Of(err))
			continue
		}
		waiting := e.alloc.pieces[ids.ChunkIndex(c.Index)]
		delete(e.alloc.pieces, ids.ChunkIndex(c.Index))
		for _, p := range waiting {
			e.start(p)
		}
	}
	for _, i := range a.Indices { // request again any index that the result left out
		if c := e.chunks.at(ids.ChunkIndex(i)); c != nil && c.id == 0 {
			e.holdMeta(status.Internal)
			e.alloc.wanted = append(e.alloc.wanted, ids.ChunkIndex(i))
		}
	}
}

// failAllocation fails every piece that waited for a chunk that cannot be allocated.
func (e *Engine) failAllocation(i ids.ChunkIndex, k status.Kind) {
	e.chunks.drop(i)
	e.noteRefusal(k)
	waiting := e.alloc.pieces[i]
	delete(e.alloc.pieces, i)
	for _, p := range waiting {
		e.partDone(p.op, k)
	}
}
