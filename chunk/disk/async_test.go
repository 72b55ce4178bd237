package disk

import (
	"bytes"
	"errors"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/proto/loop"
)

// workerCalls counts the writes and syncs that workers perform.
type workerCalls struct {
	linux
	n atomic.Int32
}

func (k *workerCalls) write(fd int, b [][]byte, off int64) (int, error) {
	k.n.Add(1)
	return k.linux.write(fd, b, off)
}

func (k *workerCalls) fdatasync(fd int) error {
	k.n.Add(1)
	return k.linux.fdatasync(fd)
}

// Direct writes and syncs that a loop submits need no worker, and Close waits for them. A disk that does
// not suit, such as a device, leaves them to the workers.
func TestLoopSubmitsWritesAndSyncs(t *testing.T) {
	for _, possible := range []bool{true, false} {
		k, path := &workerCalls{}, filepath.Join(t.TempDir(), "disk")
		d, err := create(k, path, 1<<20)
		l, lerr := loop.For("")
		if err := errors.Join(err, lerr); err != nil {
			t.Fatal(err)
		}
		d.async.possible = possible && d.HasDirect()
		data, results := Aligned(Align), make(chan error, 2)
		copy(data, "data")
		onLoop := false
		l.NewTask().Run(func() {
			d.Submit(&Op{Kind: Write, Direct: true, Off: Align, Bufs: [][]byte{data}, Done: func(err error) { results <- err }})
			d.Submit(&Op{Kind: Sync, Done: func(err error) { results <- err }})
			d.mu.Lock()
			defer d.mu.Unlock()
			onLoop = d.async.inFlight == 2
		})
		if err := d.Close(); err != nil || len(results) != 2 {
			t.Fatalf("Close returned %v with %d of 2 operations complete", err, len(results))
		}
		if onLoop != d.async.possible || onLoop == (k.n.Load() == 2) {
			t.Errorf("possible: %v; on the loop: %v; workers performed %d operations", d.async.possible, onLoop, k.n.Load())
		}
		d, err = Open(path)
		if err != nil {
			t.Fatal(err)
		}
		got := Aligned(Align)
		if err := errors.Join(<-results, <-results, ReadAt(d, got, Align), d.Close()); err != nil || !bytes.Equal(got, data) {
			t.Errorf("read %q, %v", got[:4], err)
		}
	}
}
