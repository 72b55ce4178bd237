package packaging_test

import (
	"io/fs"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// The packages and the release's archives have the modes that `make install` gives the files.
func TestInstallIgnoresUmask(t *testing.T) {
	testenv.Programs(t, "make")
	bin, err := filepath.Abs(testenv.Binary(t))
	if err != nil {
		t.Fatal(err)
	}
	root := t.TempDir()
	const script = `umask 077; MAKEFLAGS= make -C ../.. install CAIRN="$1" DESTDIR="$2" PREFIX=/usr`
	if out, err := exec.CommandContext(t.Context(), "sh", "-c", script, "sh", bin, root).CombinedOutput(); err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	err = filepath.Walk(root+"/usr", func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode().Perm() != 0o644 && info.Mode().Perm() != 0o755 {
			t.Errorf("%s has the mode %v", path, info.Mode())
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}
