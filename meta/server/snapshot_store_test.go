package server

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
)

// The files may be what fills the disk, so they go before the free space is checked.
func TestStartRemovesUnfinishedFiles(t *testing.T) {
	dir := t.TempDir()
	s, err := solo(t, dir, nil)
	if err == nil {
		err = s.Close()
	}
	names := []string{"snapshots/2-9-1.tmp/state.bin", "raft.db.new", divergedFile + ".new"}
	for _, name := range names {
		name = filepath.Join(dir, name)
		err = errors.Join(err, os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte("part"), 0o600))
	}
	if err != nil {
		t.Fatal(err)
	}
	free := func(string) (uint64, error) {
		for _, name := range names {
			if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
				return 0, nil
			}
		}
		return 1 << 30, nil
	}
	if _, err := solo(t, dir, func(c *Config) { c.free = free }); err != nil {
		t.Error(err)
	}
}

// fullSink fails as raft's own does on a full disk, which leaves its directory.
type fullSink struct{ raft.SnapshotSink }

func (fullSink) Cancel() error { return syscall.ENOSPC }
func (fullSink) Close() error  { return syscall.ENOSPC }

func TestFailedSnapshotLeavesNothing(t *testing.T) {
	dir := t.TempDir()
	files, err := raft.NewFileSnapshotStoreWithLogger(dir, snapshotsKept, raftLogger(quiet()))
	if err != nil {
		t.Fatal(err)
	}
	snaps := &checksummedSnaps{FileSnapshotStore: files, dir: filepath.Join(dir, "snapshots"), room: func() error { return nil }}
	for i, end := range []func(raft.SnapshotSink) error{raft.SnapshotSink.Cancel, raft.SnapshotSink.Close} {
		sink, err := snaps.Create(1, uint64(i+1), 1, raft.Configuration{}, 1, nil)
		if err != nil {
			t.Fatal(err)
		}
		k := sink.(*checksummedSink)
		k.SnapshotSink = fullSink{k.SnapshotSink}
		if err := end(sink); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("ending the snapshot: %v", err)
		}
		if left, err := os.ReadDir(snaps.dir); len(left) > 0 || err != nil {
			t.Errorf("it has left %v: %v", left, err)
		}
	}
}
