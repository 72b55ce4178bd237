// This file imports a raw image from a pipe, without a temporary file.

package volumeops

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/chunk/image"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// canStream reports whether an image can be written as it arrives: it must be raw, come from a pipe
// or socket, and have a known size.
func canStream(op *pb.CreateVolume, src image.Source) bool {
	if src.Path != "-" || src.Format != image.Raw || op.SizeBytes == 0 {
		return false
	}
	st, err := src.In.Stat()
	return err == nil && st.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0
}

// importStream fills a new volume from a stream.
func (s VolumeService) importStream(ctx context.Context, op *pb.CreateVolume, src image.Source) error {
	name, size := op.Name, int64(op.SizeBytes)
	return s.FillVolume(ctx, op, func(dev *copier.Target, _ bool) error {
		bar := s.Progress("importing "+name, size)
		err := streamIn(ctx, FailFastWriter{dev}, src.In, size, bar.Add, src.CheckEnd)
		bar.Finish(err)
		return err
	})
}

// diskHead is the start of a disk, where its headers are. The rest reads as zeros.
type diskHead []byte

func (h diskHead) ReadAt(p []byte, off int64) (int, error) {
	clear(p[copy(p, h[min(off, int64(len(h))):]):])
	return len(p), nil
}

// streamIn copies in to the start of a disk of size bytes. At the end, it passes check what has arrived.
func streamIn(ctx context.Context, to io.WriterAt, in io.Reader, size int64, step func(int64), check func(io.ReaderAt, int64) error) error {
	type piece struct {
		data []byte
		err  error // io.EOF on the last piece
	}
	pieces := make(chan piece, imageWorkers)
	go func() { // a pipe read cannot be cancelled, so an interrupted command abandons this goroutine
		for p := (piece{}); p.err == nil; {
			p.data = make([]byte, ImagePiece)
			var n int
			n, p.err = io.ReadFull(in, p.data)
			if p.data = p.data[:n]; errors.Is(p.err, io.ErrUnexpectedEOF) {
				p.err = io.EOF
			}
			select {
			case pieces <- p:
			case <-ctx.Done():
				return
			}
		}
	}()
	var head diskHead
	for off := int64(0); ; {
		select {
		case p := <-pieces:
			if off+int64(len(p.data)) > size {
				return status.Errorf(status.Invalid, "--size %s is smaller than the image", ids.FormatSize(uint64(size)))
			}
			if err := writePiece(to, p.data, off); err != nil {
				return err
			}
			if off == 0 {
				head = p.data
			}
			off += int64(len(p.data))
			step(int64(len(p.data)))
			switch {
			case errors.Is(p.err, io.EOF) && off == 0:
				return status.Errorf(status.Invalid, "standard input is empty: there is nothing to import")
			case errors.Is(p.err, io.EOF):
				return check(head, off)
			case p.err != nil:
				return fmt.Errorf("cannot read the image at byte %d: %w", off, p.err)
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
