// This file joins and splits entries that stand for ranges of zeros or holes (wire.FlagRanges).

package volume

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// appendRange appends an entry, or extends the last one.
func appendRange(es []wire.Entry, en wire.Entry) []wire.Entry {
	if n := len(es); n > 0 && es[n-1].Extend(en) {
		return es
	}
	return append(es, en)
}

// subrange returns the blocks [from, to) of an entry.
func subrange(en wire.Entry, from, to ids.Block) wire.Entry {
	en.Block, en.More = from, uint16(to-from-1)
	return en
}

func isRange(en wire.Entry) bool { return en.More > 0 }

// alignRanges splits the ranges in two lists of one chunk until any two entries, in whichever layers,
// cover either the same blocks or none in common. They can then be compared by their first blocks.
func alignRanges(a, b []wire.Entry) (_, _ []wire.Entry) {
	if !slices.ContainsFunc(a, isRange) && !slices.ContainsFunc(b, isRange) {
		return a, b
	}
	var edges []ids.Block
	for _, es := range [][]wire.Entry{a, b} {
		for _, en := range es {
			edges = append(edges, en.Block, en.End())
		}
	}
	slices.Sort(edges)
	edges = slices.Compact(edges)
	split := func(es []wire.Entry) (out []wire.Entry) {
		for _, en := range es {
			for i, _ := slices.BinarySearch(edges, en.Block); edges[i] < en.End(); i++ {
				out = append(out, subrange(en, edges[i], edges[i+1]))
			}
		}
		return out
	}
	return split(a), split(b)
}
