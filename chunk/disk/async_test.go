package disk

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/internal/loop"
)

// workerCalls counts the operations that workers perform.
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
// not suit leaves them to the workers.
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

func (k *workerCalls) read(fd int, b [][]byte, off int64) (int, error) {
	k.n.Add(1)
	return k.linux.read(fd, b, off)
}

// The reads are more than the kernel gets at once. Some file systems send one to a worker now and then.
func TestLoopSubmitsPromptReads(t *testing.T) {
	const blocks = 4 * asyncReads
	k, path := &workerCalls{}, loopDevice(t, blocks*Align)
	d, err := open(k, path)
	l, lerr := loop.For("")
	must(t, err, lerr)
	data := Aligned(blocks * Align)
	for i := range data {
		data[i] = byte(i / Align)
	}
	must(t, do(d, &Op{Kind: Write, Direct: true, Bufs: [][]byte{data}}))
	got, results, queued := Aligned(len(data)), make(chan error, blocks), 0
	l.NewTask().Run(func() {
		for i := range int64(blocks) {
			d.Submit(&Op{Kind: Read, Direct: true, Prompt: true, Off: i * Align, Bufs: [][]byte{got[i*Align:][:Align]}, Done: func(err error) { results <- err }})
		}
		d.mu.Lock()
		defer d.mu.Unlock()
		queued = d.async.inFlight
	})
	must(t, d.Close())
	for range blocks {
		must(t, <-results)
	}
	if !bytes.Equal(got, data) || queued == 0 || d.async.reading != 0 || d.Oldest() != 0 {
		t.Errorf("the data is right: %v; %d reads went to the loop, %d to workers, and %d are left", bytes.Equal(got, data), queued, k.n.Load()-1, d.async.reading)
	}
}

// Writing to the file behind a loop device stands for the race between a direct write and a readahead.
func TestDeviceReadsNoStaleCache(t *testing.T) {
	path := loopDevice(t, 1<<20)
	backing, err := os.ReadFile("/sys/block/" + filepath.Base(path) + "/loop/backing_file")
	must(t, err)
	change := func(text string) {
		_, err := os.ReadFile(path) // fills the cache
		f, ferr := os.OpenFile(strings.TrimSpace(string(backing)), os.O_WRONLY, 0)
		must(t, err, ferr)
		_, err = f.WriteAt([]byte(text), Align-2)
		must(t, err, f.Close())
	}
	expect := func(d *File, text string) {
		t.Helper()
		got := make([]byte, len(text))
		if must(t, ReadAt(d, got, Align-2)); string(got) != text || d.ReadNow(got, Align-2) && string(got) != text {
			t.Errorf("read %q, want %q", got, text)
		}
	}
	change("before")
	d, err := Open(path)
	must(t, err)
	expect(d, "before")
	d.BypassCache()
	change("during")
	expect(d, "during")
	must(t, d.Close())
}

// The kernel refuses a read in the middle of a batch. It and the later ones go to the workers, and each completes once.
func TestWorkersTakeTheRestOfARefusedBatch(t *testing.T) {
	const blocks, refused = 2 * readBatch, 2
	d, err := open(linux{}, loopDevice(t, blocks*Align))
	l, lerr := loop.For("")
	must(t, err, lerr)
	data := Aligned(blocks * Align)
	for i := range data {
		data[i] = byte(1 + i/Align)
	}
	must(t, do(d, &Op{Kind: Write, Direct: true, Bufs: [][]byte{data}}))
	got, results := Aligned(len(data)), make(chan error, 2*blocks)
	l.NewTask().Run(func() {
		for i := range int64(blocks) {
			op := &Op{Kind: Read, Direct: true, Prompt: true, Off: i * Align, Bufs: [][]byte{got[i*Align:][:Align]}, Done: func(err error) { results <- err }}
			if i != refused {
				d.Submit(op)
				continue
			}
			d.mu.Lock()
			if op.Off = -Align; !d.offerToLoop(op) { // Submit would check the offset
				d.enqueue(op)
			}
			d.mu.Unlock()
		}
	})
	must(t, d.Close())
	failures, completions := 0, len(results)
	for range completions {
		if <-results != nil {
			failures++
		}
	}
	clear(data[refused*Align:][:Align])
	if completions != blocks || failures != 1 || !bytes.Equal(got, data) || d.async.reading != 0 || d.Oldest() != 0 {
		t.Errorf("%d completions and %d failures; the data is right: %v; %d reads are left", completions, failures, bytes.Equal(got, data), d.async.reading)
	}
}
