package gateway

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	diffDepth  = 4    // chunks asked about at a time
	diffRanges = 4096 // of one answer
)

// Diff tells emit, in order and in parts, which ranges of a volume attached here
// differ between two of its snapshots; to "" is the volume as it is now. from ""
// is everything `to` shows that may not be zeros, a clone's origin by whole chunks. So
// is what lies beyond the end of `from`, whenever it was written: an undone shrink has
// brought it back. No data is read.
func (g *Gateway) Diff(ctx context.Context, name, from, to string, emit func([]*pb.Range) error) error {
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	if err := v.refresh(ctx); err != nil { // a snapshot gets its name behind the engine's back
		return err
	}
	d, err := v.diff(from, to)
	if err != nil {
		return err
	}
	type asked struct {
		part
		listing *listing // nil: an origin shows in it
	}
	var under []asked
	for len(under) > 0 || len(d.todo) > 0 {
		for len(under) < diffDepth && len(d.todo) > 0 {
			a := asked{part: d.todo[0]}
			if d.todo = d.todo[1:]; !a.origin {
				a.listing = v.list(volume.List{Index: a.index, Layers: a.layers, Chain: d.chain})
			}
			under = append(under, a)
		}
		a := under[0]
		under = under[1:]
		begin := uint64(a.index) * v.chunkBytes
		if a.listing == nil {
			d.add(a.begin, a.end, false)
			continue
		}
		l := a.listing.wait(ctx)
		if l.Status != status.OK {
			return status.Errorf(l.Status, "what differs in volume %s from byte %d on cannot be told: %s", name, begin, l.Why)
		}
		for _, r := range l.Runs {
			at := begin + uint64(r.First)*ids.BlockSize
			d.add(max(at, a.begin), min(at+uint64(r.Count)*ids.BlockSize, a.end), r.Zero)
		}
		if len(d.ranges) >= diffRanges { // the last one may still grow
			n := len(d.ranges) - 1
			if err := emit(d.ranges[:n]); err != nil {
				return err
			}
			d.ranges = append([]*pb.Range(nil), d.ranges[n])
		}
	}
	return emit(d.ranges)
}

// diff is one list being made.
type diff struct {
	chain  []ids.LayerID
	size   uint64 // bytes of `to`
	todo   []part
	ranges []*pb.Range // not emitted yet
}

// part is what counts of a chunk: the bytes from begin to end.
type part struct {
	index      ids.ChunkIndex
	begin, end uint64
	layers     []ids.LayerID // whose blocks differ
	origin     bool          // an origin shows in it: all of it differs
}

// diff finds the layers and chunks to ask about.
func (v *Volume) diff(from, to string) (*diff, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	all, top := v.engine.Layers()
	d := &diff{size: v.engine.Size()}
	layer := func(snapshot string) (*pb.Layer, error) {
		for _, l := range all {
			if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.Name == snapshot {
				return l, nil
			}
		}
		return nil, status.Errorf(status.NotFound, "volume %s has no snapshot %q: `cairn volume snapshot ls %s` lists them", v.name, snapshot, v.name)
	}
	end := top
	if to != "" {
		l, err := layer(to)
		if err != nil {
			return nil, err
		}
		end, d.size = ids.LayerID(l.Id), l.SizeBytes
	}
	var begin *ids.LayerID
	old := uint64(0) // bytes of `from`
	if from != "" {
		l, err := layer(from)
		if err != nil {
			return nil, err
		}
		id := ids.LayerID(l.Id)
		begin, old = &id, l.SizeBytes
	}
	differ, chain, ok := volume.Between(all, top, begin, end)
	if !ok {
		return nil, status.Errorf(status.Conflict, "the layers of volume %s have changed: ask again", v.name)
	}
	d.chain = chain
	d.todo = parts(v.engine.Chunks(), v.engine.OriginChunks(), v.chunkBytes, old, v.engine.OriginEnd(), differ, chain)
	return d, nil
}

// parts says what to ask of which chunk: what differs up to the old end, and all there
// is beyond. shown are the chunks in which an origin shows something.
func parts(own, shown []ids.ChunkIndex, chunkBytes, old, originEnd uint64, differ, chain []ids.LayerID) (out []part) {
	for _, i := range mergeIndexes(own, shown) {
		at := uint64(i) * chunkBytes
		end := at + chunkBytes
		if at < old {
			out = append(out, part{index: i, begin: at, end: min(end, old), layers: differ})
		}
		if at = max(at, old); at < end {
			out = append(out, part{index: i, begin: at, end: end, layers: chain, origin: at < originEnd && slices.Contains(shown, i)})
		}
	}
	return out
}

// mergeIndexes is two rising lists as one.
func mergeIndexes(a, b []ids.ChunkIndex) (out []ids.ChunkIndex) {
	for len(a) > 0 && len(b) > 0 {
		switch {
		case a[0] < b[0]:
			out, a = append(out, a[0]), a[1:]
		case a[0] > b[0]:
			out, b = append(out, b[0]), b[1:]
		default:
			out, a, b = append(out, a[0]), a[1:], b[1:]
		}
	}
	return append(append(out, a...), b...)
}

// add appends the bytes from off to end, cut at the volume's end and joined to the
// range before.
func (d *diff) add(off, end uint64, zero bool) {
	if end = min(end, d.size); off >= end {
		return
	}
	n := end - off
	if k := len(d.ranges); k > 0 {
		if l := d.ranges[k-1]; l.Offset+l.Length == off && l.Zero == zero {
			l.Length += n
			return
		}
	}
	d.ranges = append(d.ranges, &pb.Range{Offset: off, Length: n, Zero: zero})
}
