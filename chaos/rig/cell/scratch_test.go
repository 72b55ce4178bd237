package cell

import (
	"os"
	"path/filepath"
	"testing"
)

// Scratch removes the directory of a killed run and keeps that of a running one.
func TestScratch(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	running, remove, err := Scratch()
	if err != nil {
		t.Fatal(err)
	}
	killed := filepath.Join(os.TempDir(), scratch+"killed")
	if err := os.MkdirAll(filepath.Join(killed, "c"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(killed, "lock"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	_, again, err := Scratch()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(killed); !os.IsNotExist(err) {
		t.Errorf("the folder of a killed run: %v", err)
	}
	if _, err := os.Stat(running); err != nil {
		t.Errorf("the folder of a run that goes on: %v", err)
	}
	if again() != nil || remove() != nil {
		t.Error("they cannot be removed")
	}
	if left, err := os.ReadDir(os.TempDir()); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
}
