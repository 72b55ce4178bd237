package backup

import (
	"bytes"
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestImageFileTakesWritesOfAnyAlignment(t *testing.T) {
	for _, refused := range []bool{false, true} {
		f, err := os.Create(filepath.Join(t.TempDir(), "image"))
		if err != nil {
			t.Fatal(err)
		}
		want := make([]byte, 3*PieceBytes+700)
		rand.Read(want)
		w := NewImageFile(f)
		w.refused.Store(refused)
		shifted := append(make([]byte, 21, 21+PieceBytes), want[PieceBytes:2*PieceBytes]...)[21:]
		for _, write := range []struct {
			data []byte
			off  int64
		}{
			{want[3*PieceBytes:], 3 * PieceBytes}, // a short last piece
			{want[:PieceBytes], 0},
			{shifted, PieceBytes}, // as in an uncompressed object
			{want[2*PieceBytes : 3*PieceBytes], 2 * PieceBytes},
		} {
			if n, err := w.WriteAt(write.data, write.off); err != nil || n != len(write.data) {
				t.Fatalf("write at %d: %d bytes, %v", write.off, n, err)
			}
		}
		if err := w.Close(); err != nil {
			t.Fatal(err)
		}
		if _, err := w.WriteAt(want[:PieceBytes], 0); w.direct != nil && !w.refused.Load() && (err == nil || !strings.Contains(err.Error(), f.Name())) {
			t.Errorf("a failed write does not name the file: %v", err)
		}
		if err := f.Close(); err != nil {
			t.Fatalf("the caller's file did not stay open: %v", err)
		}
		if got, err := os.ReadFile(f.Name()); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("the file differs from what was written (%v)", err)
		}
	}
}
