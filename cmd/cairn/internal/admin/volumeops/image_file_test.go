package volumeops

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/proto/status"
)

// A process that is killed while it fills the file leaves what the directory has at that time.
func TestUnfinishedImageHasNoName(t *testing.T) {
	to := ImageFile{Path: filepath.Join(t.TempDir(), "v.raw")}
	if f := createUnnamed(to.Path); f == nil || f.Close() != nil {
		t.Skip("the temporary directory does not support unnamed files")
	}
	err := to.Write(func(f *os.File) error {
		if left, err := os.ReadDir(filepath.Dir(to.Path)); err != nil || len(left) > 0 {
			t.Errorf("the directory has %v: %v", left, err)
		}
		_, err := f.WriteString("data")
		return err
	})
	if b, rerr := os.ReadFile(to.Path); err != nil || string(b) != "data" {
		t.Errorf("the image has %q: %v", b, errors.Join(err, rerr))
	}
}

func TestKilledExportLeavesNoPart(t *testing.T) {
	if path := os.Getenv("KILLED_EXPORT"); path != "" {
		t.Fatal(fillAndRename(path, func(*os.File) error { return syscall.Kill(os.Getpid(), syscall.SIGKILL) }))
	}
	dir := t.TempDir()
	export := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	export.Env = append(os.Environ(), "KILLED_EXPORT="+filepath.Join(dir, "-v.raw"))
	if err := export.Run(); export.ProcessState.ExitCode() != -1 {
		t.Fatalf("the export was not killed: %v", err)
	}
	err := machines.Wait{}.Until(t.Context(), "the directory is empty", func() error {
		left, err := os.ReadDir(dir)
		if len(left) > 0 {
			return fmt.Errorf("it has %v", left)
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

func TestImageReplacesNoFile(t *testing.T) {
	for what, write := range map[string]func(string, func(*os.File) error) error{
		"unnamed": func(path string, fill func(*os.File) error) error { return ImageFile{Path: path}.Write(fill) },
		"renamed": fillAndRename,
	} {
		path := filepath.Join(t.TempDir(), "v.raw")
		err := write(path, func(*os.File) error { return os.WriteFile(path, []byte("another"), 0o600) })
		b, _ := os.ReadFile(path)
		if left, _ := os.ReadDir(filepath.Dir(path)); status.Of(err) != status.Exists || string(b) != "another" || len(left) != 1 {
			t.Errorf("%s: %v; the file has %q, the directory %v", what, err, b, left)
		}
	}
}

func TestImageWithAMisleadingNameIsRefused(t *testing.T) {
	to := ImageFile{Path: filepath.Join(t.TempDir(), "v.qcow2")}
	if err := to.Write(func(*os.File) error { return nil }); status.Of(err) != status.Invalid {
		t.Errorf("without a format: %v", err)
	}
	to.Format = "raw"
	if err := to.Write(func(*os.File) error { return nil }); err != nil {
		t.Error(err)
	}
}
