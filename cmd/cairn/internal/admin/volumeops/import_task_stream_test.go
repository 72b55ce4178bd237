package volumeops

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
)

func TestReplacePieceLeavesNoOldData(t *testing.T) {
	piece := append(make([]byte, ids.BlockSize), bytes.Repeat([]byte{1}, 100)...)
	for _, old := range [][]byte{make([]byte, len(piece)), piece, bytes.Repeat([]byte{2}, len(piece))} {
		f, err := os.Create(filepath.Join(t.TempDir(), "volume"))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := f.Write(old); err != nil {
			t.Fatal(err)
		}
		if err := replacePiece(f, f, piece, 0); err != nil {
			t.Error(err)
		}
		if err := f.Close(); err != nil {
			t.Error(err)
		}
		if got, err := os.ReadFile(f.Name()); err != nil || !bytes.Equal(got, piece) {
			t.Errorf("over bytes of %d: it begins with %d, %v", old[0], got[0], err)
		}
	}
}
