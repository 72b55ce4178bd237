package linux

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

func TestFileIDFollowsTheFileAndNotItsPath(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	first := FileID(path)
	if err := os.Rename(path, path+".old"); err != nil {
		t.Fatal(err)
	}
	if first == nil || !bytes.Equal(FileID(path+".old"), first) || FileID(path) != nil {
		t.Errorf("the file had ID %x, and has %x after a rename", first, FileID(path+".old"))
	}
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if bytes.Equal(FileID(path), first) {
		t.Error("another file at the same path has the same ID")
	}
}
