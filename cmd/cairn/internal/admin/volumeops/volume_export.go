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
		_, err := copier.Sparse{To: f, Block: ids.BlockSize}.WriteAt(buf, off)
		return err
	})}.Run(ctx)
	bar.Finish(err)
	return err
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
		err := stream(ctx, out, dev, bar)
		if bar.Finish(err); errors.Is(err, syscall.EPIPE) {
			return fmt.Errorf("the reader closed the pipe before the image of %s was complete", name)
		}
		return err
	})
}

// stream writes a device to out, and reads only the pieces that hold data.
func stream(ctx context.Context, out io.Writer, dev Reader, bar admin.Progress) error {
	end := int64(dev.Size())
	return copier.Stream{From: dev, To: out, End: end, Next: NextData(dev.Extents, end), Step: bar.Add}.Run(ctx)
}
