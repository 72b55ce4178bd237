// This file answers reads that ask which blocks are holes (Op.States).
//
// They take the path of any other read, through the volume's layers and then its origins, and trust the
// same replicas. So a block is a hole only if a read would return zeros. The stores send entries, but no data.

package volume

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// states reports whether the read asks for allocation status instead of data.
func (rd *read) states() bool { return rd.job == nil && !rd.prefetch && rd.op.States != nil }

// describe handles the entries of the volume's own layers.
func (e *Engine) describe(rd *read, es []wire.Entry) {
	rd.kinds = make([]wire.EntryKind, rd.count)
	if holes := rd.takeKinds(rd.first, es); len(holes) > 0 && e.inherits(rd) {
		e.beginViews(rd, holes)
		return
	}
	e.readDone(rd, nil, status.OK)
}

// takeKinds records the entries from block first on, for the blocks that no nearer layer has. It returns
// one run that spans the remaining holes, if there are any. A request for each hole would cost more than
// the entries between them.
func (rd *read) takeKinds(first ids.Block, es []wire.Entry) []run {
	kinds := rd.kinds[first-rd.first:]
	begin, end := len(es), 0
	for i := range es {
		if kinds[i] == wire.EntryHole {
			kinds[i] = es[i].Kind
		}
		if kinds[i] == wire.EntryHole {
			begin, end = min(begin, i), i+1
		}
	}
	if end == 0 {
		return nil
	}
	return []run{{uint32(begin), uint32(end - begin)}}
}

// fillStates writes the result into the operation.
func (rd *read) fillStates() {
	out := rd.piece.states()
	for i := range out {
		out[i] = BlockData
		if k := rd.kinds[i]; k == wire.EntryZero || k == wire.EntryHole {
			out[i] = BlockHole
		}
	}
}

// allInChain reports whether all entries come from the layers that a request names.
func allInChain(q *wire.Request, es []wire.Entry) bool {
	return !slices.ContainsFunc(es, func(en wire.Entry) bool { return !inChain(q.Layer, q.Chain, en.Layer) })
}
