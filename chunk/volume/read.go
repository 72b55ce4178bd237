package volume

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/internal/buffers"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// read is one read request. It is sent to one replica, and to the next if that one fails.
type read struct {
	op        *Op
	piece     piece
	c         *chunk
	first     ids.Block
	count     uint32
	job       *job                // the read-modify-write that needs this edge block; nil for a client read
	bad       uint16              // bit i: c.replicas[i] has bad data in this range
	failedGen [maxReplicas]uint64 // by position: the connection over which the store reported a failure; 0: none
	moved     uint8               // retries caused by layer changes
	until     uint64              // version counter when the data arrived; later writes do not matter
	legs      legs                // by position
	at        time.Duration

	// State of a clone's read that continues in its origins (clone_origin.go).
	since  time.Duration // when it began to wait for them
	buf    []byte        // whole blocks
	views  int           // outstanding views, plus one while they are being started
	failed status.Kind
	shown  bool // an origin supplied data
	cloned bool // the volume had origins when the request was sent
	again  bool // the clone was flattened meanwhile, so the read is repeated
	req    wire.Request
	loan   *wire.Loan // of req.Into; kept for reuse

	kinds []wire.EntryKind // for allocation status, instead of buf: each block in the nearest layer that has it

	stored   []byte // the blocks as stored (encrypted), for repair
	prefetch bool   // it only fills the cache
}

func (e *Engine) newRead() *read {
	if n := len(e.freeReads); n > 0 {
		rd := e.freeReads[n-1]
		e.freeReads = e.freeReads[:n-1]
		return rd
	}
	return &read{}
}

// freeRead keeps a finished read for reuse.
func (e *Engine) freeRead(rd *read) {
	if len(e.freeReads) < freeMax {
		*rd = read{loan: rd.loan}
		e.freeReads = append(e.freeReads, rd)
	}
}

func (e *Engine) startRead(c *chunk, p piece, first ids.Block, count uint32) {
	rd := e.newRead()
	rd.op, rd.piece, rd.c, rd.first, rd.count, rd.at = p.op, p, c, first, count, e.now
	e.sendRead(rd)
}

// sendRead sends a read to the local in-sync replica, or else to the one with the fewest
// outstanding requests, unless that is slow. If no replica is available the read waits; if all have failed, it fails.
func (e *Engine) sendRead(rd *read) {
	best, pos, hope := (*replica)(nil), 0, false
	for i, r := range rd.c.replicas {
		switch {
		case rd.c.backfills[i] != nil:
			hope = hope || rd.c.backfills[i].asked // it may be committed by now
		case !r.inSync || rd.bad&(1<<i) != 0 || r.up && rd.failedGen[i] == r.gen:
		case !r.readable() || !rd.c.retainedBy(r):
			hope = true
		case best == nil || e.readsBetter(r, best):
			best, pos = r, i
		}
	}
	if best == nil {
		if hope {
			e.stuck = append(e.stuck, rd)
		} else {
			e.readDone(rd, nil, status.IO)
		}
		return
	}
	head, chain := e.layersOf(rd.op)
	rd.cloned = len(e.origins) > 0
	rd.req = wire.Request{Kind: wire.Read, Chunk: rd.c.id, Layer: head, Chain: chain, Block: rd.first, Count: rd.count}
	if rd.states() {
		rd.req.Flags = wire.FlagEntries | wire.FlagNoData
	} else if !best.local || rd.bad != 0 || len(e.origins) > 0 || e.encrypted(rd.c) {
		rd.req.Flags = wire.FlagEntries
	}
	if best.local && rd.bad == 0 && len(e.origins) == 0 && !rd.states() && rd.job == nil && rd.piece.aligned() {
		// Only the in-process store fills Into, and only before Submit returns.
		if rd.loan == nil {
			rd.loan = new(wire.Loan)
		}
		rd.req.Into, rd.req.Loan = rd.piece.data(), rd.loan
	}
	rd.legs[pos] = leg{sent: e.now}
	e.send(best, &rd.req, slot{read: rd, pos: pos})
}

// resendRead retries a read whose connection was lost before the reply. The old connection may
// still hold the old request, so that is left untouched.
func (e *Engine) resendRead(rd *read) {
	rd.recall()
	again := *rd
	again.req, again.loan = wire.Request{}, nil
	e.sendRead(&again)
}

// recall takes the client's buffer back from a store that has not replied.
func (rd *read) recall() {
	if rd.loan != nil {
		rd.loan.Recall()
	}
}

// readReply handles a replica's reply to a read.
func (e *Engine) readReply(r *replica, rd *read, pos int, rep *wire.Reply) {
	k := rep.Status
	e.noteReadLatency(r, &rd.req, e.now-rd.legs[pos].sent, rep)
	if (k == status.OK || k == status.Permission) && rd.req.Flags&wire.FlagEntries == 0 && e.encrypted(rd.c) { // the volume was unencrypted when the request was sent
		e.sendRead(rd)
		return
	}
	if k == status.OK && !e.verified(rd, rep) {
		k = status.Corrupt
	}
	if k == status.OK && !rd.c.retainedBy(r) { // the replica may have been dropped and partly recreated by late writes
		e.sendRead(rd)
		return
	}
	if k == status.Permission || k == status.OK && !e.encrypted(rd.c) && tagged(rep.Entries) {
		e.crypt.unnamed = true
		e.readDone(rd, nil, status.IO)
		return
	}
	switch k {
	case status.OK:
		if rd.states() {
			e.describe(rd, rep.Entries)
			return
		}
		holes := e.holesIn(rd, rep)
		e.countRead(r.local, rd, rd.count, holes)
		if rd.bad != 0 {
			e.repair(rd, rep)
		}
		if len(holes) > 0 {
			rd.buf = rep.Data
			if e.beginViews(rd, holes); rep.Pooled {
				buffers.Put(rep.Data)
			}
			return
		}
		recycle := rep.Pooled && !rd.exchange(rep.Data)
		if e.readDone(rd, rep.Data, status.OK); recycle {
			buffers.Put(rep.Data)
		}
		return
	case status.Corrupt, status.Poison:
		if rd.count > 1 && rd.job == nil {
			e.splitRead(rd)
			return
		}
	case status.NotFound:
		if rd.op.Frozen {
			e.readDone(rd, nil, k)
			return
		}
		if e.layersMoved(rd) {
			return
		}
		fallthrough
	default: // the store has failed; it is tried again only over a new connection
		if rd.c.replicas[pos] == r { // otherwise the replica has moved away and the store has dropped it
			e.replicaFailed(r, rep)
		}
		if e.state == Ended {
			return
		}
		if k != status.NotFound {
			if k != status.Shutdown || r.readable() { // otherwise the read may wait for the store to return
				rd.failedGen[pos] = r.gen
			}
			e.sendRead(rd)
			return
		}
	}
	if rd.c.replicas[pos] == r {
		rd.bad |= 1 << pos
	}
	e.sendRead(rd)
}

// exchange gives verified data to the client in place of its own buffer, if it is the whole result. The disk or
// the network cannot fill the client's buffer itself, because a read that was given up may still complete.
func (rd *read) exchange(data []byte) bool {
	op := rd.op
	if rd.job != nil || !op.Exchange || !rd.piece.aligned() || rd.piece.n != op.Len {
		return false
	}
	op.Data, op.exchanged = data, true
	return true
}

// inherits reports whether the holes in the reply to a read are to be filled from origins. If the clone was
// flattened since the request, the reply may predate the copy, and startView repeats the read.
func (e *Engine) inherits(rd *read) bool { return rd.cloned || len(e.origins) > 0 }

// holesIn returns the blocks that a clone must read from its origins.
func (e *Engine) holesIn(rd *read, rep *wire.Reply) []run {
	if !e.inherits(rd) {
		return nil
	}
	return holesOf(rep.Entries)
}

// layersMoved handles a store that learned of a layer's removal before this engine did. The read is
// retried with the current chain, or after the next metadata update.
func (e *Engine) layersMoved(rd *read) bool {
	if !slices.Equal(rd.req.Chain, e.layers.chain) || rd.req.Layer != e.layers.top {
		e.sendRead(rd)
		return true
	}
	if rd.moved >= movedTries { // the writer of another epoch may even have removed the top layer
		return false
	}
	rd.moved++
	e.requestRefresh()
	e.stuck = append(e.stuck, rd)
	return true
}

// movedTries is the maximum number of times that a read is retried with a chain fetched from
// metadata.
const movedTries = 3

// countRead records whether the blocks of a client read have come from this host. The
// holes are counted for the origin that fills them.
func (e *Engine) countRead(local bool, rd *read, blocks uint32, holes []run) (counted uint32) {
	if rd.job != nil {
		return 0
	}
	for _, h := range holes {
		blocks -= h.n
	}
	e.stats.ReadBlocks += uint64(blocks)
	if local {
		e.stats.LocalBlocks += uint64(blocks)
	}
	return blocks
}

// BlocksRead returns Stats.ReadBlocks and Stats.LocalBlocks.
func (e *Engine) BlocksRead() (all, local uint64) { return e.stats.ReadBlocks, e.stats.LocalBlocks }

// splitRead reads the two halves separately, recursively down to the bad blocks. Each replica may
// have a different bad block that the others can serve, and only bad blocks should be repaired.
func (e *Engine) splitRead(rd *read) {
	half := rd.count / 2
	p := rd.piece
	middle := p.off - p.off%ids.BlockSize + uint64(half)*ids.BlockSize
	rd.op.parts++
	e.startRead(rd.c, piece{op: p.op, off: p.off, n: middle - p.off}, rd.first, half)
	e.startRead(rd.c, piece{op: p.op, off: middle, n: p.off + p.n - middle}, rd.first+ids.Block(half), rd.count-half)
	e.freeRead(rd)
}

// verified checks data received over the network against its checksums. An in-process store has
// already checked its own data.
func (e *Engine) verified(rd *read, rep *wire.Reply) bool {
	if rd.states() {
		return len(rep.Entries) == int(rd.count) && allInChain(&rd.req, rep.Entries)
	}
	if len(rep.Data) != int(rd.count)*ids.BlockSize {
		return false
	}
	if rd.req.Flags&wire.FlagEntries == 0 {
		return true
	}
	if e.encrypted(rd.c) {
		return len(rep.Entries) == int(rd.count) && e.decrypt(rd, rep)
	}
	return len(rep.Entries) == int(rd.count) && e.replyMatches(&rd.req, rep)
}

// readDone copies the data to its destination and completes the read.
func (e *Engine) readDone(rd *read, data []byte, k status.Kind) {
	if rd.job != nil {
		e.edgeRead(rd, data, k)
		e.freeRead(rd)
		return
	}
	if k != status.OK {
		e.cause = cause{legs: &rd.legs, replicas: rd.c.members()}
		e.partDone(rd.op, k)
		e.cause = cause{}
		e.freeRead(rd)
		return
	}
	if rd.states() {
		rd.fillStates()
	} else if dst, src := rd.piece.data(), data[rd.piece.off%ids.BlockSize:]; &dst[0] != &src[0] {
		copy(dst, src)
	}
	if rd.buf == nil {
		rd.until = e.counter
	}
	e.answerRead(rd)
}

// answerRead completes a read, unless a write to its blocks that was issued before the data arrived
// is still in flight. The read may have seen that write, which could yet be lost, so it waits.
func (e *Engine) answerRead(rd *read) {
	for _, j := range rd.c.activeJobs() {
		if j.version != 0 && j.version.Counter() <= rd.until && j.overlaps(rd.first, rd.count) {
			j.waiters = append(j.waiters, waiter{read: rd})
			return
		}
	}
	if !rd.states() { // flattens, exports and backups ask for those
		e.pace.Guest(e.now, e.now-rd.at)
	}
	e.flushBeforeReadReply(rd)
	e.cause = cause{legs: &rd.legs, replicas: rd.c.members()}
	e.partDone(rd.op, status.OK)
	e.cause = cause{}
	e.freeRead(rd)
}

// repair writes a good block over the bad replicas, under its existing version. That replaces a bad
// block of the same or an older version, and preserves a newer write. Only single blocks get here
// (splitRead).
func (e *Engine) repair(rd *read, rep *wire.Reply) {
	en := rep.Entries[0]
	if en.Version == 0 {
		return // a hole has no version to compare with
	}
	var data []byte
	if en.Kind == wire.EntryData && rd.stored != nil {
		data = rd.stored
	} else if en.Kind == wire.EntryData {
		data = append(data, rep.Data...)
	}
	for i, r := range rd.c.replicas {
		if rd.bad&(1<<i) == 0 || !r.readable() {
			continue
		}
		q := &wire.Request{Kind: wire.Install, Flags: wire.FlagRepair | wire.FlagPlaced, Chunk: rd.c.id, Entries: []wire.Entry{en},
			Data: data, Limit: en.Version + 1}
		e.call(r, q, func(rep *wire.Reply) {
			if rep.Status == status.OK {
				e.noteRepair(r)
			}
		})
	}
}

// retryStuck retries the reads that found no replica.
func (e *Engine) retryStuck() {
	stuck := e.stuck
	e.stuck = nil
	for _, rd := range stuck {
		if rd.moved > 0 && e.refreshCall != nil {
			e.stuck = append(e.stuck, rd)
			continue
		}
		e.sendRead(rd)
	}
}
