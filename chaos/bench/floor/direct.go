// This file reads from a block device with asynchronous direct I/O. Reading uncached data one request
// after the other would be no baseline for deep queues.

package main

import (
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	maxReads    = 64  // requests in flight
	maxFetches  = 512 // their reads from the device
	flagEventFD = 1
)

// directRead is a client's read in flight.
type directRead struct {
	cookie, block uint64
	tail          int64  // of the log, when the read began
	data          []byte // aligned
	missing       int    // fetches
}

// directReader performs a gateway's reads.
type directReader struct {
	log      *log
	aio      uintptr
	signal   int // an eventfd that counts completed fetches
	reads    [maxReads]directRead
	free     []uint64 // positions in reads
	inFlight int      // fetches
	request  *iocb
	events   [maxFetches]ioEvent
}

func newDirectReader(l *log) *directReader {
	d := &directReader{log: l, signal: must(unix.Eventfd(0, unix.EFD_NONBLOCK)), request: &iocb{}}
	must(call(unix.SYS_IO_SETUP, maxFetches, uintptr(unsafe.Pointer(&d.aio)), 0, 0))
	for i := range d.reads {
		d.reads[i].data = must(unix.Mmap(-1, 0, maxLength, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON|unix.MAP_NORESERVE))
		d.free = append(d.free, uint64(i))
	}
	return d
}

// start begins the client's current read.
func (d *directReader) start(c *client, length int) {
	for len(d.free) == 0 {
		d.collect(c, 1)
	}
	slot := d.free[len(d.free)-1]
	d.free = d.free[:len(d.free)-1]
	r := &d.reads[slot]
	// The extra fetch keeps the read from completing before all are submitted.
	*r = directRead{cookie: c.cookie, block: c.offset / blockBytes, tail: d.log.tail, data: r.data[:length], missing: 1}
	d.log.read(r.block, r.data, func(b []byte, offset int64) {
		for d.inFlight == maxFetches {
			d.collect(c, 1)
		}
		*d.request = iocb{
			tag: slot, opcode: opcodeRead, fd: uint32(d.log.direct), flags: flagEventFD, eventFD: uint32(d.signal),
			buffer: uint64(uintptr(unsafe.Pointer(&b[0]))), length: uint64(len(b)), offset: uint64(offset),
		}
		must(call(unix.SYS_IO_SUBMIT, d.aio, 1, uintptr(unsafe.Pointer(&d.request)), 0))
		d.inFlight++
		r.missing++
	})
	d.fetched(c, slot)
}

// poll handles the fetches that the signal has announced.
func (d *directReader) poll(c *client) {
	var count [8]byte
	must(transfer(unix.SYS_READ, d.signal, count[:], 0))
	d.collect(c, 0)
}

// collect handles completed fetches, and waits until there are at least that many.
func (d *directReader) collect(c *client, least uintptr) {
	n := must(call(unix.SYS_IO_GETEVENTS, d.aio, least, maxFetches, uintptr(unsafe.Pointer(&d.events))))
	d.inFlight -= n
	for _, e := range d.events[:n] {
		if e.result < 0 {
			check(fmt.Errorf("cannot read the log: %w", unix.Errno(-e.result)))
		}
		d.fetched(c, e.tag)
	}
}

func (d *directReader) fetched(c *client, slot uint64) {
	r := &d.reads[slot]
	if r.missing--; r.missing > 0 {
		return
	}
	d.log.verifyRead(r.block, r.data, r.tail)
	d.free = append(d.free, slot)
	if c.reply(r.cookie); len(r.data) < recordBytes/4 {
		c.replies = append(c.replies, r.data...)
		return
	}
	c.sendReplies()
	c.send(r.data)
}
