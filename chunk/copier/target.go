// This file detects writes that a volume has lost during a copy.

package copier

import (
	"hash/crc32"
	"io"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/proto/status"
)

// maxUnflushed is the number of writes after which a Target flushes by itself.
const maxUnflushed = 1 << 16

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Device is a connection to a volume that reconnects by itself.
type Device interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	Flush() error
	Lost() uint64 // connections lost so far
}

// Target is a Device whose Flush also covers the writes of earlier connections. If the replicas of a
// volume lose power, it is attached again without its unflushed writes, and a plain flush succeeds.
// Writes between two flushes must not overlap.
type Target struct {
	Device

	flushing sync.Mutex // held during a flush; guards failed
	failed   error

	mu        sync.Mutex
	unflushed []write
}

type write struct {
	off        int64
	n          int
	sum        uint32
	connection uint64 // Lost, before it was sent
}

// WriteAt implements io.WriterAt.
func (t *Target) WriteAt(p []byte, off int64) (int, error) {
	w := write{off, len(p), crc32.Checksum(p, castagnoli), t.Lost()}
	n, err := t.Device.WriteAt(p, off)
	if err != nil {
		return n, err
	}
	t.mu.Lock()
	t.unflushed = append(t.unflushed, w)
	due := len(t.unflushed) >= maxUnflushed
	t.mu.Unlock()
	if due {
		err = t.Flush()
	}
	return n, err
}

// Flush makes all completed writes durable. Once it has failed, it always does.
func (t *Target) Flush() error {
	t.flushing.Lock()
	defer t.flushing.Unlock()
	t.mu.Lock()
	writes := t.unflushed
	t.unflushed = nil
	t.mu.Unlock()
	if t.failed == nil {
		t.failed = t.Device.Flush()
	}
	if t.failed == nil {
		t.failed = t.verify(writes)
	}
	return t.failed
}

// verify reads back the writes that went over an earlier connection.
func (t *Target) verify(writes []write) error {
	current := t.Lost()
	var buf []byte
	for _, w := range writes {
		if w.connection == current {
			continue
		}
		buf = slices.Grow(buf[:0], w.n)[:w.n]
		if n, err := t.ReadAt(buf, w.off); n < w.n {
			return err
		}
		if crc32.Checksum(buf, castagnoli) != w.sum {
			return status.Errorf(status.Unavailable, "the data written at byte %d is gone, probably because its replicas lost power "+
				"before a flush, and must be copied again", w.off)
		}
	}
	return nil
}
