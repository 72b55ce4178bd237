// This file restores backups, and reads them piece by piece.

package backup

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/proto/status"
)

// Bytes returns an upper bound on the non-zero bytes in the backup.
func (x *Index) Bytes() (n int64) {
	for c := range x.Chunks {
		n += x.chunkBytes(c)
	}
	return n
}

// chunkBytes returns the size of a chunk, of which the last may be shorter.
func (x *Index) chunkBytes(c uint32) int64 {
	return int64(min(ChunkBytes, x.SizeBytes-min(x.SizeBytes, uint64(c)*ChunkBytes)))
}

// Restore writes the non-zero pieces of a backup. Each object is verified against its checksum
// before any of it is written, and the first failure stops the restore. To resume an interrupted
// restore of the same backup, pass its target as there (otherwise nil): pieces that already have
// the right checksum are not fetched or written again. The backup is pinned meanwhile.
func (r *Repo) Restore(ctx context.Context, x *Index, there io.ReaderAt, to io.WriterAt, step func(int64)) error {
	return (&restoreRun{r: r, x: x, there: there, to: to, step: step}).run(ctx)
}

// RestoreFrom is Restore for a caller that keeps a cursor. It skips the pieces that end at or before
// offset. Every few seconds, while no write is in flight, it calls reached with an offset below which
// everything has been written.
func (r *Repo) RestoreFrom(ctx context.Context, x *Index, offset uint64, to io.WriterAt, step func(int64), reached func(offset uint64) error) error {
	return (&restoreRun{r: r, x: x, from: offset, to: to, step: step, reached: reached}).run(ctx)
}

type restoreRun struct {
	r       *Repo
	x       *Index
	from    uint64
	there   io.ReaderAt
	to      io.WriterAt
	step    func(int64)
	reached func(uint64) error
}

func (s *restoreRun) run(ctx context.Context) (err error) {
	r, x := s.r, s.x
	if !x.pinned {
		defer r.pinForProcess(ctx, x)()
	}
	if f, ok := s.to.(*os.File); ok {
		image := newImageFile(f)
		defer func() { err = cmp.Or(err, image.close()) }()
		s.to = image
	}
	g, due := r.newGroup(ctx), r.newTimer()
	err = r.eachPiece(ctx, x, s.from, func(off uint64, name string) error {
		g.start(func(ctx context.Context) error { return s.restorePiece(ctx, name, off) })
		if !g.failed() && (s.reached == nil || !due()) {
			return nil
		}
		if err := g.wait(); err != nil {
			return err
		}
		g, due = r.newGroup(ctx), r.newTimer()
		return s.reached(min(off+PieceBytes, x.SizeBytes))
	})
	if last := g.wait(); err == nil {
		err = last
	}
	return r.explainLoss(ctx, x, err)
}

// explainLoss tells a backup that was deleted, because it could not be pinned, from a damaged one.
func (r *Repo) explainLoss(ctx context.Context, x *Index, err error) error {
	if status.Of(err) == status.Corrupt {
		if _, ferr := r.Find(ctx, x.Name()); status.Of(ferr) == status.NotFound {
			return status.Errorf(status.NotFound, "backup %s was deleted from %s while it was being restored: restore another one", x.Name(), r.b)
		}
	}
	return err
}

// eachPiece calls do in order for the non-zero pieces that end after from.
func (r *Repo) eachPiece(ctx context.Context, x *Index, from uint64, do func(off uint64, name string) error) (err error) {
	for i, c := range slices.Sorted(maps.Keys(x.Chunks)) {
		if uint64(c) < from/ChunkBytes {
			continue
		}
		var names []string
		if i < len(x.lists) && x.lists[i] != nil {
			names = x.lists[i]
		} else if names, err = r.list(ctx, x, c); err != nil {
			return fmt.Errorf("backup %s cannot be restored: %w", x.Name(), err)
		}
		for p, name := range names {
			if off := uint64(c)*ChunkBytes + uint64(p)*PieceBytes; name != "" && off+PieceBytes > from {
				if err := do(off, name); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func (s *restoreRun) restorePiece(ctx context.Context, name string, off uint64) error {
	if same, err := s.isThere(name, off); err != nil || same {
		return err
	}
	return s.r.withPiece(ctx, s.x, name, off, func(data []byte) error {
		_, err := s.to.WriteAt(data, int64(off))
		s.step(int64(len(data)))
		return err
	})
}

// isThere reports whether an interrupted restore has written a piece. It recognizes the usual salts.
func (s *restoreRun) isThere(name string, off uint64) (same bool, err error) {
	if s.there == nil || off >= s.x.SizeBytes {
		return false, nil
	}
	err = withBuffer(func(buf []byte) error {
		old := buf[:min(PieceBytes, s.x.SizeBytes-off)]
		if _, err := s.there.ReadAt(old, int64(off)); err != nil {
			return fmt.Errorf("cannot read previously restored data at byte %d: %w", off, err)
		}
		unsalted := s.r.nameOf(old)
		for salt := uint32(0); salt < 4 && !same; salt++ {
			same = s.r.salted(unsalted, salt) == name
		}
		if same {
			s.step(int64(len(old)))
		}
		return nil
	})
	return same, err
}

// piece reads a piece and checks that its length is right for offset off. The result may be in buf.
func (r *Repo) piece(ctx context.Context, x *Index, name string, off uint64, buf []byte) ([]byte, error) {
	data, err := r.object(ctx, name, buf)
	if err == nil && (off >= x.SizeBytes || uint64(len(data)) != min(PieceBytes, x.SizeBytes-off)) {
		return nil, status.Errorf(status.Corrupt, "%s/%s has %d bytes, which is the wrong size for its offset", r.b, objectPath(name), len(data))
	}
	return data, err
}

// withPiece reads a piece and lends it to use.
func (r *Repo) withPiece(ctx context.Context, x *Index, name string, off uint64, use func([]byte) error) error {
	return withBuffer(func(buf []byte) error {
		data, err := r.piece(ctx, x, name, off, buf)
		if err != nil {
			return fmt.Errorf("backup %s cannot be restored at byte %d: %w", x.Name(), off, err)
		}
		return use(data)
	})
}

// Reader reads a backup like a volume. It is safe for concurrent use, and efficient for whole pieces.
// It does not pin the backup.
type Reader struct {
	ctx context.Context
	r   *Repo
	x   *Index

	mu    sync.Mutex
	lists map[uint32][]string // of at most cachedLists chunks
}

const cachedLists = 64

// NewReader returns a Reader whose requests end with ctx.
func (r *Repo) NewReader(ctx context.Context, x *Index) *Reader {
	return &Reader{ctx: ctx, r: r, x: x, lists: map[uint32][]string{}}
}

// ReadAt implements io.ReaderAt.
func (b *Reader) ReadAt(p []byte, at int64) (n int, err error) {
	for n < len(p) {
		off := uint64(at) + uint64(n)
		if off >= b.x.SizeBytes {
			return n, io.EOF
		}
		begin := off - off%PieceBytes
		part := p[n:min(len(p), n+int(min(begin+PieceBytes, b.x.SizeBytes)-off))]
		name, err := b.nameAt(begin)
		if clear(part); err == nil && name != "" {
			err = b.r.withPiece(b.ctx, b.x, name, begin, func(data []byte) error { copy(part, data[off-begin:]); return nil })
		}
		if err != nil {
			return n, b.r.explainLoss(b.ctx, b.x, err)
		}
		n += len(part)
	}
	return n, nil
}

func (b *Reader) nameAt(off uint64) (string, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	c := uint32(off / ChunkBytes)
	if b.lists[c] == nil {
		names, err := b.r.list(b.ctx, b.x, c)
		if err != nil {
			return "", err
		}
		if len(b.lists) == cachedLists {
			clear(b.lists)
		}
		b.lists[c] = names
	}
	return b.lists[c][off%ChunkBytes/PieceBytes], nil
}
