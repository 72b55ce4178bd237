package volumeops

import (
	"bytes"
	"errors"
	"io"
	"testing"
	"testing/iotest"

	"github.com/cairnstore/cairn/chunk/image"
	"github.com/cairnstore/cairn/proto/status"
)

// memDisk is an in-memory disk.
type memDisk []byte

func (w memDisk) WriteAt(p []byte, off int64) (int, error) { return copy(w[off:], p), nil }

var checkEnd = image.Source{}.CheckEnd

func TestStreamIn(t *testing.T) {
	image := append(append(bytes.Repeat([]byte{1}, ImagePiece), make([]byte, 2*ImagePiece)...), "the end"...)
	disk := make(memDisk, 4*ImagePiece)
	if err := streamIn(t.Context(), disk, iotest.HalfReader(bytes.NewReader(image)), int64(len(disk)), func(int64) {}, checkEnd); err != nil || !bytes.Equal(disk[:len(image)], image) {
		t.Errorf("what was written is not what came: %v", err)
	}
	lost := errors.New("lost")
	for _, c := range []struct {
		in   io.Reader
		want func(error) bool
	}{
		{bytes.NewReader(make([]byte, len(disk)+1)), func(err error) bool { return status.Of(err) == status.Invalid }},
		{bytes.NewReader(nil), func(err error) bool { return status.Of(err) == status.Invalid }},
		{io.MultiReader(bytes.NewReader(image), iotest.ErrReader(lost)), func(err error) bool { return errors.Is(err, lost) }},
	} {
		if err := streamIn(t.Context(), disk, c.in, int64(len(disk)), func(int64) {}, checkEnd); !c.want(err) {
			t.Errorf("%v", err)
		}
	}
}
