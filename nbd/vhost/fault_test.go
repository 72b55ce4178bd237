package vhost

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/virtio"
	"github.com/cairnstore/cairn/internal/loop"
)

// faultyMemory returns two pages of memory, of which the second raises SIGBUS.
func faultyMemory(t *testing.T) []byte {
	f, err := os.Create(filepath.Join(t.TempDir(), "memory"))
	must(t, err)
	must(t, f.Truncate(2*pageBytes))
	mem, err := unix.Mmap(int(f.Fd()), 0, 2*pageBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	must(t, err)
	t.Cleanup(func() { must(t, unix.Munmap(mem)) })
	must(t, f.Truncate(pageBytes))
	must(t, f.Close())
	return mem
}

// Guest memory that raises SIGBUS ends the device's connection, and not the host's process.
func TestFaultInGuestMemory(t *testing.T) {
	mem := faultyMemory(t) // the read's buffer is in the second page
	copy(mem, words(fuzzData, 16|descNext<<32|1<<48, pageBytes, 512|(descNext|descWrite)<<32|2<<48, fuzzData+16, 1|descWrite<<32))
	copy(mem[fuzzAvail:], words(1<<16))
	copy(mem[fuzzData:], words(typeRead, 1))

	d, _ := fuzzDevice(t)
	disconnected := make(chan struct{})
	s := &session{d: d, features: features, table: table{{mem: mem}}, disconnect: func() { close(disconnected) }}
	r, err := newRing(s.table, ringAddrs{avail: fuzzAvail, used: fuzzUsed}, 8, false)
	must(t, err)
	l, err := loop.For("")
	must(t, err)
	q := s.newQueue(0, r, make([]byte, recordBytes))
	must(t, q.resume())
	q.task = l.NewTask()
	go func() {
		<-disconnected
		q.post(func(in *inbox) { in.stop = true })
	}()
	q.task.Run(q.run)
	if why := d.Status().Trouble; !strings.Contains(why, "memory is not accessible") || d.bytes.Load() != 0 {
		t.Errorf("the device reports %q, and holds %d bytes", why, d.bytes.Load())
	}
}

// A virtqueue that faults while it resumes its requests leaves none of them counted.
func TestFaultWhileResuming(t *testing.T) {
	mem := faultyMemory(t) // the request's header is in the second page
	copy(mem, words(pageBytes, 16|descNext<<32|1<<48, fuzzData, 1|descWrite<<32))
	d, _ := fuzzDevice(t)
	s := &session{d: d, features: features, table: table{{mem: mem}}, inflight: make([]byte, inflightBytes)}
	copy(s.inflight, words(inflightVersion, 1))
	v := &s.vrings[0]
	v.size, v.at, v.enabled, v.hasKick = 8, ringAddrs{avail: fuzzAvail, used: fuzzUsed}, true, true
	if err := s.start(0); err == nil || !strings.Contains(err.Error(), "memory is not accessible") || d.requests.Load() != 0 {
		t.Errorf("the start returns %v, and leaves %d requests in flight", err, d.requests.Load())
	}
}

// The start of a second virtqueue does not erase the error of the first.
func TestBadFirstRingStaysReported(t *testing.T) {
	r := start(t, virtio.Config{Queues: 2})
	_, err := r.m.Stop()
	must(t, err)
	must(t, r.m.Reset())
	r.m.Queues[0].Misplaced = true
	must(t, r.m.Start())
	_, err = r.m.SizeBytes() // the back end has handled the earlier messages
	must(t, err)
	if r.dev.Status().Trouble == "" {
		t.Error("the device reports no trouble")
	}
}
