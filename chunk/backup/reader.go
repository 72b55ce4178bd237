// This file reads a backup at any offset.

package backup

import (
	"context"
	"io"
	"sync"
)

// Reader reads a backup like a volume. It is safe for concurrent use, and efficient for whole pieces.
// It does not pin the backup.
type Reader struct {
	ctx   context.Context
	r     *Repo
	x     *Index
	found *Damage

	mu    sync.Mutex
	lists map[uint32]func() ([]piece, error) // of at most cachedLists chunks
}

const cachedLists = 64

// NewReader returns a Reader whose requests end with ctx.
func (r *Repo) NewReader(ctx context.Context, x *Index) *Reader {
	return &Reader{ctx: ctx, r: r, x: x, found: r.newDamage(), lists: map[uint32]func() ([]piece, error){}}
}

// ReadAt implements io.ReaderAt.
func (b *Reader) ReadAt(p []byte, at int64) (n int, err error) {
	for n < len(p) {
		off := uint64(at) + uint64(n)
		if off >= b.x.SizeBytes {
			return n, io.EOF
		}
		part := p[n:min(len(p), n+int(min(ChunkBytes-off%ChunkBytes, b.x.SizeBytes-off)))]
		if err := b.readInChunk(part, off); err != nil {
			return n, b.r.explainLoss(b.ctx, b.x, err)
		}
		n += len(part)
	}
	return n, nil
}

func (b *Reader) readInChunk(p []byte, at uint64) error {
	pieces, err := b.pieces(uint32(at / ChunkBytes))
	if pieces = within(pieces, at-at%b.x.pieceBytes(), at+uint64(len(p))); err == nil {
		err = b.r.throttle(b.ctx, sizeOf(pieces))
	}
	if err != nil {
		return err
	}
	clear(p)
	lost, err := b.r.fetchAll(b.ctx, pieces, func(off uint64, data []byte) error {
		begin := max(off, at)
		copy(p[begin-at:], data[begin-off:])
		return nil
	})
	if why := b.found.add(lost); why != nil {
		return b.x.errLost(lost[0].off, why)
	}
	return err
}

func (b *Reader) pieces(c uint32) ([]piece, error) {
	if b.x.Chunks[c] == "" {
		return nil, nil
	}
	b.mu.Lock()
	list := b.lists[c]
	if list == nil {
		if len(b.lists) == cachedLists {
			clear(b.lists)
		}
		list = sync.OnceValues(func() ([]piece, error) { return b.found.pieces(b.ctx, b.x, c) })
		b.lists[c] = list
	}
	b.mu.Unlock()
	pieces, err := list()
	if err != nil { // the next read tries again
		b.mu.Lock()
		delete(b.lists, c)
		b.mu.Unlock()
	}
	return pieces, err
}

// RecordDamage marks the backups that need a piece which a read has found missing or damaged. It makes
// no request if there is nothing new.
func (b *Reader) RecordDamage(ctx context.Context) error {
	return b.found.record(ctx, []*Index{b.x}, func() {})
}
