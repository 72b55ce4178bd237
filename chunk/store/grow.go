package store

import (
	"errors"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// This file grows a closed store whose disk has become larger:
//
//  1. Zero the first blocks of each new segment, so that old data on the disk cannot be
//     mistaken for a segment head. Sync.
//  2. Write the new segment count to the first superblock. Sync.
//  3. Write it to the second superblock. Sync.
//
// Crash consistency: until step 2 completes, the store is unchanged (a torn first copy is damaged,
// so the second applies). After that the copies differ, the larger one applies, and the next Open
// makes them equal before it uses a new segment. The log therefore never refers to a segment that a
// superblock does not know. A damaged copy is rewritten before the other one is touched.

// Growable returns an error if the store on d cannot grow to size bytes: Invalid if that leaves no
// space for another segment, and TooBig if there would be more segments than a segment head can
// list.
func Growable(d disk.Disk, size int64) error {
	_, _, _, err := growth(d, size)
	return err
}

// growth returns the current superblock of the store on d, its superblock at size bytes, and the
// copy that must be rewritten first (see readSuper).
func growth(d disk.Disk, size int64) (p *super, q super, bad int64, err error) {
	if p, bad, err = readSuper(d); err == nil {
		err = p.fits(d)
	}
	if err != nil {
		return nil, q, bad, err
	}
	q, err = p.grownTo(size)
	return p, q, bad, err
}

// segmentBytes returns the total size of the segments.
func (p *super) segmentBytes() int64 { return int64(p.segments) * int64(p.segBlocks) * blockBytes }

// grownTo returns the superblock for a disk of size bytes.
func (p *super) grownTo(size int64) (q super, err error) {
	q = *p
	blocks := size/blockBytes - logStart
	if most := p.maxBytes(); size > most {
		return q, status.Errorf(status.TooBig, "this store can grow to at most %s: add another store for more space", ids.FormatSize(uint64(most)))
	}
	if q.segments = uint32(max(blocks, 0) / int64(p.segBlocks)); q.segments <= p.segments {
		return q, status.Errorf(status.Invalid, "%d bytes are too few for another segment of %d: the store already has %d segments", size, offset(p.segBlocks), p.segments)
	}
	if q.segments > p.maxSegments() {
		return q, status.Errorf(status.TooBig, "this store can grow to at most %s, because it was created with segments of %s: add another store for more space",
			ids.FormatSize(uint64(p.maxSegments())*uint64(offset(p.segBlocks))), ids.FormatSize(uint64(offset(p.segBlocks))))
	}
	return q, nil
}

// Grow extends a store to use all of d. It returns the total size of the store's segments in bytes,
// before and after. Its errors are those of Growable.
func Grow(d disk.Disk) (before, after int64, err error) {
	p, q, bad, err := growth(d, d.Size())
	if err != nil {
		return 0, 0, err
	}
	before = p.segmentBytes()
	if bad >= 0 {
		if err := p.write(d, bad); err != nil {
			return before, before, err
		}
	}
	for n := p.segments; n < q.segments; n++ {
		if err := p.clearStart(d, n); err != nil {
			return before, before, status.Errorf(status.IO, "zero the new segments: %w", err)
		}
	}
	if err := disk.SyncAll(d); err != nil {
		return before, before, status.Errorf(status.IO, "sync the new segments: %w", err)
	}
	for copy := range int64(2) {
		if err := q.write(d, copy); err != nil {
			return before, before, err
		}
	}
	return before, q.segmentBytes(), nil
}

// maxSegments returns how many segments a segment head can list and still leave most of its segment
// for data.
func (p *super) maxSegments() uint32 {
	const perBatch = (batchRoom - recordFixed) / tableEntry
	return (p.segBlocks/4-3)*perBatch - 1
}

// ErrTruncated is wrapped by the error for a disk that is smaller than its store.
var ErrTruncated = errors.New("the disk was truncated")

// fits returns an error if the superblock does not match the size of d.
func (p *super) fits(d disk.Disk) error {
	need := (logStart + int64(p.segments)*int64(p.segBlocks)) * blockBytes
	if p.segBlocks < minSegBlocks || offset(p.segBlocks) > largeSegmentBytes || need > p.maxBytes() || p.segments < minSegments {
		return status.Errorf(status.Corrupt, "store %s has an invalid geometry: %d segments of %d blocks", p.ID, p.segments, p.segBlocks)
	}
	if need > d.Size() {
		return status.Errorf(status.Corrupt, "store %s needs a disk of %d bytes, but has %d: %w", p.ID, need, d.Size(), ErrTruncated)
	}
	return nil
}

// write durably writes one copy of the superblock. The other copy must be intact.
func (p *super) write(d disk.Disk, copy int64) error {
	if err := disk.WriteAt(d, p.encode(), copy*blockBytes); err != nil {
		return status.Errorf(status.IO, "write the superblock: %w", err)
	}
	if err := disk.SyncAll(d); err != nil {
		return status.Errorf(status.IO, "sync the superblock: %w", err)
	}
	return nil
}
