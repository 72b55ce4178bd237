// This file tells metadata which chunks are empty, and has them charged to the tenant's quota again
// before they take data. No data depends on it; see docs/dev/adr/0065-trimmed-chunks-stay.md.

package volume

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/runset"
	"github.com/cairnstore/cairn/proto/status"
)

// chargeState is what the engine knows about a chunk's accounting.
type chargeState uint8

const (
	charged      chargeState = iota // the only state in which a chunk takes data
	chargeUnsure                    // a command about it is outstanding, or its outcome is unknown
	uncharged
)

// quotaMemory is how long after a refused write the tenant counts as short of quota.
const quotaMemory = 10 * time.Second

// metaSilence is how long after its last Refresh metadata is presumed to be unreachable.
const metaSilence = 4 * time.Second

// charges tracks the accounting of chunks. One command is in flight at a time.
type charges struct {
	of         map[ids.ChunkID]chargeState // omits charged chunks
	waiting    []*job                      // bounded by the operations in flight
	call       *MetaCall
	calls      uint64
	after      time.Duration // earliest time of the next command
	shortUntil time.Duration // see quotaMemory
	heardAt    time.Duration // see metaSilence
}

// adoptCharges loads the empty chunks of a new engine.
func (e *Engine) adoptCharges(v *pb.Volume) {
	e.charges.of, e.empties.on = map[ids.ChunkID]chargeState{}, v.Metered
	e.charges.heardAt = e.now
	for _, r := range runset.Decode(v.EmptyRuns) {
		for i := r.First; i < r.End; i++ {
			if c := e.chunks.at(ids.ChunkIndex(i)); c != nil {
				e.charges.of[c.id] = uncharged
			}
		}
	}
}

// isCharged reports whether a job may be sent now. If not, it is issued or failed later.
func (e *Engine) isCharged(j *job) bool {
	if j.zero() {
		return true
	}
	delete(e.empties.unwritten, j.c)
	if e.charges.of[j.c.id] == charged {
		return true
	}
	e.charges.waiting = append(e.charges.waiting, j)
	return false
}

// stepCharges sends the next command. Findings go first, because they may free the quota that the
// waiting writes need. No new search starts while a command is outstanding, so writes get their turn.
func (e *Engine) stepCharges() {
	if e.charges.call != nil || e.now < e.charges.after || e.state != Serving && e.state != Draining {
		return
	}
	if (e.empties.on || e.empties.unwritten != nil) && e.mayReport() {
		if empty, filled := e.takeFindings(); len(empty)+len(filled) > 0 {
			e.sendCharges(&pb.ChargeChunks{Empty: empty, Filled: filled})
			return
		}
		e.searchEmpties()
	}
	var wanted []*pb.Chunk
	for _, j := range e.charges.waiting {
		if len(wanted) < allocMax && !slices.ContainsFunc(wanted, j.c.is) {
			wanted = append(wanted, j.c.ref())
		}
	}
	if len(wanted) > 0 {
		e.sendCharges(&pb.ChargeChunks{Wanted: wanted})
	}
}

// mayReport reports whether the search may go on. A report blocks writes to its chunks until metadata
// answers, and one that arrives after a handover is fenced.
func (e *Engine) mayReport() bool { return e.hand == nil && e.now < e.charges.heardAt+metaSilence }

func (c *chunk) ref() *pb.Chunk        { return &pb.Chunk{Index: uint32(c.index), Id: uint64(c.id)} }
func (c *chunk) is(ref *pb.Chunk) bool { return ref.Id == uint64(c.id) }

func (e *Engine) sendCharges(op *pb.ChargeChunks) {
	s := &e.charges
	s.calls++
	op.VolumeId, op.Epoch, op.Sequence = uint64(e.volume), uint32(e.epoch), uint64(ids.MakeVersion(e.epoch, s.calls))
	for _, c := range slices.Concat(op.Empty, op.Wanted, op.Filled) {
		s.of[ids.ChunkID(c.Id)] = chargeUnsure
	}
	s.call = &MetaCall{Charge: op}
	e.out.Meta = append(e.out.Meta, s.call)
}

// chargesDone handles metadata's reply. A success is final, because metadata refuses all earlier
// commands from then on.
func (e *Engine) chargesDone(ev *MetaDone) {
	s, op, k := &e.charges, ev.Call.Charge, status.Of(ev.Err)
	s.call = nil
	if k != status.OK && len(op.Wanted) == 0 {
		e.rescanEmpties(emptiesRetry)
	}
	var refused []*pb.Chunk
	switch k {
	case status.OK:
		empty := runset.Decode(ev.Result.GetVolume().GetEmptyRuns())
		for _, c := range slices.Concat(op.Empty, op.Wanted, op.Filled) {
			if empty.Has(c.Index) {
				s.of[ids.ChunkID(c.Id)] = uncharged
			} else {
				delete(s.of, ids.ChunkID(c.Id))
			}
		}
	case status.Unavailable, status.Unknown, status.Timeout, status.Shutdown, status.Conflict:
		s.after = e.now + metaRetry
	default:
		refused = op.Wanted
		e.noteRefusal(k)
	}
	waiting := s.waiting
	s.waiting = nil
	for _, j := range waiting {
		switch {
		case e.state == Ended:
		case slices.ContainsFunc(refused, j.c.is): // nothing was sent, so the job can safely fail
			e.finish(j, k)
		default:
			e.issue(j)
		}
	}
}

// noteRefusal records that metadata refused a chunk. That ends a deferred merge, whose layer may be
// all that keeps trimmed chunks charged.
func (e *Engine) noteRefusal(k status.Kind) {
	if k == status.NoSpace && e.empties.on {
		e.charges.shortUntil = e.now + quotaMemory
	}
}
