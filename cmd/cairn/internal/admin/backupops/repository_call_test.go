package backupops

import (
	"bytes"
	"cmp"
	"encoding/gob"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
)

func TestExportThroughHostDoesNotWriteZeros(t *testing.T) {
	piece := make([]byte, 1<<20)
	piece[0], piece[len(piece)-1] = 1, 2
	var output bytes.Buffer
	frames := gob.NewEncoder(&output)
	f, err := os.Create(filepath.Join(t.TempDir(), "image"))
	if err != nil {
		t.Fatal(err)
	}
	var st syscall.Stat_t
	err = cmp.Or(frames.Encode(repoFrame{Data: piece}), frames.Encode(repoFrame{Ended: true, Result: []byte("true")}),
		RepoRef{Session: &admin.Session{}}.readFrames(&output, "host-1", f, new(bool)), f.Sync(), f.Close(), syscall.Stat(f.Name(), &st))
	if err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(f.Name()); err != nil || !bytes.Equal(got, piece) {
		t.Errorf("the image differs: %v", err)
	}
	if st.Blocks*512 > int64(len(piece))/2 {
		t.Errorf("an image with two bytes of data takes %d bytes", st.Blocks*512)
	}
}
