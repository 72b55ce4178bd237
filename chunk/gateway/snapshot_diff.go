// This file lists the byte ranges that differ between two snapshots of a volume.

package gateway

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	diffDepth  = 4    // chunks listed concurrently
	diffRanges = 4096 // ranges per call of emit
)

// Diff passes to emit, in order and in batches, the ranges that differ between two snapshots of a
// volume attached here. It reads no data.
//
// An empty to means the volume's current state. An empty from selects everything in to that may be
// non-zero, including a clone's origin in whole chunks. The same applies beyond the end of from,
// regardless of when the data was written, because undoing a shrink may have brought it back.
func (g *Gateway) Diff(ctx context.Context, name, from, to string, emit func([]*pb.Range) error) error {
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	if err := v.refresh(ctx); err != nil { // snapshots are named without the engine's involvement
		return err
	}
	d, err := v.diff(from, to)
	if err != nil {
		return err
	}
	emit = v.whileComparable(ctx, d.ends, from, emit)
	type asked struct {
		part
		listing *listing // nil: an origin is visible in the chunk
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
			return status.Errorf(l.Status, "cannot list the changes in volume %s from offset %d: %s", name, begin, l.Why)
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

// whileComparable makes emit fail once one of the snapshots has been deleted. A merge may then
// have moved blocks out of the layers that were listed. It also fails if an accepted loss affects
// the snapshot from, because the caller may have read other data from it.
func (v *Volume) whileComparable(ctx context.Context, snapshots []*pb.Layer, from string, emit func([]*pb.Range) error) func([]*pb.Range) error {
	return func(ranges []*pb.Range) error {
		now, err := v.recorded(ctx)
		if err != nil {
			return err
		}
		for _, s := range snapshots {
			if !slices.ContainsFunc(now.Layers, func(l *pb.Layer) bool { return l.Id == s.Id && l.State == pb.LayerState_LAYER_STATE_SNAPSHOT }) {
				return status.Errorf(status.Conflict, "snapshot %s of volume %s was deleted while its changes were being listed; retry with another snapshot", s.Name, v.name)
			}
			if s.Name == from && state.LossAffects(now, s) {
				return status.Errorf(status.Corrupt, "snapshot %s of volume %s may have changed in an accepted data loss, so the changes since it are unknown; copy all data, or start from a later snapshot", s.Name, v.name)
			}
		}
		return emit(ranges)
	}
}

// diff is the state of one Diff call.
type diff struct {
	ends   []*pb.Layer // the snapshots among from and to
	chain  []ids.LayerID
	size   uint64 // size of to, in bytes
	todo   []part
	ranges []*pb.Range // not emitted yet
}

// part is the byte range [begin, end) of a chunk that is to be examined.
type part struct {
	index      ids.ChunkIndex
	begin, end uint64
	layers     []ids.LayerID // the layers whose blocks count as changed
	origin     bool          // an origin is visible in the range, so all of it counts as changed
}

// diff determines the layers and chunks to list.
func (v *Volume) diff(from, to string) (*diff, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	all, top := v.engine.Layers()
	d := &diff{size: v.engine.Size()}
	layer := func(snapshot string) (*pb.Layer, error) {
		for _, l := range all {
			if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.Name == snapshot {
				d.ends = append(d.ends, l)
				return l, nil
			}
		}
		return nil, status.Errorf(status.NotFound, "volume %s has no snapshot %q; list its snapshots with `cairn snapshot ls %s`", v.name, snapshot, v.name)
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
	old := uint64(0) // size of from, in bytes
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
		return nil, status.Errorf(status.Conflict, "the snapshots of volume %s changed during the request; retry", v.name)
	}
	d.chain = chain
	d.todo = parts(v.engine.Chunks(), v.engine.OriginChunks(), v.chunkBytes, old, v.engine.OriginEnd(), differ, chain)
	return d, nil
}

// parts plans the listing of each chunk: the differing layers up to the old end of the volume, and
// all layers beyond it. shown lists the chunks in which an origin is visible.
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

// mergeIndexes returns the union of two sorted lists.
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

// add appends the range [off, end), clipped to the volume's size and merged with the previous range
// if possible.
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
