package guest

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

func TestDeprecatedWith(t *testing.T) {
	dir := t.TempDir()
	base := Image{Initrd: filepath.Join(dir, "initrd")}
	if err := os.WriteFile(base.Initrd, []byte("first"), 0o600); err != nil {
		t.Fatal(err)
	}
	img, err := base.With(t.Context(), dir, "added", "/bin/sh")
	if err != nil {
		t.Fatal(err)
	}
	got, err := os.ReadFile(img.Initrd)
	if err != nil || !bytes.HasPrefix(got, []byte("first\x00\x00\x00070701")) || !bytes.Contains(got, []byte("bin/added\x00")) {
		t.Fatalf("no aligned archive with the program follows the first: %.40q, %v", got, err)
	}
}
