// This file lets one entry stand for a range of zeros or holes (see FlagRanges).

package wire

import (
	"math"

	"github.com/cairnstore/cairn/proto/ids"
)

// MaxRangeInstall is the most blocks that an Install may cover if one of its entries is a range.
const MaxRangeInstall = 1024

// Blocks returns the number of blocks that e describes.
func (e Entry) Blocks() uint32 { return uint32(e.More) + 1 }

// End returns the block after the last one of e.
func (e Entry) End() ids.Block { return e.Block + ids.Block(e.Blocks()) }

// Extend adds next to e if the two form one range, and reports whether it has.
func (e *Entry) Extend(next Entry) bool {
	if !e.Kind.ranges() || next.Kind != e.Kind || next.Version != e.Version || next.Chunk != e.Chunk || next.Layer != e.Layer ||
		next.Block != e.End() || uint32(e.More)+next.Blocks() > math.MaxUint16 {
		return false
	}
	e.More += next.More + 1
	return true
}

func (k EntryKind) ranges() bool { return k == EntryZero || k == EntryHole }
