// This file records the requests in flight in memory that outlives the host process.

package vhost

import (
	"cmp"
	"errors"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// The in-flight region is a memfd that the front end keeps until the guest resets the device, and
// passes to each new back end. It starts as zeros, and has this record for each of queuesMax queues:
//
//	0  u32 version (0: unused; 1)
//	4  u32 the used index up to which the marks are cleared
//	8  ringMax × u64 mark, by head: the request's sequence number, or 0 if it is not in flight
//
// A running VM carries it from one release of cairn to the next, so a new layout needs a new version.
//
// Crash points. A request is marked when it is taken, in the order of the available ring. It is
// answered in three steps: publish the used index, clear the mark, store the index in the record.
// After a crash between them, the used ring still names the marks to clear. No request is taken
// between the steps, so those marks cannot belong to newer requests. The marks that remain are the
// requests that were taken and not answered, and their number gives the next available index.
const (
	inflightVersion = 1
	recordBytes     = 8 + 8*ringMax
	inflightBytes   = queuesMax * recordBytes
)

// newInflight creates an empty region.
func newInflight() (fd int, err error) {
	fd, err = unix.MemfdCreate("cairn-inflight", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return -1, os.NewSyscallError("memfd_create", err)
	}
	if err = unix.Ftruncate(fd, inflightBytes); err == nil {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, unix.F_SEAL_SHRINK|unix.F_SEAL_GROW|unix.F_SEAL_SEAL)
	}
	if err != nil {
		return -1, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// inflight is the record of one queue. The front end can write to it, so it is untrusted too.
type inflight struct {
	record []byte
	last   uint64 // the highest sequence number
}

func (f *inflight) mark(head uint16) {
	f.last++
	word64(f.record, 8+8*int(head)).Store(f.last)
}

func (f *inflight) clear(head uint16) { word64(f.record, 8+8*int(head)).Store(0) }

func (f *inflight) clearedTo(used uint16) { word32(f.record, 4).Store(uint32(used)) }

// recover returns the heads of the unanswered requests in the order in which they were taken, and
// sets the ring's next available index.
func (f *inflight) recover(r *ring) ([]uint16, error) {
	switch version := word32(f.record, 0).Load(); version {
	case 0:
		f.clearedTo(r.published)
		word32(f.record, 0).Store(inflightVersion)
	case inflightVersion:
	default:
		return nil, invalid("the record of requests in flight has version %d, and this version of cairn reads %d", version, inflightVersion)
	}
	from := uint16(word32(f.record, 4).Load())
	if r.published-from > r.size {
		return nil, invalid("the used index is %d, but was %d when the virtqueue last ran", r.published, from)
	}
	for i := from; i != r.published; i++ {
		if head := r.answeredAt(i); head < uint32(r.size) {
			f.clear(uint16(head))
		}
	}
	f.clearedTo(r.published)
	var heads []uint16
	var order [ringMax]uint64
	for head := range r.size {
		if order[head] = word64(f.record, 8+8*int(head)).Load(); order[head] != 0 {
			heads, f.last = append(heads, head), max(f.last, order[head])
		}
	}
	slices.SortFunc(heads, func(a, b uint16) int { return cmp.Compare(order[a], order[b]) })
	r.taken = r.published + uint16(len(heads))
	return heads, nil
}
