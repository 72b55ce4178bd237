// This file imports a raw image while a task downloads it, so that a later attempt continues both the
// download and the copy at the cursor.

package volumeops

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"sync"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/chunk/image"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/proto/pb"
)

// importDownload creates the volume op from a stream that is at the position of the cursor.
func importDownload(ctx context.Context, run *admin.TaskRun, op *pb.CreateVolume, in *image.Stream, at importCursor) error {
	defer in.Close()
	commit := func(int64) error {
		p := in.Position()
		at.Stream = &p
		return run.Commit(ctx, stepCopy, at)
	}
	name, size := op.Name, in.Position().Size
	if err := fitImage(op, size); err != nil {
		return err
	}
	if err := commit(0); err != nil {
		return err
	}
	return Volumes(run.Session).FillVolume(ctx, op, func(dev *copier.Target, again bool) error {
		v, err := run.Meta.Volume(ctx, op.Name) // by now the temporary name
		if err != nil {
			return err
		}
		if at.Volume != v.Id {
			at.Volume = v.Id
			in.Rewind()
		}
		if err := in.Connect(ctx); err != nil {
			return err
		}
		bar := run.Progress("importing "+name, size)
		bar.Add(in.Position().Offset)
		job := copier.Job{Start: in.Position().Offset, End: size, Flush: dev.Flush, Interval: admin.CommitInterval, Commit: commit}
		err = copyInOrder(ctx, job, in.Fill, func(buf []byte, off int64) error {
			defer bar.Add(int64(len(buf)))
			if again {
				return replacePiece(dev, FailFastWriter{dev}, buf, off)
			}
			return writePiece(FailFastWriter{dev}, buf, off)
		})
		bar.Finish(err)
		return err
	})
}

// copyInOrder runs a job whose source can only be read in order. Whenever the job commits, all that
// has been read is durable. It also commits after a failed read, so that a server that often drops
// its connections still gets the import done.
func copyInOrder(ctx context.Context, job copier.Job, read func([]byte) error, write func(buf []byte, off int64) error) error {
	var pieces sync.Map // that have been read, by offset
	var readErr error
	job.Next = func(off int64) int64 {
		buf := pieceBuffers.Get().(*[ImagePiece]byte)
		if readErr = read(buf[:min(ImagePiece, job.End-off)]); readErr != nil {
			return job.End
		}
		pieces.Store(off, buf)
		return off
	}
	job.Copy = func(_ context.Context, off, n int64) error {
		piece, _ := pieces.LoadAndDelete(off)
		buf := piece.(*[ImagePiece]byte)
		if err := write(buf[:n], off); err != nil {
			return err // a failed request may still refer to the buffer
		}
		pieceBuffers.Put(buf)
		return nil
	}
	err := job.Run(ctx)
	return cmp.Or(err, readErr)
}

// replacePiece is writePiece for a place to which an earlier attempt may have written. No checksum
// covers those bytes, so they must not remain where buf has zeros.
func replacePiece(from io.ReaderAt, to io.WriterAt, buf []byte, off int64) error {
	piece := pieceBuffers.Get().(*[ImagePiece]byte)
	old := piece[:len(buf)]
	if n, err := from.ReadAt(old, off); n < len(old) {
		return err // a failed request may still refer to the buffer
	}
	defer pieceBuffers.Put(piece)
	switch {
	case bytes.Equal(old, buf):
		return nil
	case bytes.Count(old, []byte{0}) == len(old):
		return writePiece(to, buf, off)
	}
	_, err := to.WriteAt(buf, off)
	return err
}
