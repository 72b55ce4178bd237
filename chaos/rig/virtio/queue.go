// This file is the guest's driver for one split virtqueue of a block device.

package virtio

import (
	"context"
	"fmt"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The sizes of a Queue.
const (
	Entries     = 256
	Slots       = Entries / slotDescs // requests in flight
	SectorBytes = 512
)

// A queue's part of the guest's memory has its descriptors, its two rings, a header and a result for
// each slot, and an indirect table for each slot.
const (
	slotDescs = 4

	availAt    = 4 << 10
	usedAt     = 8 << 10
	headersAt  = 12 << 10
	tablesAt   = 16 << 10
	tableBytes = 16 * Entries
	queueBytes = tablesAt + Slots*tableBytes
)

// The flags of a descriptor.
const (
	DescNext     = 1
	DescWrite    = 2
	DescIndirect = 4
)

// The types of requests.
const (
	Read        = 0
	Write       = 1
	Flush       = 4
	GetID       = 8
	Discard     = 11
	WriteZeroes = 13
)

// Range is a range of the guest's memory.
type Range struct{ Addr, Bytes int }

// Request is a block request. With more than two ranges of data it uses an indirect table.
type Request struct {
	Type   uint32
	Offset uint64  // bytes
	Data   []Range // at most Entries − 2
}

// Answer is an entry of the used ring.
type Answer struct {
	Slot    int
	Result  byte   // 0: success, 1: I/O error, 2: unsupported
	Written uint32 // bytes, including the result
}

// Queue is a virtqueue. It is not safe for concurrent use.
type Queue struct {
	Call      int  // the eventfd for interrupts
	Misplaced bool // Start gives the back end an unaligned address for it

	m                   *Machine
	base                int
	kick                int
	added, shown, taken uint16
	busy                [Slots]bool
	answers             []Answer
}

// word returns an aligned word of the queue's memory.
func (q *Queue) word(off int) *atomic.Uint32 {
	return (*atomic.Uint32)(unsafe.Pointer(&q.m.Memory[q.base+off]))
}

func (q *Queue) usedIndex() uint16 { return uint16(q.word(usedAt).Load() >> 16) }

// Describe writes descriptor i. Indexes from Entries on are not in the queue's own table.
func (q *Queue) Describe(i int, r Range, flags, next int) {
	d := q.m.Memory[q.base+16*i:]
	le.PutUint64(d, uint64(r.Addr))
	le.PutUint64(d[8:], uint64(r.Bytes)|uint64(flags)<<32|uint64(next)<<48)
}

// Offer puts a descriptor into the available ring. The back end sees it after Kick.
func (q *Queue) Offer(head int) {
	le.PutUint16(q.m.Memory[q.base+availAt+4+2*int(q.added%Entries):], uint16(head))
	q.added++
}

// Add offers a request in a free slot.
func (q *Queue) Add(slot int, r Request) {
	header := q.base + headersAt + 32*slot
	le.PutUint64(q.m.Memory[header:], uint64(r.Type))
	le.PutUint64(q.m.Memory[header+8:], r.Offset/SectorBytes)
	q.m.Memory[header+16], q.busy[slot] = 0xff, true
	head := slotDescs * slot
	table, first := 0, head
	if len(r.Data) > slotDescs-2 {
		table, first = (tablesAt+slot*tableBytes)/16, 0
		q.Describe(head, Range{q.base + 16*table, 16 * (len(r.Data) + 2)}, DescIndirect, 0)
	}
	flags := DescNext
	if r.Type == Read || r.Type == GetID {
		flags |= DescWrite
	}
	q.Describe(table+first, Range{header, 16}, DescNext, first+1)
	for i, data := range r.Data {
		q.Describe(table+first+1+i, data, flags, first+2+i)
	}
	q.Describe(table+first+1+len(r.Data), Range{header + 16, 1}, DescWrite, 0)
	q.Offer(head)
}

// Kick shows the back end what was offered, and notifies it if it wants that.
func (q *Queue) Kick() error {
	old := q.shown
	q.shown = q.added
	q.word(availAt).Store(uint32(q.shown) << 16)
	wanted := q.word(usedAt).Load()&1 == 0 && old != q.shown
	if q.m.Features&FeatureEventIdx != 0 {
		wanted = uint16(q.word(usedAt+4+8*Entries).Load())-old < q.shown-old
	}
	if !wanted {
		return nil
	}
	_, err := unix.Write(q.kick, []byte{1, 0, 0, 0, 0, 0, 0, 0})
	return err
}

// Poll returns the new answers, which are valid until the next call. An answer to a request that is
// not in flight is an error.
func (q *Queue) Poll() ([]Answer, error) {
	q.answers = q.answers[:0]
	for end := q.usedIndex(); q.taken != end; q.taken++ {
		entry := q.m.Memory[q.base+usedAt+4+8*int(q.taken%Entries):]
		head := int(le.Uint32(entry))
		slot := head / slotDescs
		if head%slotDescs != 0 || slot >= Slots || !q.busy[slot] {
			return nil, fmt.Errorf("the back end answered descriptor %d, which is not in flight", head)
		}
		q.busy[slot] = false
		q.answers = append(q.answers, Answer{slot, q.m.Memory[q.base+headersAt+32*slot+16], le.Uint32(entry[4:])})
	}
	return q.answers, nil
}

// Wait is like Poll, but waits for an interrupt while there is no answer.
func (q *Queue) Wait(ctx context.Context) ([]Answer, error) {
	const ctxEveryMs = 50
	q.word(availAt + 4 + 2*Entries).Store(uint32(q.taken))
	for q.usedIndex() == q.taken {
		for n := 0; n <= 0; {
			if err := ctx.Err(); err != nil {
				return nil, fmt.Errorf("no interrupt from the back end: %w", err)
			}
			var err error
			if n, err = unix.Poll([]unix.PollFd{{Fd: int32(q.Call), Events: unix.POLLIN}}, ctxEveryMs); err != nil && err != unix.EINTR {
				return nil, err
			}
		}
		var count [8]byte
		if _, err := unix.Read(q.Call, count[:]); err != nil {
			return nil, err
		}
	}
	return q.Poll()
}
