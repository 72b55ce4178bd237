// This file restores backups, and reads them piece by piece.

package backup

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/chunk/copier"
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
// offset. Every few seconds and at the end, while no write is in flight, it calls reached with an offset
// below which everything has been written. reached must flush the target before it stores the offset.
func (r *Repo) RestoreFrom(ctx context.Context, x *Index, offset uint64, to io.WriterAt, step func(int64), reached func(offset uint64) error) error {
	return (&restoreRun{r: r, x: x, from: offset, to: to, step: step, reached: reached}).run(ctx)
}

// Sparse wraps a new target, so that long runs of zeros within pieces are not written either.
func Sparse(to io.WriterAt) io.WriterAt { return copier.Sparse{To: to, Block: 32 << 10} }

type restoreRun struct {
	r       *Repo
	x       *Index
	from    uint64
	there   io.ReaderAt
	to      io.WriterAt
	step    func(int64)
	reached func(uint64) error
	limit   *copier.Limit // instead of the job's, so that the pieces that are there do not count
}

func (s *restoreRun) run(ctx context.Context) (err error) {
	r, x := s.r, s.x
	if !x.pinned {
		defer r.pinForProcess(ctx, x)()
	}
	if f, ok := s.to.(*os.File); ok {
		image := newImageFile(f)
		defer func() { err = cmp.Or(err, image.close()) }()
		if s.to = image; s.there == nil {
			s.to = Sparse(image)
		}
	}
	return r.explainLoss(ctx, x, s.copy(ctx))
}

// copy covers whole chunks, so that a piece beyond the backup's size is reported as damage.
func (s *restoreRun) copy(ctx context.Context) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	pieces := s.r.newPieceFinder(s.x)
	var names sync.Map // of the pieces in flight, by offset
	job := s.r.newJob(pieces.chunks)
	job.Start = int64(s.from)
	if s.there != nil {
		s.limit, job.Limit = job.Limit, nil
	}
	job.Next = func(off int64) int64 {
		off, name, err := pieces.next(ctx, off)
		if err != nil {
			fail(err)
		}
		names.Store(off, name)
		return off
	}
	job.Copy = func(ctx context.Context, off, _ int64) error {
		name, _ := names.LoadAndDelete(off)
		return s.restorePiece(ctx, name.(string), uint64(off))
	}
	if s.reached != nil {
		job.Flush = func() error { return nil } // left to reached
		job.Commit = func(cursor int64) error { return s.reached(min(uint64(cursor), s.x.SizeBytes)) }
	}
	return job.Run(ctx)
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

// pieceFinder finds the non-zero pieces of a backup. In ascending order, it reads each list once.
type pieceFinder struct {
	r      *Repo
	x      *Index
	chunks []uint32
	at     int      // an index into chunks, or -1
	names  []string // the list of that chunk
}

func (r *Repo) newPieceFinder(x *Index) *pieceFinder {
	return &pieceFinder{r: r, x: x, chunks: slices.Sorted(maps.Keys(x.Chunks)), at: -1}
}

// next returns the first piece that ends after from. If there is none, off is math.MaxInt64.
func (f *pieceFinder) next(ctx context.Context, from int64) (off int64, name string, err error) {
	off = nextMarked(f.chunks, from, func(i int) uint64 {
		if i != f.at && err == nil {
			if f.at = i; i < len(f.x.lists) && f.x.lists[i] != nil {
				f.names = f.x.lists[i]
			} else if f.names, err = f.r.list(ctx, f.x, f.chunks[i]); err != nil {
				f.at, err = -1, fmt.Errorf("backup %s cannot be restored: %w", f.x.Name(), err)
			}
		}
		return nonZeroPieces(f.names)
	})
	if off == math.MaxInt64 {
		return off, "", err
	}
	return off, f.names[off%ChunkBytes/PieceBytes], nil
}

// eachPiece calls do in order for the non-zero pieces that end after from.
func (r *Repo) eachPiece(ctx context.Context, x *Index, from uint64, do func(off uint64, name string) error) error {
	for pieces := r.newPieceFinder(x); ; {
		off, name, err := pieces.next(ctx, int64(from))
		if name == "" {
			return err
		}
		if err := do(uint64(off), name); err != nil {
			return err
		}
		from = uint64(off) + PieceBytes
	}
}

func (s *restoreRun) restorePiece(ctx context.Context, name string, off uint64) error {
	if same, err := s.isThere(name, off); err != nil || same {
		return err
	}
	if err := s.limit.Wait(ctx, PieceBytes); err != nil {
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
