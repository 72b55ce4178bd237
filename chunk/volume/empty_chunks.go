// This file finds the chunks that hold no data in any layer, for charges.go.

package volume

import (
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// A chunk is measured on one in-sync replica after it was trimmed. All chunks are scanned after an
// attach, after a merge, and periodically. A scan also finds uncharged chunks that have data, as after
// a metadata restore or a power loss that undid a trim.

const (
	emptiesAtOnce = 64              // chunks per round
	emptiesPause  = time.Second     // after all work is done, so that trims are batched
	emptiesRetry  = 5 * time.Second // until the scan that follows a failure
	emptiesRescan = 5 * time.Minute
	emptiesLinger = time.Second // how long a detach waits for the search
)

// emptySearch is the state of the search.
type emptySearch struct {
	on      bool     // the volume is metered
	trimmed []*chunk // to be measured, each at most once
	queued  map[*chunk]bool
	after   time.Duration // earliest time of the next round
	leaveAt time.Duration // when a detach stops waiting

	scanning bool
	cursor   ids.ChunkIndex
	scanAt   time.Duration // start of the next scan

	left      int             // outstanding replies of the round
	found     []measured      // its results
	unwritten map[*chunk]bool // its chunks that have had no write since it began
}

type measured struct {
	c     *chunk
	empty bool
}

// noteTrim queues the chunk of a finished job that may have removed data, or that was never issued:
// its chunk may have been allocated for it, and it may have voided a measurement.
func (e *Engine) noteTrim(j *job) {
	if s := &e.empties; s.on && (j.zero() || j.version == 0) && !s.queued[j.c] {
		if s.queued == nil {
			s.queued = map[*chunk]bool{}
		}
		s.trimmed, s.queued[j.c] = append(s.trimmed, j.c), true
	}
}

func (e *Engine) setMetered(on bool) {
	if e.empties.on != on {
		e.empties.on = on
		e.rescanEmpties(0)
	}
}

func (e *Engine) rescanEmpties(within time.Duration) {
	e.empties.scanAt = min(e.empties.scanAt, e.now+within)
}

// emptiesDue reports whether some chunks wait to be measured.
func (e *Engine) emptiesDue() bool {
	s := &e.empties
	return s.on && !e.cfg.ReadOnly && (len(s.trimmed) > 0 || s.scanning || e.now >= s.scanAt)
}

// emptiesDelayDetach reports whether a detach should wait, since nobody searches a detached volume.
func (e *Engine) emptiesDelayDetach() bool {
	return e.now < e.empties.leaveAt && (e.emptiesDue() || e.empties.left > 0 || e.charges.call != nil)
}

// searchEmpties starts a round if one is due.
func (e *Engine) searchEmpties() {
	s := &e.empties
	if !e.emptiesDue() || s.left > 0 || e.state == Serving && e.now < s.after {
		return
	}
	s.unwritten = map[*chunk]bool{}
	n := min(len(s.trimmed), emptiesAtOnce/2)
	for _, c := range s.trimmed[:n] {
		delete(s.queued, c)
		e.measure(c)
	}
	s.trimmed = s.trimmed[n:]
	if !s.scanning && e.now >= s.scanAt {
		s.scanning, s.cursor, s.scanAt = true, 0, e.now+emptiesRescan
	}
	if s.scanning {
		s.scanning = e.scanEmpties(emptiesAtOnce - n)
	}
	if !e.emptiesDue() {
		s.after = e.now + emptiesPause
	}
}

// scanEmpties measures the next n chunks, and reports whether more remain.
func (e *Engine) scanEmpties(n int) bool {
	for c := range e.chunks.from(e.empties.cursor) {
		if n--; n < 0 {
			e.empties.cursor = c.index
			return true
		}
		e.measure(c)
	}
	return false
}

// measure asks a replica whether a chunk has data. A chunk with jobs cannot be found empty, since
// the reply might not reflect them: a write leaves data, and any other job queues the chunk again.
func (e *Engine) measure(c *chunk) {
	s := &e.empties
	if c.id == 0 || c.index == ids.HeaderChunk || s.unwritten[c] {
		return
	}
	r := e.listSource(&listing{c: c})
	if r == nil {
		e.rescanEmpties(emptiesRetry)
		return
	}
	s.left++
	s.unwritten[c] = len(c.jobs) == 0
	e.call(r, &wire.Request{Kind: wire.Stat, Chunk: c.id}, func(rep *wire.Reply) {
		s.left--
		if rep.Status != status.OK || !c.retainedBy(r) {
			e.rescanEmpties(emptiesRetry)
		} else if len(rep.Digests) > 0 {
			s.found = append(s.found, measured{c, rep.Digests[0] == 0})
		}
	})
}

// takeFindings ends a round that has all its replies, and returns what metadata may not know yet.
func (e *Engine) takeFindings() (empty, filled []*pb.Chunk) {
	s := &e.empties
	if s.unwritten == nil || s.left > 0 {
		return nil, nil
	}
	for _, m := range s.found {
		switch known := e.charges.of[m.c.id]; {
		case m.empty && known != uncharged && s.unwritten[m.c]:
			empty = append(empty, m.c.ref())
		case !m.empty && known != charged:
			filled = append(filled, m.c.ref())
		}
	}
	s.found, s.unwritten = nil, nil
	return empty, filled
}
