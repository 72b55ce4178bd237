package image

import (
	"bytes"
	"compress/gzip"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

func TestConfidentialImageIsUnpackedOnlyBesideItself(t *testing.T) {
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	_, err := w.Write(bytes.Repeat([]byte{7}, 4096))
	path := filepath.Join(t.TempDir(), "disk.gz")
	in, pipe, err2 := os.Pipe()
	if err := errors.Join(err, err2, w.Close(), os.WriteFile(path, packed.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	if _, err := pipe.Write(packed.Bytes()); errors.Join(err, pipe.Close()) != nil {
		t.Fatal(err)
	}
	t.Setenv("TMPDIR", "/proc") // on no machine a tmpfs

	img, err := Open(t.Context(), Source{Path: path, Say: t.Logf, Confidential: true})
	if err != nil {
		t.Fatal(err)
	}
	if err := img.Close(); err != nil || filepath.Dir(img.file.Name()) != filepath.Dir(path) {
		t.Errorf("it was unpacked to %s: %v", img.file.Name(), err)
	}
	_, err = Open(t.Context(), Source{Path: "-", In: in, Format: "raw.gz", Say: t.Logf, Confidential: true})
	if status.Of(err) != status.Conflict || !strings.Contains(err.Error(), "--plain-temp") {
		t.Errorf("from a pipe: %v", err)
	}
}
