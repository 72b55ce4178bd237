// This file tests a new disk before it is trusted with data.

package disk

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/proto/status"
)

// spots is the number of evenly spaced blocks that SpotCheck tests.
const spots = 64

// SpotCheck overwrites some blocks between two aligned offsets with random data, and reads them back
// past the page cache. It leaves them zero. It finds a disk that drops or garbles writes, or is smaller
// than it claims. It does not find single bad sectors.
func SpotCheck(d Disk, from, to int64) error {
	var offsets []int64
	for step := int64(Align); from+step < to; step *= 2 { // these collide if addresses wrap around
		offsets = append(offsets, from+step)
	}
	for i, last := int64(0), (to-from)/Align-1; i < spots && last >= 0; i++ {
		offsets = append(offsets, from+last*i/(spots-1)*Align)
	}
	slices.Sort(offsets)
	offsets = slices.Compact(offsets)

	written := make([][]byte, len(offsets))
	for i, off := range offsets {
		written[i] = Aligned(Align)
		_, _ = rand.Read(written[i]) // it never fails
		if err := do(d, &Op{Kind: Write, Direct: true, Off: off, Bufs: written[i : i+1]}); err != nil {
			return fmt.Errorf("write at byte %d: %w", off, err)
		}
	}
	if err := SyncAll(d); err != nil {
		return err
	}
	got := Aligned(Align)
	for i, off := range offsets {
		if err := do(d, &Op{Kind: Read, Direct: true, Off: off, Bufs: [][]byte{got}}); err != nil {
			return fmt.Errorf("read at byte %d: %w", off, err)
		}
		if !bytes.Equal(got, written[i]) {
			return status.Errorf(status.Corrupt, "the block at byte %d differs from what was written", off)
		}
		if err := do(d, &Op{Kind: Write, Direct: true, Off: off, Bufs: [][]byte{Aligned(Align)}}); err != nil {
			return fmt.Errorf("clear the block at byte %d: %w", off, err)
		}
	}
	return SyncAll(d)
}
