// This file exports a volume or a snapshot as a raw image.

package volumeops

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// ExportImage describes the export of a volume or a backup.
type ExportImage struct {
	ImageFile
	DecryptOption
}

// ExportVolume describes the export of a volume or a snapshot.
type ExportVolume struct {
	ExportImage
	AcceptLoss bool `json:"-" flag:"accept-loss" doc:"export a snapshot that an accepted loss of data may have changed"`
}

// checkExport refuses to decrypt a volume or one of its snapshots unasked, or to pass other data off as a snapshot's.
func (s VolumeService) checkExport(ctx context.Context, name string, o ExportVolume) error {
	volume, snapshot := ids.ParseName(name)
	v, err := s.Meta.Volume(ctx, volume)
	if err != nil {
		return err
	}
	if l := SnapshotNamed(v, snapshot); l != nil && lossTime(v, l) != "" && !o.AcceptLoss {
		return status.Errorf(status.Conflict, "snapshot %s may hold other data than when it was taken, because a loss was accepted at %s: export a backup from before that, "+
			"or add --accept-loss", name, lossTime(v, l))
	}
	return o.CheckVolumes("an exported image", "", v)
}

// Export writes a volume as it was at one instant, or a snapshot, to a new file.
func (s VolumeService) Export(ctx context.Context, name string, to ExportVolume) error {
	if err := s.checkExport(ctx, name, to); err != nil {
		return err
	}
	return to.Write(func(f *os.File) error {
		return s.atOneInstant(ctx, name, true, func(dev Reader) error {
			if err := f.Truncate(0); err != nil { // it may be starting again
				return err
			}
			if err := s.exportTo(ctx, name, f, dev); err != nil {
				return fmt.Errorf("cannot export %s: %w", name, err)
			}
			return nil
		})
	})
}

// exportTo copies a device into an empty file.
func (s VolumeService) exportTo(ctx context.Context, name string, f *os.File, dev Reader) error {
	end := int64(dev.Size())
	if err := f.Truncate(end); errors.Is(err, unix.EFBIG) {
		return status.Errorf(status.TooBig, "the target file system does not support files of %s: use another one, or split the image with "+
			"`cairn volume export %s - | split -b 2G`", ids.FormatSize(uint64(end)), name)
	} else if err != nil {
		return fmt.Errorf("cannot set the size of the image: %w", err)
	}
	bar := s.Progress("exporting "+name, end)
	err := copier.Job{End: end, Next: skipHoles(dev, bar), Copy: copyPiece(bar, func(buf []byte, off int64) error {
		if _, err := dev.ReadAt(buf, off); err != nil {
			return err
		}
		return writePiece(f, buf, off)
	})}.Run(ctx)
	bar.Finish(err)
	return err
}

// holeWindow is how much of a volume one query for holes covers.
const holeWindow = 1 << 30

// skipHoles returns a function that finds the first piece with data at or after an offset, and adds
// what it skips to bar. Offsets must increase. Where the holes cannot be listed, everything is data.
func skipHoles(dev Reader, bar admin.Progress) func(int64) int64 {
	end := int64(dev.Size())
	var extents []nbd.Extent
	var start int64 // of extents[0]
	return func(from int64) int64 {
		off := from
		for off < end {
			if len(extents) == 0 {
				start = off
				if extents = dev.Extents(uint64(off), uint64(min(holeWindow, end-off))); len(extents) == 0 {
					break
				}
			}
			next := start + int64(extents[0].Len)
			if next > off && extents[0].State&nbd.StateZero == 0 {
				break
			}
			off, start, extents = max(off, next), next, extents[1:]
		}
		if off < end {
			off -= off % ImagePiece
		}
		bar.Add(off - from)
		return off
	}
}

// ExportStream writes a volume as it was at one instant, or a snapshot, sequentially to out.
func (s VolumeService) ExportStream(ctx context.Context, name string, out *os.File, o ExportVolume) error {
	if term.IsTerminal(int(out.Fd())) {
		return status.Errorf(status.Invalid, "standard output is a terminal: specify a file, or pipe the output to a program")
	}
	if err := s.checkExport(ctx, name, o); err != nil {
		return err
	}
	signal.Ignore(syscall.SIGPIPE) // a closed pipe must be an ordinary error, so that the volume is returned
	return s.atOneInstant(ctx, name, false, func(dev Reader) error {
		bar := s.Progress("exporting "+name, int64(dev.Size()))
		err := stream(ctx, out, dev, int64(dev.Size()), bar.Add)
		if bar.Finish(err); errors.Is(err, syscall.EPIPE) {
			return fmt.Errorf("the reader closed the pipe before the image of %s was complete", name)
		}
		return err
	})
}

// stream copies a device in order, reading several pieces at a time.
func stream(ctx context.Context, out io.Writer, from io.ReaderAt, end int64, step func(int64)) error {
	var turns [copier.Depth]chan struct{} // one for each piece in flight; each passes the turn to the next
	for i := range turns {
		turns[i] = make(chan struct{}, 1)
	}
	turn := func(off int64) chan struct{} { return turns[off/copier.Piece%copier.Depth] }
	turn(0) <- struct{}{}
	return copier.Job{End: end, Next: func(off int64) int64 { return off }, Copy: func(ctx context.Context, off, n int64) error {
		buf := pieceBuffers.Get().(*[ImagePiece]byte)
		if _, err := from.ReadAt(buf[:n], off); err != nil {
			return err // a failed request may still refer to the buffer
		}
		defer pieceBuffers.Put(buf)
		select {
		case <-turn(off):
		case <-ctx.Done():
			return ctx.Err()
		}
		if _, err := out.Write(buf[:n]); err != nil {
			return err
		}
		step(n)
		turn(off + copier.Piece) <- struct{}{}
		return nil
	}}.Run(ctx)
}
