// This file finds the parts of a volume that need not be read, because they are known to be zeros.

package volumeops

import (
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/nbd"
)

// holeWindow is how much of a volume one query for holes covers.
const holeWindow = 1 << 30

// NextData returns a function that finds the first piece with data at or after the piece at an offset, or
// else end. Offsets must not decrease. list is Reader.Extents; where it lists nothing, everything is data.
func NextData(list func(off, n uint64) []nbd.Extent, end int64) func(int64) int64 {
	var extents []nbd.Extent
	var start int64    // of extents[0]
	found := int64(-1) // the last result
	return func(off int64) int64 {
		if off <= found {
			return found
		}
		for off < end {
			if len(extents) == 0 {
				start = off
				if extents = list(uint64(off), uint64(min(holeWindow, end-off))); len(extents) == 0 {
					break
				}
			}
			next := start + int64(extents[0].Len)
			if next > off && extents[0].State&nbd.StateZero == 0 {
				break
			}
			off, start, extents = max(off, next), next, extents[1:]
		}
		if off < end {
			off -= off % ImagePiece
		}
		found = off
		return off
	}
}

// skipHoles is NextData for a whole device, and adds what it skips to bar.
func skipHoles(dev Reader, bar admin.Progress) func(int64) int64 {
	nextData := NextData(dev.Extents, int64(dev.Size()))
	return func(off int64) int64 {
		next := nextData(off)
		bar.Add(next - off)
		return next
	}
}
