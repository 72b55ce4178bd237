package disk

import (
	"bytes"
	"errors"
)

// Extent is Len bytes at Off.
type Extent struct{ Off, Len int64 }

// comparePiece is how much Persist compares at once.
const comparePiece = 1 << 20

// Persist makes sure that the disk has what reads of the extents return, once it is synced. They
// are multiples of Align, and nothing else may write to them meanwhile. Its memory is bounded
// by three times the blocks that differ.
//
// A sync alone does not do that. After a failed write-back Linux marks the pages clean and keeps
// them: they stay readable, also for the next process, and no sync writes them again. So Persist
// compares the page cache with the disk and writes the blocks that differ.
//
// It writes through the cache first: if the disk still fails, the pages stay for the next try.
// A file system may not write such pages properly, so what differs after that goes around the
// cache. That evicts neighbouring pages too, which is why all are read before the first write.
func Persist(d Disk, extents ...Extent) error {
	for _, direct := range []bool{false, true} {
		writes := unwritten(d, extents)
		if len(writes) == 0 {
			break
		}
		for _, w := range writes {
			w.Direct = direct
			if err := do(d, w); err != nil {
				return err
			}
		}
		if err := SyncAll(d); err != nil {
			return err
		}
	}
	return nil
}

// unwritten returns a write for each block that the page cache has and the disk has not.
func unwritten(d Disk, extents []Extent) (writes []*Op) {
	var cached, stored []byte
	for _, e := range extents {
		for off, end := e.Off, e.Off+e.Len; off < end; off += comparePiece {
			n := int(min(end-off, comparePiece))
			if len(cached) < n {
				cached, stored = Aligned(n), Aligned(n)
			}
			if onDisk(d, off, cached[:n], stored[:n]) {
				continue
			}
			for at := off; at < off+int64(n); at += Align {
				if !onDisk(d, at, cached[:Align], stored[:Align]) {
					writes = appendRewrite(writes, d, at)
				}
			}
		}
	}
	return writes
}

// onDisk reads at off both ways, into two buffers of one size, and reports whether they agree.
func onDisk(d Disk, off int64, cached, stored []byte) bool {
	return ReadAt(d, cached, off) == nil && do(d, &Op{Kind: Read, Direct: true, Off: off, Bufs: [][]byte{stored}}) == nil && bytes.Equal(cached, stored)
}

// appendRewrite adds a write of the cached block at off. It reads the block twice, since one wrong
// read must not replace a good block. Of one that cannot be read there is nothing to save.
func appendRewrite(writes []*Op, d Disk, off int64) []*Op {
	b := Aligned(2 * Align)
	if errors.Join(ReadAt(d, b[:Align], off), ReadAt(d, b[Align:], off)) != nil || !bytes.Equal(b[:Align], b[Align:]) {
		return writes
	}
	return append(writes, &Op{Kind: Write, Off: off, Bufs: [][]byte{b[:Align]}})
}
