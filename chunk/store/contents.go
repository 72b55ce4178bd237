// This file samples a store's chunks, from which the metadata leader chooses those that move elsewhere.

package store

import (
	"cmp"
	"maps"
	"math/bits"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
)

const (
	contentsExamined = 1024 // layers of chunks, while the store's lock is held
	contentsListed   = 64
)

// Contents counts the store's chunks and lists the largest in a run of neighbours, so that few volumes
// take part in one round of moves. The run begins at the fraction at/2⁶⁴ of the data. It fetches no index page.
func (s *Store) Contents(at uint64) *pb.StoreContents {
	s.mu.Lock()
	defer s.mu.Unlock()
	id := s.super.ID
	out := &pb.StoreContents{Store: id[:]}
	if s.closed || s.failed != nil {
		return out
	}
	vols := slices.SortedFunc(maps.Values(s.vols), func(a, b *vol) int { return cmp.Compare(a.id, b.id) })
	block, _ := bits.Mul64(at, s.live)
	var before, after [][]*chunk
	for _, v := range vols {
		all := v.unlabelled()
		out.Chunks += uint64(v.distinct) - uint64(len(v.order)-len(all))
		split := len(all)
		if block < v.live {
			split = int(block * uint64(len(all)) / v.live)
		}
		block -= min(block, v.live)
		before, after = append(before, all[:split]), append(after, all[split:])
	}
	out.Sample = s.largest(append(after, before...))
	return out
}

// largest lists the largest among the first chunks of runs.
func (s *Store) largest(runs [][]*chunk) (out []*pb.StoredChunk) {
	type sized struct {
		*chunk
		blocks uint64
	}
	var found []sized
	left := contentsExamined
	for _, run := range runs {
		for len(run) > 0 && left > 0 {
			c, layers := run[0], 1
			for layers < len(run) && run[layers].id == c.id {
				layers++
			}
			again := len(found) > 0 && found[0].v == c.v && found[0].id == c.id
			if n := c.v.dataBlocks(c.id); n > 0 && !again {
				found = append(found, sized{c, n})
			}
			run, left = run[layers:], left-layers
		}
	}
	slices.SortStableFunc(found, func(a, b sized) int { return cmp.Compare(b.blocks, a.blocks) })
	for _, c := range found[:min(len(found), contentsListed)] {
		listed := &pb.StoredChunk{VolumeId: uint64(c.v.id), Id: uint64(c.id), Bytes: c.blocks * blockBytes}
		if l := c.v.chunks[chunkKey{c.id | labelBase, labelLayer}]; l != nil && s.idx.has(l, 0) {
			listed.Index = new(uint32(l.pages[0].top - 1))
		}
		out = append(out, listed)
	}
	return out
}
