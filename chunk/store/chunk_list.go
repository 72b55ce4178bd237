// This file answers Chunks requests from the directory, without fetching an index page.

package store

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// One Chunks request begins no further chunk once it has reached one of these limits.
const (
	listedChunks     = 4096
	scannedSummaries = 1 << 16
)

func (x *index) listChunks(v *vol, q *wire.Request, rep *wire.Reply) {
	order := v.unlabelled()
	i, _ := slices.BinarySearchFunc(order, chunkKey{ids.ChunkID(q.Limit), 0}, (*chunk).compare)
	scanned := 0
	matches := func(c *chunk) bool {
		if scanned++; q.Version == 0 && c.layer != q.Layer {
			return false
		}
		if scanned += len(c.pages); q.Version == 0 {
			return !x.empty(c)
		}
		return x.changedAbove(c, q.Version)
	}
	for i < len(order) {
		id := order[i].id
		if scanned >= scannedSummaries || len(rep.Digests) == listedChunks {
			rep.Flags, rep.Count64 = rep.Flags|wire.FlagMore, uint64(id)
			return
		}
		layers := v.layers(id)
		if i += len(layers); slices.ContainsFunc(layers, matches) {
			rep.Digests = append(rep.Digests, uint64(id))
		}
	}
}

// changedAbove reports whether c may have an entry above a version.
func (x *index) changedAbove(c *chunk, than ids.Version) bool {
	for i := range c.pages {
		if c.pages[i].top > than {
			return true
		}
	}
	return false
}
