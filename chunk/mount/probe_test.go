package mount

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/ids"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A store file is never created under /dev, by any name, or in place of a symlink.
func TestProbeDistinguishesMissingFileFromDevice(t *testing.T) {
	dir := t.TempDir()
	in := func(name string) string { return filepath.Join(dir, name) }
	must(t, errors.Join(os.Symlink("/dev", in("devices")), os.Symlink(in("nowhere"), in("link"))))
	for path, want := range map[string]Content{
		in("store"):                    NoFile,
		"/dev/shm/no-such-store":       NoFile,
		"/dev/no-such-disk":            NoDevice,
		"/dev/disk/by-id/no-such-disk": NoDevice,
		"/tmp/../dev/no-such-disk":     NoDevice,
		in("devices/no-such-disk"):     NoDevice,
		in("link"):                     NoDevice,
	} {
		if d, err := Probe(path); err != nil || d.Content != want {
			t.Errorf("%s: %+v, %v; want content %d", path, d, err, want)
		}
	}
	if err := Create(Config{Path: in("link"), SizeBytes: 32 << 20, Thin: true}, ids.NewStoreID()); err == nil {
		t.Error("a store was created over a link")
	}
}

// The cluster ID survives the loss of either copy, and is not inherited from an earlier store.
func TestProbeReadsClusterID(t *testing.T) {
	dir, id := t.TempDir(), ids.NewStoreID()
	cfg := Config{Path: filepath.Join(dir, "store"), SizeBytes: 32 << 20, Thin: true, Cluster: "c", Boot: "b", Dir: dir, Number: 1}
	must(t, Create(cfg, id))
	s, err := Open(cfg, id)
	must(t, err)
	must(t, errors.Join(s.SetClusterUUID("uuid"), s.Close()))
	image, err := os.ReadFile(cfg.Path)
	must(t, err)
	overwrite := func(block int64, b []byte) string {
		f, err := os.OpenFile(cfg.Path, os.O_WRONLY, 0)
		must(t, err)
		_, err = f.WriteAt(b, block*4096)
		must(t, errors.Join(err, f.Close()))
		d, err := Probe(cfg.Path)
		must(t, err)
		return d.Label.ClusterUUID
	}
	copies := image[4*4096 : 6*4096]
	for _, block := range []int64{4, 5} {
		if got := overwrite(block, copies[:20:20][8:]); got != "uuid" {
			t.Errorf("with block %d damaged the id is %q", block, got)
		}
		overwrite(4, copies)
	}
	must(t, errors.Join(os.Remove(cfg.Path), Create(cfg, ids.NewStoreID())))
	if got := overwrite(4, copies); got != "" {
		t.Errorf("a new store has the id %q of the one before", got)
	}
}

func TestProbeNamesSectorsThatAreTooLarge(t *testing.T) {
	if testing.Short() {
		t.Skip("a block device: not in the short tests")
	}
	testenv.Root(t)
	testenv.Programs(t, "losetup", "/dev/loop-control")
	image := filepath.Join(t.TempDir(), "image")
	must(t, errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, 64<<20)))
	out, err := exec.Command("losetup", "--find", "--show", "--sector-size", "16384", image).Output()
	if err != nil {
		t.Skip("this kernel has no loop devices with large sectors:", err)
	}
	device := strings.TrimSpace(string(out))
	_, err = Probe(device)
	must(t, exec.Command("losetup", "--detach", device).Run())
	if err == nil || !strings.Contains(err.Error(), "logical sectors of 16 KiB") {
		t.Error(err)
	}
}
