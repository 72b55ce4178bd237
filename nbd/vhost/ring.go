// This file parses and answers a split virtqueue. The guest can change it at any time, so each value
// is read once, and checked before it is used.

package vhost

// The three parts of a virtqueue of n entries:
//
//	descriptors  n × (u64 address, u32 bytes, u16 flags, u16 next)
//	available    u16 flags, u16 index, n × u16 head, u16 used event
//	used         u16 flags, u16 index, n × (u32 head, u32 bytes written), u16 available event
const (
	descBytes = 16

	descNext     = 1
	descWrite    = 2
	descIndirect = 4

	availNoInterrupt = 1
)

// ringAddrs locates a virtqueue in the front end's address space.
type ringAddrs struct{ desc, used, avail uint64 }

// ring is a virtqueue in the guest's memory.
type ring struct {
	size              uint16 // a power of two, ≤ ringMax
	desc, avail, used []byte
	eventIdx          bool // notifications are requested by index instead of by flag

	taken     uint16 // next index of the available ring; taken − answered ≤ size
	answered  uint16 // next index of the used ring
	published uint16 // the used index that the guest sees; answered − published ≤ size
}

func newRing(t table, at ringAddrs, size uint32, eventIdx bool) (*ring, error) {
	if size == 0 || size > ringMax || size&(size-1) != 0 {
		return nil, invalid("a virtqueue has %d entries; want a power of two up to %d", size, ringMax)
	}
	n := int(size)
	r := &ring{size: uint16(size), eventIdx: eventIdx,
		desc: t.atUser(at.desc, n*descBytes, 16), avail: t.atUser(at.avail, 6+2*n, 2), used: t.atUser(at.used, 6+8*n, 4)}
	if r.desc == nil || r.avail == nil || r.used == nil {
		return nil, invalid("a virtqueue is misaligned or outside the guest's memory")
	}
	r.published = indexAt(r.used, 2).load()
	r.taken, r.answered = r.published, r.published
	return r, nil
}

// available returns the number of requests that have not been taken yet.
func (r *ring) available() (int, error) {
	n := indexAt(r.avail, 2).load() - r.taken
	if n > r.size {
		return 0, invalid("the available index is %d ahead in a virtqueue of %d entries", n, r.size)
	}
	return int(n), nil
}

// nextHead returns the first descriptor of the next available request.
func (r *ring) nextHead() (uint16, error) {
	head := indexAt(r.avail, 4+2*int(r.taken%r.size)).load()
	if head >= r.size {
		return 0, invalid("a request starts at descriptor %d of %d", head, r.size)
	}
	return head, nil
}

// requestKick asks the guest for a kick at its next request. Without it, a guest that uses event
// indexes sends none. The caller must check for requests afterwards.
func (r *ring) requestKick() {
	if r.eventIdx {
		indexAt(r.used, 4+8*int(r.size)).store(r.taken)
	}
}

// answer adds a request to the used ring. The guest sees it after publish.
func (r *ring) answer(head uint16, written uint32) {
	le.PutUint64(r.used[4+8*int(r.answered%r.size):], uint64(head)|uint64(written)<<32)
	r.answered++
}

// answeredAt returns the head in the used ring at an index.
func (r *ring) answeredAt(i uint16) uint32 { return word32(r.used, 4+8*int(i%r.size)).Load() }

// publish shows the guest the answers, and reports whether it wants an interrupt for them.
func (r *ring) publish() (interrupt bool) {
	old := r.published
	r.published = r.answered
	indexAt(r.used, 2).store(r.published)
	if !r.eventIdx {
		return indexAt(r.avail, 0).load()&availNoInterrupt == 0
	}
	return indexAt(r.avail, 4+2*int(r.size)).load()-old < r.published-old
}

// segment is a contiguous range of the guest's memory.
type segment struct {
	addr uint64 // guest address
	mem  []byte // not empty
}

// chain is the memory of one request: first what the device reads, then what it writes.
type chain struct {
	segments           []segment // ≤ chainMax
	readable, writable uint64    // bytes; their sum is < 4 GiB
}

// walk follows the descriptors from head, which is < r.size, and stores their memory in c.
func (r *ring) walk(t table, head uint16, c *chain) error {
	*c = chain{segments: c.segments[:0]}
	descs, indirect, writing := r.desc, false, false
	for i, n := int(head), 0; n < chainMax; n++ {
		if i >= len(descs)/descBytes {
			return invalid("a request continues at descriptor %d of %d", i, len(descs)/descBytes)
		}
		d := [descBytes]byte(descs[i*descBytes:])
		addr, size, flags := le.Uint64(d[:]), uint64(le.Uint32(d[8:])), le.Uint16(d[12:])
		if flags&descIndirect != 0 {
			mem := t.atGuest(addr)
			if indirect || flags&descNext != 0 || size%descBytes != 0 || size > uint64(len(mem)) {
				return invalid("an indirect descriptor table is nested, chained, of odd size or outside the guest's memory")
			}
			descs, indirect, i = mem[:size], true, 0
			continue
		}
		if writing && flags&descWrite == 0 {
			return invalid("a readable descriptor follows a writable one")
		}
		writing = flags&descWrite != 0
		if err := c.add(t, addr, size, writing); err != nil || flags&descNext == 0 {
			return err
		}
		i = int(le.Uint16(d[14:]))
	}
	return invalid("a request has a loop or more than %d descriptors", chainMax)
}

// add appends a descriptor's memory, which may span regions.
func (c *chain) add(t table, addr, size uint64, writable bool) error {
	if writable {
		c.writable += size
	} else {
		c.readable += size
	}
	if c.readable+c.writable >= 1<<32 {
		return invalid("a request has 4 GiB or more")
	}
	for size > 0 {
		mem := t.atGuest(addr)
		if mem == nil {
			return invalid("address %#x of a request is outside the guest's memory", addr)
		}
		if len(c.segments) == chainMax {
			return invalid("a request has more than %d ranges of memory", chainMax)
		}
		n := min(size, uint64(len(mem)))
		c.segments = append(c.segments, segment{addr, mem[:n:n]})
		addr, size = addr+n, size-n
	}
	return nil
}

// read copies the chain's bytes from offset off into b.
func (c *chain) read(off uint64, b []byte) {
	for rest, skip := c.from(off); len(b) > 0; rest, skip = rest[1:], 0 {
		b = b[copy(b, rest[0].mem[skip:]):]
	}
}

// write copies b to offset off of the chain's writable part, and marks the pages in log.
func (c *chain) write(off uint64, b []byte, log dirtyLog) {
	for rest, skip := c.from(c.readable + off); len(b) > 0; rest, skip = rest[1:], 0 {
		n := copy(rest[0].mem[skip:], b)
		log.mark(rest[0].addr+skip, n)
		b = b[n:]
	}
}

// from returns the segments from the one that contains offset off, and the offset in it.
func (c *chain) from(off uint64) ([]segment, uint64) {
	rest := c.segments
	for len(rest) > 0 && off >= uint64(len(rest[0].mem)) {
		off, rest = off-uint64(len(rest[0].mem)), rest[1:]
	}
	return rest, off
}
