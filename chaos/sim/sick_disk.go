// This file has the faults of disks that are sick, but not dead. They act below the staging area.

package sim

import (
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Only runs with sick disks have these kinds, so Kinds and replay files lack them.
const (
	failReads    Kind = "fail-reads"    // every read fails
	failRange    Kind = "fail-range"    // the reads of a part of the disk fail
	garbleReads  Kind = "garble-reads"  // every read returns other wrong bits
	slowReads    Kind = "slow-reads"    // each read takes longer
	slowSyncs    Kind = "slow-syncs"    // each sync takes longer
	hangUncached Kind = "hang-uncached" // nothing completes, except reads from the page cache
	corruptBlock Kind = "corrupt-block" // a live block of the volume changes permanently
	startScrub   Kind = "scrub"         // a store begins a scrub
)

// sickKinds are the faults that make a disk sick.
var sickKinds = []Kind{failReads, failRange, garbleReads, slowReads, slowSyncs, hangUncached, corruptBlock}

// sickness is the state of one disk. Its zero value is a sound disk.
type sickness struct {
	kind     Kind
	until    time.Duration
	from, to int64         // the bytes whose reads go wrong
	delay    time.Duration // of a slow operation

	badReadAt    time.Duration // when a read last failed, or returned wrong data
	damaged      bool          // it has had a corrupt block, or its store was sent poison
	indexMisread bool          // a read of the index has gone wrong

	ignoresDiscards bool
	used            bool // it is full of old data when it is formatted
}

// suffers reports whether the disk has one of these faults now.
func (d *faultyDisk) suffers(kinds ...Kind) bool {
	return d.sick.until > d.w.now && slices.Contains(kinds, d.sick.kind)
}

// sound reports whether the disk works normally now.
func (d *faultyDisk) sound() bool { return max(d.sick.until, d.hungUntil) <= d.w.now }

// sicken starts a passing fault. It replaces an earlier one.
func (d *faultyDisk) sicken(f Fault) {
	s := &d.sick
	s.kind, s.until, s.from, s.to = f.Kind, d.w.now+f.For, 0, math.MaxInt64
	switch f.Kind {
	case failRange:
		s.from = int64(f.Arg>>8) % (d.Size() / ids.BlockSize) * ids.BlockSize
		s.to = s.from + ids.BlockSize<<(f.Arg%12)
	case slowReads, slowSyncs:
		s.delay = 60 * ms << (f.Arg % 6)
	case hangUncached:
		d.hungUntil = max(d.hungUntil, s.until)
	}
}

// delay returns the latency that sickness adds to an operation.
func (d *faultyDisk) delay(k disk.Kind) time.Duration {
	if k == disk.Read && d.suffers(slowReads) || k == disk.Sync && d.suffers(slowSyncs) {
		return d.sick.delay
	}
	return 0
}

// misreads reports whether a read of n bytes at off goes wrong now.
func (d *faultyDisk) misreads(off, n int64) bool {
	return d.suffers(failReads, failRange, garbleReads) && off < d.sick.to && off+n > d.sick.from
}

// misread fails a read, or flips a bit in each of its blocks.
func (d *faultyDisk) misread(op *disk.Op) error {
	d.sick.badReadAt, d.sick.indexMisread = d.w.now, d.sick.indexMisread || d.readsIndex(op)
	if d.sick.kind != garbleReads {
		return status.Errorf(status.IO, "the disk failed: %w", syscall.EIO)
	}
	for _, b := range op.Bufs {
		for block := range slices.Chunk(b, ids.BlockSize) {
			block[d.w.rng.IntN(len(block))] ^= 1 << d.w.rng.IntN(8)
		}
	}
	return nil
}

// usedDisk is full of old data. Its copies share its pages.
var usedDisk = sync.OnceValue(func() *disk.Mem {
	m, old := disk.NewMem(diskBytes+growthBytes), make([]byte, diskBytes+growthBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(old) // never fails
	m.Submit(&disk.Op{Kind: disk.Write, Bufs: [][]byte{old}, Durable: true, Done: func(err error) {
		if err != nil {
			panic(err)
		}
	}})
	return m
})

// corrupt flips a bit in each copy of a value on the disk, and reports whether it has found one.
func (d *faultyDisk) corrupt(id uint64) bool {
	found := false
	b := make([]byte, ids.BlockSize)
	for off := int64(0); off < d.Size() && d.mem.ReadNow(b, off); off += ids.BlockSize {
		if got, whole := decode(b); whole && got == id {
			d.mem.Flip(off+d.w.rng.Int64N(ids.BlockSize), 0)
			d.sick.damaged, found = true, true
		}
	}
	return d.w.compression != nil && d.corruptCompressed(id) || found
}

// corruptCompressed does the same for the compressed copies, which it finds by the start of their frames.
func (d *faultyDisk) corruptCompressed(id uint64) (found bool) {
	const frameStart, magic = 7, "\x28\xb5\x2f\xfd"
	segment, b := make([]byte, segmentBytes), make([]byte, ids.BlockSize)
	for off := int64(firstSegment); off < d.Size() && d.mem.ReadNow(segment, off); off += segmentBytes {
		for at := 0; at < segmentBytes; at += wire.CompressedUnit {
			if string(segment[at+frameStart:][:len(magic)]) != magic || !store.Decompress(b, segment[at:]) {
				continue
			}
			if got, whole := decode(b); whole && got == id {
				d.mem.Flip(off+int64(at+d.w.rng.IntN(wire.MinCompressed)), 0)
				d.sick.damaged, found = true, true
				d.w.reached["compressed block corrupted"]++
			}
		}
	}
	return found
}
