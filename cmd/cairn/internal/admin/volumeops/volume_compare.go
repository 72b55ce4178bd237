// This file compares the contents of two devices.

package volumeops

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
)

// differenceAt is the offset of a byte in which two devices differ.
type differenceAt int64

func (d differenceAt) Error() string { return fmt.Sprintf("byte %d is not the same", int64(d)) }

// CompareDevices compares a and b from an offset on, and skips only what is a hole in both. differs
// describes a difference, and err a failure to read. commit is called periodically with an offset
// below which they are equal.
func CompareDevices(ctx context.Context, a, b Reader, from int64, bar admin.Progress, commit func(int64) error) (differs, err error) {
	if a.Size() != b.Size() {
		return fmt.Errorf("it has %d bytes instead of %d", a.Size(), b.Size()), nil
	}
	inA, inB := NextData(a.Extents, int64(a.Size())), NextData(b.Extents, int64(b.Size()))
	bar.Add(from)
	err = copier.Job{
		Start: from, End: int64(a.Size()), Interval: admin.CommitInterval, Flush: func() error { return nil }, Commit: commit,
		Next: func(off int64) int64 {
			next := min(inA(off), inB(off))
			bar.Add(next - off)
			return next
		},
		Copy: copyPiece(bar, func(buf []byte, off int64) error { return comparePiece(a, b, buf, off) }),
	}.Run(ctx)
	if at, ok := errors.AsType[differenceAt](err); ok {
		return at, nil
	}
	return nil, err
}

func comparePiece(a, b io.ReaderAt, buf []byte, off int64) error {
	other := pieceBuffers.Get().(*[ImagePiece]byte)
	_, errA := a.ReadAt(buf, off)
	_, errB := b.ReadAt(other[:len(buf)], off)
	if err := errors.Join(errA, errB); err != nil {
		return err // a failed request may still refer to the buffer
	}
	defer pieceBuffers.Put(other)
	if bytes.Equal(buf, other[:len(buf)]) {
		return nil
	}
	i := 0
	for buf[i] == other[i] {
		i++
	}
	return differenceAt(off + int64(i))
}

type HiddenProgress struct{}

func (HiddenProgress) Add(int64)    {}
func (HiddenProgress) Finish(error) {}
