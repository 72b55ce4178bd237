// This file decides whether a bad read says anything about the disk's content.
//
// A read may fail or return wrong data although the content is intact, once or for a while. So the store
// believes a bad result only if the disk repeats it, past the page cache, and reads a superblock
// correctly in between.

package store

import (
	"bytes"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/internal/buffers"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

var errUnsteady = status.Errorf(status.IO, "the disk returns wrong data")

// readOp returns a direct read. With confirm, it fails unless the disk returns the same data again.
func readOp(d disk.Disk, buf []byte, off int64, confirm bool, done func(error)) *disk.Op {
	return &disk.Op{Kind: disk.Read, Direct: true, Off: off, Bufs: [][]byte{buf}, Done: func(err error) {
		if err != nil || !confirm {
			done(err)
			return
		}
		confirmRead(d, buf, off, done)
	}}
}

// confirmRead checks that the disk works, and then that it still has buf at off.
func confirmRead(d disk.Disk, buf []byte, off int64, done func(error)) {
	checkDisk(d, 0, func(err error) {
		if err != nil {
			done(err)
			return
		}
		again := disk.Aligned(len(buf))
		d.Submit(readOp(d, again, off, false, func(err error) {
			if err == nil && !bytes.Equal(buf, again) {
				err = errUnsteady
			}
			done(err)
		}))
	})
}

// needsConfirming reports whether a wrong checksum is about to decide the fate of a block. A gateway
// copies replicas with raw reads, and gives a block up only after it has read it alone.
func (r *read) needsConfirming() bool { return r.flags&wire.FlagRaw != 0 && len(r.ents) == 1 }

// repeat reads again after a wrong checksum, past the page cache, which keeps the result of a bad read.
func (r *read) repeat() {
	r.attempt, r.buf = repeated, buffers.Get(len(r.buf))
	var runs []diskRun
	eachRun(r.ents, r.buf, func(i int, b []byte) bool {
		runs = r.appendRuns(runs, i, b)
		return true
	})
	var ops []*disk.Op
	for p := range spans(runs, false) {
		whole := p.whole()
		ops = append(ops, readOp(r.c.s.disk, whole.b, whole.off, r.needsConfirming(), func(err error) {
			if err == nil {
				p.spread(whole)
			}
			r.gotRun(nil, err)
		}))
	}
	r.submit(ops)
}

// checkDisk reports an error unless the given copy of the superblock, or a later one, is read correctly.
func checkDisk(d disk.Disk, copy int64, done func(error)) {
	b := disk.Aligned(blockBytes)
	d.Submit(readOp(d, b, copy*blockBytes, false, func(err error) {
		if _, wrong := decodeSuper(b); err == nil && wrong != nil {
			err = errUnsteady
		}
		if err != nil && copy == 0 {
			checkDisk(d, 1, done)
			return
		}
		done(err)
	}))
}

// awaitCheck is checkDisk for callers that may wait.
func awaitCheck(d disk.Disk) error {
	checked := make(chan error, 1)
	checkDisk(d, 0, func(err error) { checked <- err })
	return <-checked
}

// Limits of recovery's patience with a disk.
const (
	maxRereads     = 8       // of one block, while the disk fails as a whole
	badSectorTries = 3       // times that a read must fail again on a working disk
	maxUnreadable  = 1 << 16 // blocks; more than the largest segment
)

// reread reads a block again until good accepts it. It returns nil if the block is damaged or
// unreadable, or if the whole disk fails.
func (w *window) reread(at uint64, good func([]byte) bool) []byte {
	b := disk.Aligned(blockBytes)
	var diskErr error
	for try, works := 0, 0; try < maxRereads; try++ {
		err := directIO(w.d, disk.Read, b, offset(at))
		switch {
		case err == nil && good(b):
			return b
		case err == nil && works > 0:
			return nil
		case works == badSectorTries:
			if w.unreadable[at] = true; len(w.unreadable) > maxUnreadable {
				w.err = status.Errorf(status.IO, "the disk cannot read more than %d blocks: %w", maxUnreadable, err)
			}
			return nil
		}
		if err := awaitCheck(w.d); err != nil {
			diskErr = err
		} else {
			works++
		}
	}
	w.err = status.Errorf(status.IO, "read the log: %w", diskErr)
	return nil
}
