package vhost

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/loop"
)

type oneExport struct{ *memVolume }

func (oneExport) List() []string                       { return nil }
func (x oneExport) Open(string) (volume.Target, error) { return x.memVolume, nil }

// fuzzDevice returns a device that does not connect. Its volume panics at an operation out of range.
func fuzzDevice(t *testing.T) (*Device, *memVolume) {
	v := &memVolume{data: make([]byte, 8*kib)}
	d := &Device{srv: New(Config{Exports: oneExport{v}}), cfg: DeviceConfig{Export: "v", Serial: "s", MemoryBytes: mib}}
	must(t, d.open())
	return d, v
}

// The memory of FuzzRing: a virtqueue of 8 entries, data, and the queue's in-flight record. Its two
// regions leave out a gap that the device must not touch.
const (
	fuzzAvail, fuzzUsed, fuzzData = 128, 152, 224
	fuzzGap, fuzzGapEnd, fuzzEnd  = 1024, 1088, 2048
)

// FuzzRing serves a virtqueue whose memory and in-flight record have any contents.
func FuzzRing(f *testing.F) {
	for _, kind := range []uint64{typeRead, typeWrite, typeFlush, typeGetID, typeDiscard, typeWriteZeroes} {
		flags, size := uint64(descNext), uint64(512)
		switch kind {
		case typeRead, typeGetID:
			flags |= descWrite
		case typeDiscard, typeWriteZeroes:
			size = rangeBytes
		}
		mem := make([]byte, 1024)
		copy(mem, words(fuzzData, 16|descNext<<32|1<<48, 768, size|flags<<32|2<<48, fuzzData+16, 1|descWrite<<32, 0, 48|descIndirect<<32))
		copy(mem[fuzzAvail:], words(2<<16|3<<48)) // heads 0 and 3
		copy(mem[fuzzData:], words(kind, 1))
		copy(mem[768:], words(1, 2))
		f.Add(mem, []byte{}, true)
		f.Add(mem, words(inflightVersion, 1), false)
	}
	f.Fuzz(func(t *testing.T, input, record []byte, eventIdx bool) {
		d, v := fuzzDevice(t)
		mem := make([]byte, fuzzEnd)
		copy(mem, input)
		gap := bytes.Clone(mem[fuzzGap:fuzzGapEnd])
		s := &session{d: d, features: features, log: make([]byte, 8), table: table{{mem: mem[:fuzzGap:fuzzGap]}, {guest: fuzzGap, user: fuzzGap, mem: mem[fuzzGapEnd:]}}}
		r, err := newRing(s.table, ringAddrs{avail: fuzzAvail, used: fuzzUsed}, 8, eventIdx)
		must(t, err)
		q := s.newQueue(0, r, make([]byte, recordBytes))
		l, err := loop.For("")
		must(t, err)
		q.task = l.NewTask() // never started
		copy(q.inflight.record, record)
		if err := q.resume(); err != nil {
			s.fail(err)
		}
		for i := 0; !q.finished; i++ {
			q.inbox.stop = i > 8 // a read into the available ring can cause new requests for ever
			q.step()
			q.submit()
			if q.open > int(r.size) || q.open < 0 {
				t.Fatalf("%d requests are in flight", q.open)
			}
		}
		if q.open != 0 || d.bytes.Load() != 0 || !bytes.Equal(gap, mem[fuzzGap:fuzzGapEnd]) {
			t.Errorf("%d requests and %d bytes are left, or memory outside the regions has changed", q.open, d.bytes.Load())
		}
		for _, op := range v.submitted() {
			if op.Off%sectorBytes != 0 || op.Len%sectorBytes != 0 || op.Data != nil && len(op.Data) != int(op.Len) {
				t.Errorf("invalid operation %+v", op)
			}
		}
	})
}

// script encodes messages for FuzzMessages: a byte that selects the descriptors, a length, and the bytes.
type script []byte

// The descriptors of a script's message: one of these, and the number of copies beyond the first in
// the high four bits.
const (
	noFD = iota
	memoryFD
	regionFD
	eventFD
	socketFD
	kindsOfFD
)

func (s script) add(fds byte, request uint32, body ...uint64) script {
	b := encode(request, 0, words(body...))
	return append(append(s[:len(s):len(s)], fds, byte(len(b))), b...)
}

// FuzzMessages runs a session on any bytes and descriptors. It must end, and release all that it holds.
func FuzzMessages(f *testing.F) {
	started := script{}.add(noFD, getFeatures).add(socketFD, setBackendReqFD).add(noFD, setFeatures, features).
		add(noFD, getInflightFD, 0, 0, 1|8<<16).add(regionFD, setInflightFD, inflightBytes, 0, 1|8<<16).
		add(memoryFD|1<<4, setMemTable, 2, 0, pageBytes, 0, 0, pageBytes, pageBytes, pageBytes, pageBytes).
		add(noFD, setVringNum, 8<<32).add(noFD, setVringAddr, 1<<32, 0, fuzzUsed, fuzzAvail, fuzzUsed).
		add(eventFD, setVringCall, 0).add(eventFD, setVringKick, 0).add(noFD, setVringEnable, 1<<32)
	f.Add([]byte(started))
	f.Add([]byte(started.add(regionFD, setLogBase, 8, 0).add(noFD, getVringBase, 0).add(eventFD, setVringKick, 0)))
	f.Add([]byte(started.add(memoryFD, setMemTable, 1, 0, 16, 0, 1).add(noFD, getConfig, 4<<32, 0)))
	f.Fuzz(func(t *testing.T, input []byte) {
		d, _ := fuzzDevice(t)
		event, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
		must(t, err)
		defer func() { must(t, unix.Close(event)) }()
		front, back := socketPair(t)
		channel, _ := socketPair(t)
		file, err := channel.File()
		must(t, err)
		defer func() { must(t, file.Close()) }()
		fds := [kindsOfFD]int{-1, memfd(t, 2*pageBytes, unix.F_SEAL_SHRINK), memfd(t, inflightBytes, unix.F_SEAL_SHRINK), event, int(file.Fd())}
		_, err = loop.For(d.cfg.Export) // the first call opens descriptors that outlive the session
		must(t, err)
		files := openFiles(t)

		s, ended := newSession(d, back), make(chan struct{})
		go func() { defer close(ended); _ = s.serve(); s.end() }() // it always ends with an error
		go func() { _, _ = io.Copy(io.Discard, front) }()
		for len(input) >= 2 && err == nil {
			var passed []int
			for i := 0; input[0]&15%kindsOfFD != noFD && i <= int(input[0]>>4); i++ {
				passed = append(passed, fds[input[0]&15%kindsOfFD])
			}
			b := input[2:][:min(int(input[1]), len(input)-2)]
			err, input = send(front, b, passed...), input[2+len(b):]
		}
		_ = front.CloseWrite() // the session may have ended
		<-ended
		if now := openFiles(t); now >= files || d.requests.Load() != 0 {
			t.Errorf("%d files are open, %d were with the session; %d requests are left", now, files, d.requests.Load())
		}
	})
}

func socketPair(t *testing.T) (a, b *net.UnixConn) {
	t.Helper()
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	var ends [2]*net.UnixConn
	for i, fd := range fds {
		file := os.NewFile(uintptr(fd), "socket")
		c, err := net.FileConn(file)
		must(t, errors.Join(err, file.Close()))
		t.Cleanup(func() { _ = c.Close() }) // a session closes its own
		ends[i] = c.(*net.UnixConn)
	}
	return ends[0], ends[1]
}
