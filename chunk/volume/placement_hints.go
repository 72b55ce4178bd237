// This file handles replica moves that the placement scheduler suggests.

package volume

import (
	"bytes"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// hintsMax is the maximum number of pending hints per volume.
const hintsMax = 64

// Hints is an event that suggests moving replicas. It replaces earlier hints that have not
// been planned yet. Hints have lower priority than all repairs, and an infeasible hint is dropped.
type Hints struct{ Moves []*pb.ChunkWish }

func (*Hints) event() {}

func (e *Engine) takeHints(ev *Hints) {
	m := &e.relocations
	m.hints = m.hints[:0]
	for _, w := range ev.Moves[:min(len(ev.Moves), hintsMax)] {
		if e.hintFits(w) {
			m.hints = append(m.hints, w)
		}
	}
	if len(m.hints) > 0 {
		m.rescan = true
	}
}

// hintFits reports whether a hint can be planned: the replica to move exists, and nothing else is
// happening to the chunk. If that replica is out of sync, the move is an early rebuild.
func (e *Engine) hintFits(w *pb.ChunkWish) bool {
	c := e.chunks.at(ids.ChunkIndex(w.Index))
	if c == nil || c.id == 0 || c.backfilling() || c.count() != e.copies || !e.hasFreePosition(c) {
		return false
	}
	from := false
	for _, r := range c.replicas {
		from = from || r.index >= 0 && bytes.Equal(r.store[:], w.From) && !e.mustReplace(r)
		if r.index >= 0 && bytes.Equal(r.store[:], w.To) {
			return false
		}
	}
	return from
}

// planHints adds hints to the plan while it has capacity.
func (e *Engine) planHints(planned int) {
	m := &e.relocations
	m.hints = slices.DeleteFunc(m.hints, func(w *pb.ChunkWish) bool { return !e.hintFits(w) })
	m.rescan = m.rescan || len(m.hints) > 0 // keep planning until metadata was asked; another call may go first
	for _, w := range m.hints {
		if planned >= backfillsPlanned || len(m.plan) >= relocationsAtOnce {
			return
		}
		planned++
		m.plan = append(m.plan, &pb.ChunkMove{Index: w.Index, From: w.From, To: w.To, Step: pb.ChunkMove_PLAN, Wish: true})
	}
}

// dropHints removes the hints that metadata has answered: they are now planned, or infeasible.
func (e *Engine) dropHints(asked []*pb.ChunkMove) {
	e.relocations.hints = slices.DeleteFunc(e.relocations.hints, func(w *pb.ChunkWish) bool {
		return slices.ContainsFunc(asked, func(mv *pb.ChunkMove) bool { return mv.Index == w.Index })
	})
}
