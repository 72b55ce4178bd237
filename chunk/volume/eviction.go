// This file moves a replica off a full store while a write to its chunk waits:
//
//	the store reports the replica's size → the leader looks for a store with that much space →
//	an ordinary backfill, or a refusal
//
// The write has no version yet, so it can fail at any time. It continues as soon as the replica has
// moved or the store has space again.

package volume

import (
	"cmp"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

const (
	evictionsPerStore = 2               // the space that they free serves the other chunks too
	evictionsMax      = 256             // per volume, including the refused ones
	evictionRefused   = time.Second     // how long a refusal holds
	evictionDrop      = 3 * time.Second // time for a store to drop a replica that has moved
	evictionLimit     = 2 * time.Minute // a write waits this long for moves that keep failing
	evictionSpared    = 8 * time.Second // or this long, if the store can be excluded; with spacePatience, below a kernel client's timeout
)

// eviction is a request to move a chunk's replica off a full store.
type eviction struct {
	c     *chunk
	r     *replica
	bytes uint64
	phase evictionPhase
	at    time.Duration // when it was created or answered
}

type evictionPhase uint8

const (
	evictionMeasure evictionPhase = iota
	evictionDue
	evictionAsked
	evictionAnswered // a refusal, unless a backfill replaces the replica
)

// awaitsMove reports whether a write should wait for a move, because r lacks the space for it. It
// requests that move if necessary. dispensable means that the write could continue without r.
func (e *Engine) awaitsMove(j *job, r *replica, dispensable bool) bool {
	if e.state != Serving || j.op.Header || !r.inSync || !j.c.heldBy(r) {
		return false
	}
	j.fullAt = cmp.Or(j.fullAt, e.now)
	moving, unhindered := 0, e.now < r.space.freedBy
	for _, f := range e.relocations.backfills {
		if f.replaces == r && !f.stalled() {
			moving++
			unhindered = unhindered || f.tries == 0 && (f.r.readable() || !f.r.met && !f.r.lost) // a new member has yet to connect
		}
	}
	freeing := moving > 0 || e.now < r.space.freedBy
	asking := slices.ContainsFunc(e.full.evictions, func(x *eviction) bool { return x.r == r && x.phase != evictionAnswered })
	if waited := e.now - j.fullAt; waited >= evictionLimit && !asking && !unhindered || waited >= evictionSpared && dispensable {
		return false
	}
	for _, x := range e.full.evictions {
		switch {
		case x.r != r:
		case x.c == j.c:
			return x.phase != evictionAnswered || freeing
		case x.phase != evictionAnswered:
			moving++
		}
	}
	switch {
	case j.c.replacing(r):
		return freeing || !dispensable // read errors may pass
	case !e.hasFreePosition(j.c):
		return freeing
	}
	if moving < evictionsPerStore && len(e.full.evictions) < evictionsMax {
		e.evict(j.c, r)
	}
	return true
}

// replacing reports whether a replica is being built in place of r's.
func (c *layout) replacing(r *replica) bool {
	return slices.ContainsFunc(c.backfills, func(f *backfill) bool { return f != nil && f.replaces == r })
}

func (e *Engine) evict(c *chunk, r *replica) {
	x := &eviction{c: c, r: r, at: e.now, bytes: uint64(e.perChunk) * ids.BlockSize}
	e.full.evictions = append(e.full.evictions, x)
	e.call(r, &wire.Request{Kind: wire.Stat, Chunk: c.id}, func(rep *wire.Reply) {
		if x.phase = evictionDue; rep.Status == status.OK && len(rep.Digests) > 0 {
			x.bytes = rep.Digests[0] * ids.BlockSize
		}
	})
}

// askEvictions returns the requests for the next command.
func (e *Engine) askEvictions() (moves []*pb.ChunkMove) {
	for _, x := range e.full.evictions {
		if x.phase == evictionDue && len(moves) < relocationsAtOnce/2 {
			x.phase = evictionAsked
			moves = append(moves, &pb.ChunkMove{Index: uint32(x.c.index), From: x.r.store[:], Wish: true, StoredBytes: x.bytes})
		}
	}
	return moves
}

// evictionsAnswered handles the outcome of a command, after its chunks were adopted.
func (e *Engine) evictionsAnswered(k status.Kind) {
	again := slices.Contains([]status.Kind{status.Unavailable, status.Unknown, status.Timeout, status.Shutdown, status.Conflict}, k)
	answered := false
	for _, x := range e.full.evictions {
		switch {
		case x.phase != evictionAsked:
		case again:
			x.phase = evictionDue
		default:
			x.phase, x.at, answered = evictionAnswered, e.now, true
			all := e.relocations.backfills
			if i := slices.IndexFunc(all, func(f *backfill) bool { return f.c == x.c && f.replaces == x.r }); i > 0 {
				e.relocations.backfills = slices.Concat(all[i:i+1], all[:i], all[i+1:]) // a guest waits for it
			}
		}
	}
	if answered {
		e.retryUnsent()
	}
}

// expireEvictions forgets old answers, and requests for stores that have space again. An answer
// stays while its chunk awaits another, because a write may need both refusals to fail.
func (e *Engine) expireEvictions() {
	var open []*chunk
	for _, x := range e.full.evictions {
		if x.phase != evictionAnswered {
			open = append(open, x.c)
		}
	}
	e.full.evictions = slices.DeleteFunc(e.full.evictions, func(x *eviction) bool {
		return x.phase == evictionAnswered && e.now-x.at >= evictionRefused && !slices.Contains(open, x.c) ||
			x.phase == evictionDue && (x.r.space.room <= e.plenty() || !x.c.heldBy(x.r))
	})
}
