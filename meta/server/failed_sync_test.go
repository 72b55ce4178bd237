package server

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
)

// A transaction that fails without a failed sync may be retried. After a failed sync the node
// stops, and neither writes nor reads a vote that may exist only in the page cache.
func TestFailedLogSyncStopsNode(t *testing.T) {
	f, err := openLogFile(filepath.Join(t.TempDir(), "raft.db"), quiet())
	if err != nil {
		t.Fatal(err)
	}
	close(f.stop) // the hole filler would also use f.sync
	f.wg.Wait()
	f.stop = make(chan struct{})
	var stopped error
	f.fatal = func(err error) { stopped = err }
	vote := func() error { return f.Set([]byte("vote"), []byte("meta-2")) }

	if err := f.writing(func() error { return syscall.ENOSPC }); !errors.Is(err, syscall.ENOSPC) || vote() != nil || stopped != nil {
		t.Fatalf("a full file system: %v; stopped: %v", err, stopped)
	}
	f.sync = func() error { return syscall.EIO }
	if err := f.writing(func() error { return syscall.EIO }); err == nil || !errors.Is(stopped, syscall.EIO) {
		t.Fatalf("a failed sync: %v; stopped: %v", err, stopped)
	}
	f.sync = func() error { return nil } // as on Linux, the error is reported once
	if _, err := f.Get([]byte("vote")); err == nil || vote() == nil || f.StoreLog(&raft.Log{Index: 1}) == nil {
		t.Error("the log is used after a failed sync")
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
}

// Older releases did not sync a snapshot's checksum file, so a power loss may have left it empty.
func TestSnapshotWithEmptyChecksumFileIsKept(t *testing.T) {
	dir := t.TempDir()
	files, err := raft.NewFileSnapshotStoreWithLogger(dir, snapshotsKept, raftLogger(quiet()))
	if err != nil {
		t.Fatal(err)
	}
	snaps := &checksummedSnaps{files, filepath.Join(dir, "snapshots"), func() error { return nil }, nil}
	sink, err := snaps.Create(1, 5, 1, raft.Configuration{}, 1, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(sink.Close(), os.Truncate(filepath.Join(snaps.dir, sink.ID(), "sum"), 0)); err != nil {
		t.Fatal(err)
	}
	if all, err := snaps.List(); err != nil || len(all) != 1 {
		t.Errorf("%d snapshots are listed: %v", len(all), err)
	}
}
