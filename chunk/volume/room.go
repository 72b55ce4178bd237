package volume

import (
	"math/bits"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// The way of a write when stores fill:
//
//  1. Every answer of a store says what data it has room for (wire.Room).
//  2. While all that must take a write have room for new blocks, it is sent at once.
//  3. Else those that are short of room are asked what they have of its blocks. What
//     is there already can be written over, however full a store is.
//  4. A write that one of them has no room for ends with NoSpace. It has no version
//     yet and nothing of it was sent, so it can. If one store lacks room and the
//     others have it, the write waits for spacePatience at most, and that store is
//     excluded.
//  5. A write that was sent is taken: it cannot be taken back. Stores tell that they
//     are short long before they are full, and keep more for what is on its way.
//
// An older store tells nothing before it is full. A write that finds it full waits
// (fullState); from then on the store counts as one that has room for no new blocks.

// space is what is known of a replica's room.
type space struct {
	room    wire.Room     // its last word
	guessed bool          // it is an older store, which has refused a write
	lacks   bool          // since a write found that the others have room and it has not
	since   time.Duration // when that was; counts if lacks
	out     bool          // it was excluded for that
}

// heard takes what an answer says of its store's room.
func (e *Engine) heard(r *replica, rep *wire.Reply) {
	w := rep.Room()
	if w == wire.RoomUnknown {
		return
	}
	r.space.room, r.space.guessed = w, false
	if w <= e.plenty() {
		r.space.lacks = false
	}
}

// plenty is the room with which a store takes everything. What is kept for changes
// of blocks that are there, a thick volume's new blocks may use too: they were
// guaranteed their space.
func (e *Engine) plenty() wire.Room {
	if e.thick {
		return wire.RoomShadow
	}
	return wire.RoomNew
}

// search is a write for which stores that are short of room are asked.
type search struct {
	job     *job
	left    int        // answers outstanding
	lacking []*replica // have no room for it
}

// findRoom reports whether a write may be sent. If not, it goes on, or ends, by itself.
func (e *Engine) findRoom(j *job) bool {
	if j.zero() || j.placed {
		return true
	}
	s := &search{job: j}
	var short []*replica
	for pos, r := range j.c.replicas {
		if r.space.room <= e.plenty() || !r.writable() {
			continue
		}
		if f := j.c.backfills[pos]; f != nil {
			e.failBackfill(f, "no space") // no further copies where room is short
		}
		if j.c.required(pos) {
			short = append(short, r)
		}
	}
	if s.left = len(short); s.left == 0 {
		return true
	}
	top := e.layers.top
	for _, r := range short {
		q := &wire.Request{Kind: wire.Read, Flags: wire.FlagEntries | wire.FlagNoData, Chunk: j.c.id, Layer: top, Chain: e.layers.chain, Block: j.first, Count: j.count}
		e.call(r, q, func(rep *wire.Reply) {
			// One that cannot say, because its connection went or its layers have moved,
			// is sent the write: it is taken.
			if rep.Status == status.OK && r.space.room > e.needs(j, top, rep.Entries) {
				s.lacking = append(s.lacking, r)
			}
			if s.left--; s.left == 0 && e.state != Ended {
				e.searched(s)
			}
		})
	}
	return false
}

// needs says what room a store must have to take a write of blocks that it has so. The
// few blocks of a header come out of the reserve for writes under way: overwriting an
// encrypted volume depends on them.
func (e *Engine) needs(j *job, top ids.LayerID, es []wire.Entry) wire.Room {
	need := wire.RoomInPlace
	if j.op.Header {
		return need
	}
	for i := range es {
		switch {
		case es[i].Kind == wire.EntryHole || es[i].Kind == wire.EntryZero:
			return e.plenty()
		case es[i].Layer != top || es[i].Kind == wire.EntryPoison:
			need = wire.RoomShadow
		}
	}
	return need
}

// searched decides about a write once every store that is short has answered.
func (e *Engine) searched(s *search) {
	if len(s.lacking) == 0 {
		s.job.placed = true
		e.issue(s.job)
		return
	}
	r := s.lacking[0]
	if len(s.lacking) > 1 || !e.mayExclude(s.lacking) {
		e.finish(s.job, status.NoSpace)
		return
	}
	if !r.space.lacks {
		r.space.lacks, r.space.since = true, e.now
	}
	if e.now-r.space.since < spacePatience {
		e.full.unsent = append(e.full.unsent, s.job)
		return
	}
	e.crowdOut(r)
	s.job.placed = true
	e.issue(s.job)
}

// crowdOut goes on without a store that alone lacks room.
func (e *Engine) crowdOut(r *replica) {
	r.space.out = true
	if r.inSync {
		e.exclude(r, noRoom)
	} else {
		e.abortJoin(r, noRoom)
	}
}

const noRoom = "no space, and the others have"

// crowded reports whether a member that was excluded for want of room would be again:
// the others still have what it lacks.
func (e *Engine) crowded(r *replica) bool {
	r.space.out = r.space.out && r.space.room > e.plenty() && slices.ContainsFunc(e.layoutsInUse(), func(l *layout) bool {
		return l.heldBy(r) && !slices.ContainsFunc(l.replicas, func(o *replica) bool {
			return o != r && o.readable() && o.space.room > e.plenty()
		})
	})
	return r.space.out
}

// fullState holds the writes that wait for room. Bounded by the operations in flight.
type fullState struct {
	unsent []*job        // for the exclusion of a store that alone has none, or for a new key
	jobs   []*job        // sent to a store that had none
	at     time.Duration // they were sent last
}

func (e *Engine) isFull(r *replica, j *job, rep *wire.Reply) {
	if rep.Room() == wire.RoomUnknown {
		r.space.room, r.space.guessed = wire.RoomInPlace, true
	}
	if j.done || j.full {
		return
	}
	j.full = true
	if len(e.full.jobs) == 0 {
		e.full.at = e.now
	}
	e.full.jobs = append(e.full.jobs, j)
}

func (e *Engine) notFull(j *job) {
	j.full = false
	e.full.jobs = slices.DeleteFunc(e.full.jobs, func(o *job) bool { return o == j })
	if len(e.full.jobs) > 0 {
		return
	}
	for _, r := range e.replicas { // an older store that took the last one has room again
		if r.space.guessed {
			r.space = space{out: r.space.out}
		}
	}
}

// fullOn names the hosts whose stores the waiting writes lack.
func (e *Engine) fullOn() (hosts []string) {
	for _, j := range e.full.jobs {
		for pos, r := range j.c.replicas {
			if (j.need&^j.have)&(1<<pos) != 0 && !slices.Contains(hosts, r.host) {
				hosts = append(hosts, r.host)
			}
		}
	}
	slices.Sort(hosts)
	return hosts
}

// retryFull asks again whether there is room. A store that alone has none for
// long is excluded; when several have none, space has to come back.
func (e *Engine) retryFull() {
	if len(e.full.jobs)+len(e.full.unsent) == 0 || e.now-e.full.at < spaceRetry {
		return
	}
	e.full.at = e.now
	unsent := e.full.unsent
	e.full.unsent = nil
	for _, j := range unsent {
		e.issue(j)
	}
	for _, j := range slices.Clone(e.full.jobs) {
		if j.op.Header && e.now-j.startedAt >= 2*spacePatience {
			e.serveWithoutRow()
		}
		if lacking := j.need &^ j.have; e.now-j.startedAt >= spacePatience && lacking != 0 && lacking&(lacking-1) == 0 {
			r := j.c.replicas[bits.TrailingZeros16(lacking)]
			if r.sealed && j.sent&lacking == 0 && e.mayExclude([]*replica{r}) {
				e.crowdOut(r)
			}
		}
		for pos := range j.c.replicas {
			e.sendJob(j, pos)
		}
	}
}
