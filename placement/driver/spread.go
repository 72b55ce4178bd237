// This file counts where a VM's chunks are, so that those which follow it add few stores and layouts.

package driver

import (
	"slices"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/proto/ids"
)

// spread holds the number of chunks on each store, and on each layout.
type spread struct {
	stores  map[ids.StoreID]int
	layouts map[string]int
}

func spreadOf(chunks []leader.ChunkView) spread {
	s := spread{map[ids.StoreID]int{}, map[string]int{}}
	for _, c := range chunks {
		if !c.Shared {
			s.add(c.Stores, 1)
		}
	}
	return s
}

func (s spread) add(layout []ids.StoreID, chunks int) {
	s.layouts[layoutKey(layout)] += chunks
	for _, id := range layout {
		s.stores[id] += chunks
	}
}

func layoutKey(layout []ids.StoreID) string {
	var key []byte
	for _, id := range slices.SortedFunc(slices.Values(layout), func(a, b ids.StoreID) int { return slices.Compare(a[:], b[:]) }) {
		key = append(key, id[:]...)
	}
	return string(key)
}

// replacing returns a layout after a move.
func replacing(layout []ids.StoreID, from, to ids.StoreID) []ids.StoreID {
	return append(slices.DeleteFunc(slices.Clone(layout), func(id ids.StoreID) bool { return id == from }), to)
}
