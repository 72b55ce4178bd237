package server

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

// refusesToStart requires that a node's start fails with the given error.
func (st *site) refusesToStart(i int, want error) {
	st.t.Helper()
	s, err := New(st.config(i, listen(st.t, st.peers[i].RaftAddr), listen(st.t, st.peers[i].APIAddr)))
	if err == nil {
		st.nodes[i] = s
	}
	if !errors.Is(err, want) {
		st.t.Fatalf("the start returned %v, want %v", err, want)
	}
}

func TestUnreadableSnapshotIsKept(t *testing.T) {
	t.Parallel()
	st := newSite(t, 1, 1)
	must(t, st.ctx(), st.client(), create("v"))
	err := st.nodes[0].raft.Load().Snapshot().Error()
	st.stopAll()
	for _, name := range []string{"state.bin", "meta.json", "sum"} {
		found, _ := filepath.Glob(filepath.Join(st.dirs[0], "snapshots", "*", name))
		if err != nil || len(found) != 1 {
			t.Fatal(found, err)
		}
		file := found[0]
		if err := errors.Join(os.Rename(file, file+".away"), os.Symlink(file, file)); err != nil { // even root cannot open it
			t.Fatal(err)
		}
		st.refusesToStart(0, syscall.ELOOP)
		err = os.Rename(file+".away", file)
	}
	if err != nil {
		t.Fatal(err)
	}
	st.start(0)
	st.oneCluster("v")
}

func TestRepairWipesNothingThatItCouldNotSave(t *testing.T) {
	t.Parallel()
	st := newSite(t, 3, 3)
	must(t, st.ctx(), st.client(), create("v"))
	st.agree()
	applied := st.nodes[0].applied()
	st.stopAll()
	if err := os.WriteFile(filepath.Join(st.dirs[0], "raft.db"), bytes.Repeat([]byte{7}, 1<<16), 0o600); err != nil {
		t.Fatal(err)
	}
	ample := st.set
	var asked atomic.Bool
	st.set = func(i int, c *Config) { // the disk fills up right after the start
		ample(i, c)
		c.free = func(string) (uint64, error) {
			if asked.Swap(true) {
				return 0, nil
			}
			return freeReserve, nil
		}
	}
	st.refusesToStart(0, status.NoSpace)
	st.set = ample
	if st.start(0); st.nodes[0].salvagedIndex() < applied {
		t.Errorf("saved the state up to entry %d, want %d", st.nodes[0].salvagedIndex(), applied)
	}
}
