package volume

import (
	"math/bits"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file handles writes to stores that are running out of space:
//
//  1. Every reply of a store reports which kinds of data it has space for (wire.Room).
//  2. If all required replicas have space for new blocks, a write is sent at once.
//  3. Otherwise the stores that are low on space are asked which of the blocks they already have.
//     Existing blocks can be overwritten however full a store is, unless it reports them as compressed.
//  4. If a store has no space for the write, the write waits while the replica moves (eviction.go).
//     If it cannot move, the write fails with NoSpace. That is safe because it has no version yet and
//     nothing was sent. If only one store lacks space, the write instead waits for at most
//     spacePatience, and that store is excluded.
//  5. A write that was sent cannot be withdrawn, so stores always accept it. They report low space
//     long before they are full, and keep a reserve for writes in flight.
//
// A store can still run out without warning, as when the file system under it fills up. A write that
// finds it full waits (fullState).

// space is what the engine knows about a replica's free space.
type space struct {
	room    wire.Room     // as last reported
	lacks   bool          // a write found that only this store lacks space
	since   time.Duration // when lacks was set
	out     bool          // the store was excluded for lack of space
	freedBy time.Duration // until then, a replica that has moved away may still take up space
}

// noteRoom records the free space that a reply reports.
func (e *Engine) noteRoom(r *replica, rep *wire.Reply) {
	w := rep.Room().For(e.thick)
	if w == wire.RoomUnknown {
		return
	}
	r.space.room = w
	if w <= e.plenty() {
		r.space.lacks = false
	}
}

// plenty returns the level of free space at which a store accepts every write. A thick volume's new
// blocks may also use the reserve for overwrites, because their space was guaranteed.
func (e *Engine) plenty() wire.Room {
	if e.thick {
		return wire.RoomShadow
	}
	return wire.RoomNew
}

// spaceCheck is a write for which the stores that are low on space are being queried.
type spaceCheck struct {
	job     *job
	asked   []*replica // stores whose replies are outstanding
	lacking []*replica // stores without space for the write
}

// findRoom reports whether a write may be sent now. If not, the write is issued or failed later,
// without further action by the caller.
func (e *Engine) findRoom(j *job) bool {
	if j.zero() || j.placed {
		return true
	}
	var short []*replica
	for pos, r := range j.c.replicas {
		if r.space.room <= e.plenty() || !r.writable() {
			continue
		}
		if f := j.c.backfills[pos]; f != nil {
			e.failBackfill(f, "no space") // build no new replicas where space is low
		}
		if j.c.required(pos) {
			short = append(short, r)
		}
	}
	if len(short) == 0 {
		return true
	}
	s := &spaceCheck{job: j, asked: slices.Clone(short)}
	e.full.checks = append(e.full.checks, s)
	e.window.used[j.lane] += j.cost // so that no more writes rely on one report of space than may be in flight
	top := e.layers.top
	for _, r := range short {
		q := &wire.Request{Kind: wire.Read, Flags: wire.FlagEntries | wire.FlagNoData | wire.FlagCompressed, Chunk: j.c.id, Layer: top, Chain: e.layers.chain, Block: j.first, Count: j.count}
		e.call(r, q, func(rep *wire.Reply) {
			// A store that cannot answer, because its connection was lost or its layers have
			// changed, is sent the write and will accept it.
			if rep.Status == status.OK && r.space.room > e.needs(j, top, rep.Entries) {
				s.lacking = append(s.lacking, r)
			}
			if s.asked = slices.DeleteFunc(s.asked, func(o *replica) bool { return o == r }); len(s.asked) > 0 {
				return
			}
			e.window.used[j.lane] -= j.cost
			if e.full.checks = slices.DeleteFunc(e.full.checks, func(o *spaceCheck) bool { return o == s }); e.state != Ended {
				e.spaceChecked(s)
			}
		})
	}
	return false
}

// needs returns the free space level that a store needs for j, given its entries es for the blocks.
// The few blocks of an encryption header come out of the reserve for writes in flight, because
// overwriting an encrypted volume depends on them.
func (e *Engine) needs(j *job, top ids.LayerID, es []wire.Entry) wire.Room {
	need := wire.RoomInPlace
	if j.op.Header {
		return need
	}
	for i := range es {
		switch {
		case es[i].Kind == wire.EntryHole || es[i].Kind == wire.EntryZero:
			return e.plenty()
		case es[i].Layer != top || es[i].Kind == wire.EntryPoison || es[i].Size > 0:
			need = wire.RoomShadow
		}
	}
	return need
}

// spaceChecked decides what happens to a write once every store that is low on space has replied.
func (e *Engine) spaceChecked(s *spaceCheck) {
	if slices.ContainsFunc(s.lacking, func(r *replica) bool { return !slices.Contains(s.job.c.replicas, r) }) { // it has just moved
		e.issue(s.job)
		return
	}
	if len(s.lacking) == 0 {
		s.job.placed = true
		e.issue(s.job)
		return
	}
	if s.job.keptZeros {
		s.job.keptZeros = false
		e.issue(s.job)
		return
	}
	dispensable := len(s.lacking) == 1 && e.mayExclude(s.lacking)
	if r := s.lacking[0]; dispensable && !r.space.lacks { // the wait for a move counts towards spacePatience
		r.space.lacks, r.space.since = true, e.now
	}
	stuck := slices.DeleteFunc(slices.Clone(s.lacking), func(r *replica) bool { return e.awaitsMove(s.job, r, dispensable) })
	if len(stuck) > 1 || len(stuck) == 1 && !e.mayExclude(stuck) {
		e.finish(s.job, status.NoSpace)
		return
	}
	if len(stuck) < len(s.lacking) {
		e.full.unsent = append(e.full.unsent, s.job)
		return
	}
	r := stuck[0]
	if e.now-r.space.since < spacePatience {
		e.full.unsent = append(e.full.unsent, s.job)
		return
	}
	e.excludeFull(r)
	s.job.placed = true
	e.issue(s.job)
}

// excludeFull continues without the only store that lacks space.
func (e *Engine) excludeFull(r *replica) {
	r.space.out = true
	if r.inSync {
		e.exclude(r, noRoom)
	} else {
		e.abortJoin(r, noRoom)
	}
}

const noRoom = "out of space while the other stores are not"

// stillFull reports whether a member that was excluded for lack of space would be excluded again,
// because it is still the only one without space.
func (e *Engine) stillFull(r *replica) bool {
	r.space.out = r.space.out && r.space.room > e.plenty() && slices.ContainsFunc(e.layoutsInUse(), func(l *layout) bool {
		return l.heldBy(r) && !slices.ContainsFunc(l.replicas, func(o *replica) bool {
			return o != r && o.readable() && o.space.room > e.plenty()
		})
	})
	return r.space.out
}

// fullState holds the writes that wait for space. Its size is bounded by the operations in flight.
type fullState struct {
	checks []*spaceCheck // in progress
	unsent []*job        // waiting for a move, for the exclusion of the only full store, or for a new key
	jobs   []*job        // sent to a store that was full
	at     time.Duration // when they were last sent

	evictions []*eviction // ≤ evictionsMax
}

func (e *Engine) isFull(j *job) {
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
}

// fullOn returns the hosts whose stores have refused the waiting writes.
func (e *Engine) fullOn() (hosts []string) {
	for _, j := range e.full.jobs {
		for pos, r := range j.c.replicas {
			if j.need&j.refused&(1<<pos) != 0 && !slices.Contains(hosts, r.host) {
				hosts = append(hosts, r.host)
			}
		}
	}
	slices.Sort(hosts)
	return hosts
}

func (e *Engine) retryUnsent() {
	unsent := e.full.unsent
	e.full.unsent = nil
	for _, j := range unsent {
		e.issue(j)
	}
}

// retryFull retries the writes that wait for space. A store that stays the only full one is
// excluded. If several are full, the writes wait until space is freed.
func (e *Engine) retryFull() {
	e.expireEvictions()
	if len(e.full.jobs)+len(e.full.unsent) == 0 || e.now-e.full.at < spaceRetry {
		return
	}
	e.full.at = e.now
	e.retryUnsent()
	for _, j := range slices.Clone(e.full.jobs) {
		if j.op.Header && e.now-j.startedAt >= 2*spacePatience {
			e.serveWithoutRow()
		}
		lacking, again := j.need&^j.have, j.lastFull // stores that get space together do not all report it in one round
		if j.lastFull = bits.OnesCount16(lacking) == 1; j.lastFull && again && e.now-j.startedAt >= spacePatience {
			r := j.c.replicas[bits.TrailingZeros16(lacking)]
			if r.sealed && j.sent&lacking == 0 && e.mayExclude([]*replica{r}) {
				e.excludeFull(r)
			}
		}
		for pos := range j.c.replicas {
			e.sendJob(j, pos)
		}
	}
}
