package kernel

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestUserOfDevice(t *testing.T) {
	proc := t.TempDir()
	for pid, file := range map[string]string{"7": "/dev/nbd10", "8": "/dev/nbd2p1", "9": "/dev/nbd3 (deleted)", "10": "/srv/nbd4"} {
		dir := filepath.Join(proc, pid)
		if err := errors.Join(os.MkdirAll(dir+"/fd", 0o755), os.Symlink(file, dir+"/fd/3"), os.WriteFile(dir+"/comm", []byte("kvm\n"), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	for index, want := range map[int]string{10: "process 7 (kvm)", 1: "", 2: "process 8 (kvm)", 3: "process 9 (kvm)", 4: ""} {
		if got, err := userOf(proc, index); got != want || err != nil {
			t.Errorf("nbd%d is used by %q, %v; want %q", index, got, err, want)
		}
	}
	if _, err := userOf(proc+"/none", 1); err == nil {
		t.Error("a device counts as unused although the processes cannot be listed")
	}
}
