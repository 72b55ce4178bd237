// This file implements a replica's log.

package main

import (
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	blockBytes = 4096
	slabBytes  = 1 << 20 // the largest write to the disk
	slabs      = 8
	ringBytes  = slabs * slabBytes
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func checksum(b []byte) uint32 { return crc32.Checksum(b, castagnoli) }

func verify(block uint64, sum uint32, data []byte) error {
	if checksum(data) != sum {
		return fmt.Errorf("block %d does not match its checksum", block)
	}
	return nil
}

// iocb and ioEvent are the structures of Linux AIO.
type (
	iocb struct {
		tag, _                 uint64
		opcode, _              uint16
		fd                     uint32
		buffer, length, offset uint64
		_                      uint64
		flags, eventFD         uint32
	}
	ioEvent struct {
		tag, _    uint64
		result, _ int64
	}
)

const opcodeRead, opcodeWrite = 0, 1

// log is a sequence of batches, each a header block followed by data blocks. It is staged in a ring
// of shared memory, which could survive the process as the page cache does, and goes to the disk
// with direct I/O at the end of each slab and at a sync.
//
// A position counts the bytes since the start. The file and the ring take it modulo their size.
type log struct {
	buffered, direct int // descriptors of the file
	fileBytes        int64
	ring             []byte
	tail, submitted  int64
	header           []byte // the unused part of the open batch's header; nil if no batch is open

	positions []int64 // by block; 0 if it was never written
	sums      []uint32

	aio      uintptr
	inFlight [slabs]int
	request  *iocb
	events   [slabs]ioEvent
}

// openLog uses a whole block device, or creates a file of twice the disk's size. It writes all of that
// file, so that no measured write allocates blocks.
func openLog(path string, diskBytes int64, device bool) *log {
	flags := unix.O_RDWR | unix.O_EXCL | unix.O_NOATIME
	if !device {
		flags |= unix.O_CREAT
	}
	l := &log{
		buffered:  must(unix.Open(path, flags, 0o600)),
		direct:    must(unix.Open(path, unix.O_RDWR|unix.O_DIRECT, 0)),
		ring:      must(unix.Mmap(-1, 0, ringBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_ANON)),
		positions: make([]int64, diskBytes/blockBytes),
		sums:      make([]uint32, diskBytes/blockBytes),
		request:   &iocb{},
	}
	must(rand.NewChaCha8([32]byte{}).Read(l.ring)) // a virtual disk might not store zeros
	l.fileBytes = must(unix.Seek(l.direct, 0, io.SeekEnd)) / ringBytes * ringBytes
	for !device && l.fileBytes < 2*diskBytes {
		l.fileBytes += int64(must(unix.Pwrite(l.direct, l.ring, l.fileBytes)))
	}
	check(unix.Fsync(l.direct))
	must(call(unix.SYS_IO_SETUP, 64, uintptr(unsafe.Pointer(&l.aio)), 0, 0))
	return l
}

func slabOf(position int64) int64 { return position / slabBytes % slabs }

func (l *log) staged(position int64) []byte { return l.ring[position%ringBytes:] }

// add appends one block.
func (l *log) add(block uint64, sum uint32, data []byte) {
	for l.header == nil { // twice if the header is the last block of a slab
		for l.tail%slabBytes == 0 && l.inFlight[slabOf(l.tail)] > 0 {
			l.awaitWrite()
		}
		l.header = l.staged(l.tail)[:blockBytes]
		l.advance()
	}
	order.PutUint64(l.header, block)
	order.PutUint32(l.header[8:], sum)
	l.header = l.header[12:]
	copy(l.staged(l.tail), data)
	l.positions[block], l.sums[block] = l.tail, sum
	l.advance()
}

func (l *log) advance() {
	if l.tail += blockBytes; l.tail%slabBytes == 0 {
		l.submit()
	}
}

// submit closes the open batch and starts writing it.
func (l *log) submit() {
	if l.header == nil {
		return
	}
	slab := slabOf(l.submitted)
	*l.request = iocb{
		tag: uint64(slab), opcode: opcodeWrite, fd: uint32(l.direct), offset: uint64(l.submitted % l.fileBytes),
		buffer: uint64(uintptr(unsafe.Pointer(&l.staged(l.submitted)[0]))), length: uint64(l.tail - l.submitted),
	}
	must(call(unix.SYS_IO_SUBMIT, l.aio, 1, uintptr(unsafe.Pointer(&l.request)), 0))
	l.inFlight[slab]++
	l.header, l.submitted = nil, l.tail
}

func (l *log) awaitWrite() {
	n := must(call(unix.SYS_IO_GETEVENTS, l.aio, 1, slabs, uintptr(unsafe.Pointer(&l.events))))
	for _, e := range l.events[:n] {
		if e.result < 0 {
			check(fmt.Errorf("cannot write the log: %w", unix.Errno(-e.result)))
		}
		l.inFlight[e.tag]--
	}
}

func (l *log) sync() {
	l.submit()
	for l.inFlight != [slabs]int{} {
		l.awaitWrite()
	}
	must(call(unix.SYS_FDATASYNC, uintptr(l.buffered), 0, 0, 0))
}

// read fills b from a block on. It leaves each contiguous run that is only on the disk to fetch.
func (l *log) read(block uint64, b []byte, fetch func(b []byte, offset int64)) {
	for len(b) > 0 {
		at, n := l.positions[block], blockBytes
		for at > 0 && n < len(b) && l.positions[block+uint64(n/blockBytes)] == at+int64(n) {
			n += blockBytes
		}
		switch {
		case at == 0:
			clear(b[:n])
		case at/slabBytes > l.tail/slabBytes-slabs:
			copy(b[:n], l.staged(at))
		default:
			fetch(b[:n], at%l.fileBytes)
		}
		block, b = block+uint64(n/blockBytes), b[n:]
	}
}

func (l *log) fetchBuffered(b []byte, offset int64) {
	must(transfer(unix.SYS_PREAD64, l.buffered, b, offset))
}

// verifyRead checks the result of a read that began when the log ended at tail.
func (l *log) verifyRead(block uint64, b []byte, tail int64) {
	for ; len(b) > 0; block, b = block+1, b[blockBytes:] {
		// The block may have been written since, or the log may have wrapped around over it.
		if at := l.positions[block]; at > 0 && at < tail && l.tail-at < l.fileBytes {
			check(verify(block, l.sums[block], b[:blockBytes]))
		} else {
			checksum(b[:blockBytes]) // the same work
		}
	}
}
