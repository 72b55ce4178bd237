package cipher

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// readBlocks is how many blocks of a header are read at a time.
const readBlocks = 16

// blocks reads and writes both copies of a header's blocks. It remembers their content, so that
// only those are written that change, or that are damaged.
type blocks struct {
	access  Access
	origin  int
	count   int            // blocks in the chunk
	known   map[int][]byte // by place; ≤ count
	asked   map[int]bool   // first places of the ranges that were read as a whole
	written bool           // some write has succeeded
}

func (o *Opener) blocks(origin int) *blocks {
	return &blocks{access: o.Access, origin: origin, count: int(o.Bytes / ids.BlockSize), known: map[int][]byte{}, asked: map[int]bool{}}
}

// get returns one block. A damaged neighbour does not fail it.
func (b *blocks) get(at int) ([]byte, error) {
	if first := at - at%readBlocks; !b.asked[first] {
		b.asked[first] = true
		if b.load(first, min(readBlocks, b.count-first)) == nil {
			return b.known[at], nil
		}
	}
	if b.known[at] == nil {
		if err := b.load(at, 1); err != nil {
			return nil, err
		}
	}
	return b.known[at], nil
}

func (b *blocks) load(first, n int) error {
	data := make([]byte, n*ids.BlockSize)
	if err := b.access.ReadHeader(b.origin, uint64(first)*ids.BlockSize, data); err != nil {
		return err
	}
	for i := range n {
		b.known[first+i] = data[i*ids.BlockSize : (i+1)*ids.BlockSize]
	}
	return nil
}

// has reports whether a block is readable and has this content.
func (b *blocks) has(at int, block []byte) bool {
	now, err := b.get(at)
	return err == nil && bytes.Equal(now, block)
}

// put gives a block this content, durably.
func (b *blocks) put(at int, block []byte) error {
	if b.has(at, block) {
		return nil
	}
	delete(b.known, at)
	if err := b.access.WriteHeader(uint64(at)*ids.BlockSize, block); err != nil {
		return err
	}
	b.known[at], b.written = block, true
	return nil
}

// header reads the keys and the rows; nil: there is no header.
func (b *blocks) header() (*Header, error) {
	h, err := b.keys()
	if h == nil {
		return nil, err
	}
	for at, more := KeyBlocks, true; more && at < b.count; at++ {
		rows, err := b.rowsAt(at)
		if len(rows) == 0 && at < b.count/2 {
			var again error
			rows, again = b.rowsAt(b.count/2 + at)
			err = cmp.Or(err, again)
		}
		if len(rows) == 0 && err != nil {
			return nil, err
		}
		h.table, more = append(h.table, rows...), len(rows) == rowsPerBlock
	}
	h.Rows = slices.DeleteFunc(slices.Clone(h.table), Row.isLink)
	return h, nil
}

// keys reads the block of keys, or its copy. Only two empty blocks mean that there are none.
func (b *blocks) keys() (*Header, error) {
	h, err := b.keysAt(0)
	if status.Of(err) == status.Unsupported { // the copy may be older
		return nil, err
	}
	spare, again := b.keysAt(1)
	switch {
	case h != nil && spare != nil:
		h.spare = spare.names()
	case h == nil && spare == nil:
		return nil, cmp.Or(err, again)
	}
	return cmp.Or(h, spare), nil
}

func (b *blocks) keysAt(at int) (*Header, error) {
	block, err := b.get(at)
	if err != nil {
		return nil, err
	}
	return DecodeKeys(block)
}

func (b *blocks) rowsAt(at int) ([]Row, error) {
	block, err := b.get(at)
	if err != nil {
		return nil, err
	}
	return decodeRows(block)
}

// putKeys writes the block of keys and its copy.
func (b *blocks) putKeys(block []byte) error {
	for at := range KeyBlocks {
		if err := b.put(at, block); err != nil {
			return err
		}
	}
	return nil
}

// putRows writes the blocks of rows and their copies. Rows that grow into the second half of the
// chunk replace the copies there.
func (b *blocks) putRows(rows []Row) error {
	at, half := KeyBlocks, b.count/2
	copied := KeyBlocks+(len(rows)+rowsPerBlock-1)/rowsPerBlock <= half
	for part := range slices.Chunk(rows, rowsPerBlock) {
		if err := b.endAfter(at); err != nil {
			return err
		}
		block := encodeRows(part)
		if err := b.put(at, block); err != nil {
			return err
		}
		if copied {
			if err := b.put(half+at, block); err != nil {
				return err
			}
		}
		at++
	}
	return nil
}

// endAfter empties the successor of the last block of rows, if an old copy may be there.
func (b *blocks) endAfter(at int) error {
	if at < b.count/2 || at+1 == b.count {
		return nil
	}
	if rows, err := b.rowsAt(at); err != nil || len(rows) == rowsPerBlock {
		return err
	}
	return b.put(at+1, encodeRows(nil))
}
