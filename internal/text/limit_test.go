package text

import (
	"bytes"
	"compress/gzip"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestReadFileRefusesADiskImage(t *testing.T) {
	image := filepath.Join(t.TempDir(), "disk.raw")
	if err := errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, 2*MaxFile)); err != nil {
		t.Fatal(err)
	}
	if b, err := ReadFile(image); err == nil || !strings.Contains(err.Error(), "too large") {
		t.Errorf("%d bytes, %v", len(b), err)
	}
}

func TestReadAllLimitsTheDecompressedSize(t *testing.T) {
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	if _, err := w.Write(make([]byte, 4096)); errors.Join(err, w.Close()) != nil {
		t.Fatal("cannot compress:", err)
	}
	for limit, fits := range map[int64]bool{4095: false, 4096: true} {
		if _, err := ReadAll(bytes.NewReader(packed.Bytes()), limit); (err == nil) != fits {
			t.Errorf("limit %d: %v", limit, err)
		}
	}
}
