package gateway

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/internal/signature"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/behalf"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Shrink lowers the engine's limit, waits for the operations in flight beyond it, checks the tail,
// and commits. The limit stays until the engine has the outcome of the commit, so the gateway pursues
// that outcome even if the command is interrupted.
//
// The check reads the data rather than the chunk map: blocks of zeros count as empty, whether or
// not they were written.

const (
	tailRead    = 1 << 20                // bytes per read
	tailRanges  = 8                      // ranges listed in a refusal
	shrinkRetry = 100 * time.Millisecond // pause before the outcome of a commit is asked for again
	drainPoll   = 2 * time.Millisecond   // poll interval while operations beyond the limit finish
)

// ShrinkRequest holds the parameters of Shrink.
type ShrinkRequest struct {
	Bytes       uint64
	DiscardTail bool // discard data beyond the new end, which must be on a chunk boundary
	KeepSeconds int64
	ByAdmin     bool // the minimum undelete period does not apply
}

// Shrink reduces the size of a volume attached here. If there is data beyond the new end, it
// returns status.Conflict with the affected ranges.
func (g *Gateway) Shrink(ctx context.Context, name string, r ShrinkRequest) error {
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	if r.Bytes == 0 || r.Bytes%ids.BlockSize != 0 || r.Bytes >= v.Size() {
		return status.Errorf(status.Invalid, "volume %s has %d bytes; the new size must be smaller and a multiple of %d", name, v.Size(), ids.BlockSize)
	}
	done := make(chan error, 1)
	go func() { done <- v.shrink(ctx, r) }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return status.Errorf(status.Unknown, "the shrink of volume %s was interrupted and may still take effect: check its size with `cairn volume show %[1]s`", name)
	}
}

// shrink performs a shrink. Once the commit may have taken effect, ctx no longer stops it.
func (v *Volume) shrink(ctx context.Context, r ShrinkRequest) error {
	v.shrinking.Lock()
	defer v.shrinking.Unlock()
	v.step(&volume.Limit{Bytes: r.Bytes})
	err := v.drainBeyond(ctx, r.Bytes)
	if err == nil && !r.DiscardTail {
		err = v.tailIsEmpty(ctx, r.Bytes)
	}
	cmd := &pb.Command{Op: &pb.Command_ShrinkVolume{ShrinkVolume: &pb.ShrinkVolume{
		VolumeId: uint64(v.id), Epoch: uint32(v.epoch), SizeBytes: r.Bytes, DiscardTail: r.DiscardTail, KeepSeconds: r.KeepSeconds, ByAdmin: r.ByAdmin}}}
	if err == nil {
		_, err = v.recorded(ctx) // without a quorum, give up while that is still possible
	}
	if err = cmp.Or(err, ctx.Err()); err != nil {
		v.step(&volume.Limit{})
		return err
	}
	commit := behalf.With(v.ctx, behalf.Of(ctx))
	// An interrupted commit would have to be repeated, and the repetition could override an undo.
	if _, err = v.g.cfg.Meta.Do(commit, cmd); err != nil && !outcomeUnknown(err) {
		v.step(&volume.Limit{})
		return err
	}
	for outcomeUnknown(err) {
		if linux.Sleep(v.ctx, shrinkRetry) != nil {
			return err
		}
		_, err = v.g.cfg.Meta.Do(commit, cmd)
	}
	for v.refresh(v.ctx) != nil {
		if linux.Sleep(v.ctx, shrinkRetry) != nil {
			return err
		}
	}
	v.step(&volume.Limit{})
	if err != nil && v.Size() != r.Bytes { // a repeated commit is refused if the first one took effect
		return err
	}
	v.g.log.Info("volume shrunk", "volume", v.name, "bytes", r.Bytes)
	return nil
}

// outcomeUnknown reports whether a command that failed with err may have been committed.
func outcomeUnknown(err error) bool {
	return status.Of(err) == status.Unknown || status.Of(err) == status.Expired
}

// drainBeyond waits for operations that were admitted before the limit.
func (v *Volume) drainBeyond(ctx context.Context, bytes uint64) error {
	for {
		v.mu.Lock()
		n := v.engine.Beyond(bytes)
		v.mu.Unlock()
		if n == 0 {
			return nil
		}
		if linux.Sleep(ctx, drainPoll) != nil {
			return status.Errorf(status.Timeout, "cannot shrink volume %s: %d operations beyond offset %d are still in flight; retry", v.name, n, bytes)
		}
	}
}

// ContentsFit returns an error if a header on a volume declares more than size bytes. Shrink's check of the
// tail does not find that, because a file system may not have written to its end yet.
func (g *Gateway) ContentsFit(ctx context.Context, name string, size uint64) error {
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	c, err := signature.Largest(shrinkReader{ctx, v}, v.Size())
	if err != nil {
		return fmt.Errorf("%w; --force skips the search for partitions and file systems", err)
	}
	if c.Bytes <= size {
		return nil
	}
	return status.Errorf(status.Conflict, "cannot shrink volume %s from %s to %s: its %s extends to %s (%d bytes); shrink that first, or cut it off with --force. "+
		"To add to the size instead, write a + before it", v.name, ids.FormatSize(v.Size()), ids.FormatSize(size), c.What, ids.FormatSize(c.Bytes), c.Bytes)
}

type shrinkReader struct {
	ctx context.Context
	v   *Volume
}

// ReadAt implements io.ReaderAt. It has its own buffer, because an interrupted read may still fill it.
func (r shrinkReader) ReadAt(p []byte, off int64) (int, error) {
	buf := make([]byte, len(p))
	if err := r.v.readTail(r.ctx, uint64(off), buf); err != nil {
		return 0, err
	}
	return copy(p, buf), nil
}

// extent is the byte range [off, end).
type extent struct{ off, end uint64 }

// tailIsEmpty reads all allocated data from an offset on, and returns an error if any of it is
// non-zero.
func (v *Volume) tailIsEmpty(ctx context.Context, from uint64) error {
	var found []extent
	var written uint64
	buf, zero := make([]byte, tailRead), make([]byte, ids.BlockSize)
	off := from
	for _, x := range v.Extents(from, v.Size()-from) {
		end := off + x.Len
		for ; off < end && !x.Hole; off += uint64(len(buf)) {
			buf = buf[:min(tailRead, end-off)]
			if err := v.readTail(ctx, off, buf); err != nil {
				return err
			}
			for b := 0; b < len(buf); b += ids.BlockSize {
				if bytes.Equal(buf[b:b+ids.BlockSize], zero) {
					continue
				}
				written += ids.BlockSize
				at := off + uint64(b)
				if n := len(found); n > 0 && found[n-1].end == at {
					found[n-1].end += ids.BlockSize
				} else if n < tailRanges {
					found = append(found, extent{at, at + ids.BlockSize})
				}
			}
		}
		off = end
	}
	if written == 0 {
		return nil
	}
	var parts []string
	named := uint64(0)
	for _, x := range found {
		parts = append(parts, fmt.Sprintf("%d-%d", x.off, x.end))
		named += x.end - x.off
	}
	more := ""
	if named < written {
		more = " and more"
	}
	return status.Errorf(status.Conflict, "cannot shrink volume %s to %s: it has %s of data beyond that, at bytes %s%s; shrink its "+
		"file system and discard the rest (fstrim, blkdiscard), or drop the data with --discard-tail", v.name, ids.FormatSize(from), ids.FormatSize(written), strings.Join(parts, ", "), more)
}

func (v *Volume) readTail(ctx context.Context, off uint64, buf []byte) error {
	w := make(waiter, 1)
	v.Submit([]*volume.Op{{Kind: volume.OpRead, Tail: true, Off: off, Len: uint64(len(buf)), Data: buf, User: w}})
	select {
	case k := <-w:
		if k != status.OK {
			return status.Errorf(k, "cannot shrink volume %s: the read at offset %d failed (%s)", v.name, off, k)
		}
		return nil
	case <-ctx.Done():
		return status.Errorf(status.Timeout, "cannot shrink volume %s: the read at offset %d timed out; retry", v.name, off)
	}
}
