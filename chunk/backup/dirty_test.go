package backup

import (
	"bytes"
	"errors"
	"sync/atomic"
	"testing"
	"time"
)

// mappedDisk knows its pieces of zeros, and counts the reads of them.
type mappedDisk struct {
	data      []byte
	zeroReads atomic.Int64
}

func (d *mappedDisk) zeroAt(off int64) bool {
	return isZero(d.data[off:min(off+PieceBytes, int64(len(d.data)))])
}

func (d *mappedDisk) ReadAt(p []byte, off int64) (int, error) {
	if d.zeroAt(off) {
		d.zeroReads.Add(1)
	}
	return copy(p, d.data[off:]), nil
}

func (d *mappedDisk) NextData(end int64) func(int64) int64 {
	return func(off int64) int64 {
		for off < end && d.zeroAt(off) {
			off += PieceBytes
		}
		return min(off, end)
	}
}

// trimmedDisk returns a backup, and its disk after a trim of all but the second MiB and a write to the last.
func trimmedDisk(t *testing.T, r *Repo) (*Index, *disk) {
	d := &disk{data: make([]byte, 6<<20+4096), dirty: Dirty{}}
	d.write(0, noise(0, 3<<20))
	base := backUp(t, r, d, "1", nil)
	d.write(0, make([]byte, 1<<20+8192))
	d.write(2<<20, make([]byte, 4<<20))
	d.write(6<<20, []byte("last"))
	return base, d
}

func TestBackupRecordsKnownZerosUnread(t *testing.T) {
	r := newRepoIn(t, newMemory(), "")
	base, d := trimmedDisk(t, r)
	from := &mappedDisk{data: d.data}
	x := &Index{Volume: "db", ID: "2", Base: "1", SizeBytes: uint64(len(d.data))}
	ok(t, errors.Join(r.Begin(t.Context(), x), r.Create(t.Context(), x, base, d.dirty, from, func(int64) {})))
	mustHold(t, r, x, d.data)
	if n := from.zeroReads.Load(); n != 0 || x.Read != 1<<20+4096 {
		t.Errorf("it read %d bytes, and %d pieces of zeros", x.Read, n)
	}
}

func TestRestoreFillsKnownZerosUnread(t *testing.T) {
	r := newRepoIn(t, newMemory(), "")
	r.Simulate(time.Now, new(Repo).randomName) // one write at a time
	x, d := trimmedDisk(t, r)
	there := &mappedDisk{data: bytes.Clone(d.data)}
	ok(t, r.RestoreWith(t.Context(), x, RestoreOptions{To: image(there.data), Known: x, Changed: d.dirty, There: there,
		Zero: func(off, n uint64) error { clear(there.data[off : off+n]); return nil }}))
	if mustHold(t, r, x, there.data); there.zeroReads.Load() != 0 {
		t.Errorf("it read %d pieces of zeros", there.zeroReads.Load())
	}
}
