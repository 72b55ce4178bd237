package volume

import (
	"cmp"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file computes the difference between two snapshots without reading data: it consists of the
// blocks in the layers between them. The entries of each chunk are listed (wire.List) from one
// in-sync replica, range by range.
//
// A block that was overwritten with the same data counts as changed, and a block that is being
// written may or may not be listed. While both snapshots exist, merges do not affect the
// result, because blocks move only between layers on the same side. The caller must check that
// they still existed at the end.

// Between returns the layers that hold the differences between layers from and to: those in the
// chain of one but not of the other. If from is nil, that is the whole chain of to. chain lists the
// layers that a read of to consults, newest first. ok is false if either layer does not exist.
func Between(all []*pb.Layer, top ids.LayerID, from *ids.LayerID, to ids.LayerID) (differ, chain []ids.LayerID, ok bool) {
	has := func(l ids.LayerID) bool {
		return l == top || slices.ContainsFunc(all, func(x *pb.Layer) bool { return ids.LayerID(x.Id) == l })
	}
	if !has(to) || from != nil && !has(*from) {
		return nil, nil, false
	}
	chain = append([]ids.LayerID{to}, chainOf(all, to)...)
	if from == nil {
		return chain, chain, true
	}
	old := append([]ids.LayerID{*from}, chainOf(all, *from)...)
	for _, l := range chain {
		if !slices.Contains(old, l) {
			differ = append(differ, l)
		}
	}
	for _, l := range old {
		if !slices.Contains(chain, l) {
			differ = append(differ, l)
		}
	}
	return differ, chain, true
}

// List is an event that asks which blocks of a chunk exist in the given layers. The result appears
// in Out.Listed.
type List struct {
	Index  ids.ChunkIndex
	Layers []ids.LayerID // list blocks that exist in any of these
	Chain  []ids.LayerID // the layers that a read consults, newest first; they decide which blocks are zero
	Below  ids.Version   // list only blocks with an older version; 0: all
	User   any           // for the caller's use

	ReadBack bool // list nothing, but fail unless the disks can read every block of the chunk
}

func (*List) event() {}

// Listed is the result of a List.
type Listed struct {
	List   *List
	Runs   []BlockRun // in block order; adjacent runs of the same kind are joined
	Status status.Kind
	Why    string
}

// BlockRun is a run of consecutive blocks of a chunk.
type BlockRun struct {
	First ids.Block
	Count uint32
	Zero  bool // the blocks read as zeros
}

// listing is the state of a List in progress.
type listing struct {
	ev      *List
	c       *chunk
	entries map[ids.Block]wire.Entry // the newest entry in Chain, or else any entry
	next    uint32                   // the next block to request
	asked   []*replica               // replicas that failed for the current range
	why     string                   // the last failure
}

// beginList starts a List, or completes it at once.
func (e *Engine) beginList(ev *List) {
	c := e.chunks.at(ev.Index)
	switch {
	case e.state != Serving:
		e.out.Listed = append(e.out.Listed, Listed{List: ev, Status: status.Unavailable, Why: "the volume is " + e.state.String()})
	case c == nil || c.id == 0:
		e.out.Listed = append(e.out.Listed, Listed{List: ev})
	case ev.ReadBack:
		e.readBack(ev, c)
	default:
		e.listMore(&listing{ev: ev, c: c, entries: map[ids.Block]wire.Entry{}})
	}
}

// listMore requests the next range, or delivers the result.
func (e *Engine) listMore(l *listing) {
	if l.next >= e.perChunk {
		e.out.Listed = append(e.out.Listed, Listed{List: l.ev, Runs: l.runs()})
		return
	}
	r := e.listSource(l)
	if e.state != Serving || r == nil {
		l.why = cmp.Or(l.why, "no in-sync replica is reachable")
		e.out.Listed = append(e.out.Listed, Listed{List: l.ev, Status: status.Unavailable, Why: l.why})
		return
	}
	q := &wire.Request{Kind: wire.List, Chunk: l.c.id, Block: ids.Block(l.next), Count: min(wire.DigestBlocks, e.perChunk-l.next)}
	if len(l.ev.Layers) > 0 {
		q.Layer = slices.Min(l.ev.Layers)
	}
	e.call(r, q, func(rep *wire.Reply) {
		if rep.Status != status.OK || !l.c.retainedBy(r) {
			l.asked, l.why = append(l.asked, r), rep.Detail
		} else {
			l.take(rep.Entries)
			l.next, l.asked = l.next+q.Count, nil
		}
		e.listMore(l)
	})
}

// listSource returns a replica that has the whole chunk and has not failed for this range.
func (e *Engine) listSource(l *listing) (best *replica) {
	for pos, r := range l.c.replicas {
		if l.c.backfills[pos] == nil && r.readable() && !slices.Contains(l.asked, r) && (best == nil || r.local) {
			best = r
		}
	}
	return best
}

// take records a replica's entries in the requested layers. Newer layers of the chain hide older
// ones. An entry in a layer outside the chain shows only that the block differs.
func (l *listing) take(es []wire.Entry) {
	var wanted, shown bool
	for i, en := range es {
		if i == 0 || en.Layer != es[i-1].Layer {
			wanted, shown = slices.Contains(l.ev.Layers, en.Layer), slices.Contains(l.ev.Chain, en.Layer)
		}
		if en.Kind == wire.EntryHole || !wanted {
			continue
		}
		if !shown {
			en.Layer, en.Kind = 0, wire.EntryData
			if _, ok := l.entries[en.Block]; ok {
				continue
			}
		} else if old, ok := l.entries[en.Block]; ok && old.Layer > en.Layer {
			continue
		}
		l.entries[en.Block] = en
	}
}

func (l *listing) runs() (out []BlockRun) {
	for _, b := range slices.Sorted(maps.Keys(l.entries)) {
		if l.ev.Below != 0 && l.entries[b].Version >= l.ev.Below {
			continue
		}
		zero := l.entries[b].Kind == wire.EntryZero
		if k := len(out); k > 0 && out[k-1].First+ids.Block(out[k-1].Count) == b && out[k-1].Zero == zero {
			out[k-1].Count++
		} else {
			out = append(out, BlockRun{b, 1, zero})
		}
	}
	return out
}

// Layers returns the volume's layers as recorded in metadata (none if there is only the top layer),
// and the top layer.
func (e *Engine) Layers() ([]*pb.Layer, ids.LayerID) { return e.layers.all, e.layers.top }

// Chunks returns the indexes of the allocated chunks.
func (e *Engine) Chunks() (out []ids.ChunkIndex) {
	for c := range e.chunks.all() {
		if c.id != 0 && c.index != ids.HeaderChunk {
			out = append(out, c.index)
		}
	}
	return out
}
