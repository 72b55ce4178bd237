package image_test

import (
	"bytes"
	"compress/gzip"
	"errors"
	"math"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chunk/image"
	"github.com/cairnstore/cairn/proto/status"
)

func TestUnpackingLeavesTheReserve(t *testing.T) {
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	_, err := w.Write(bytes.Repeat([]byte{7}, 32<<20))
	path := filepath.Join(t.TempDir(), "disk.gz")
	if err := errors.Join(err, w.Close(), os.WriteFile(path, packed.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	for keep, want := range map[uint64]status.Kind{1: status.OK, math.MaxUint64: status.NoSpace} {
		img, err := image.Open(t.Context(), image.Source{Path: path, Say: t.Logf, KeepFree: keep})
		if err == nil {
			err = img.Close()
		}
		if status.Of(err) != want {
			t.Errorf("with %d bytes to keep free: %v", keep, err)
		}
	}
}
