package cluster

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// The same metadata backup is restored three times, with writes after each restore. The stores have
// then already seen the epochs that the metadata issues again. No write is lost.
func TestLongMetadataBackupRestoredRepeatedly(t *testing.T) {
	testenv.Long(t)
	c := startCluster(t)
	l := newLoad(t, startVolume(t, c), 77, 1500)
	cairn := func(args ...string) {
		t.Helper()
		if _, err := c.Cairn(t.Context(), args...); err != nil {
			t.Fatal(err)
		}
	}
	run := func() {
		t.Helper()
		if err := l.Run(t.Context()); err != nil {
			t.Fatal(err)
		}
		readAll(t, l)
		if err := c.Detach(t.Context(), volumeName); err != nil {
			t.Fatal(err)
		}
	}
	run()
	backup := filepath.Join(t.TempDir(), "backup")
	cairn("meta", "backup", backup)
	for _, host := range []string{"host-1", "host-1", "host-2"} {
		if err := c.Down(); err != nil {
			t.Fatal(err)
		}
		for _, node := range []string{"meta-1", "meta-2", "meta-3"} {
			dir := filepath.Join(c.Dir(), node)
			file := filepath.Join(t.TempDir(), "config.toml")
			if err := os.Rename(filepath.Join(dir, "config.toml"), file); err != nil {
				t.Fatal(err)
			}
			if err := os.RemoveAll(dir); err != nil {
				t.Fatal(err)
			}
			cairn("meta", "restore", backup, "--config", file)
		}
		if err := c.Up(t.Context()); err != nil {
			t.Fatal(err)
		}
		cairn("volume", "trust", volumeName)
		l.SetDial(check.NBD(attach(t, c, host), nil))
		readAll(t, l)
		run()
	}
	linearizable(t, l)
}
