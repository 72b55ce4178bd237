package server

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/proto/status"
)

func TestRewriteKeepsConcurrentWrites(t *testing.T) {
	name := filepath.Join(t.TempDir(), "raft.db")
	f, err := openLogFile(name, quiet())
	if err != nil {
		t.Fatal(err)
	}
	const entries = 30
	written := make(chan error, 1)
	go func() {
		var err error
		for i := uint64(1); i <= entries; i++ {
			err = errors.Join(err, (&checksummedLog{LogStore: f}).StoreLog(&raft.Log{Index: i, Term: 1, Data: []byte("entry")}),
				checksummedVote{f}.SetUint64([]byte(voteKeys[i%3]), i))
		}
		written <- err
	}()
	for range 5 {
		if err := f.rewrite(); err != nil {
			t.Error(err)
		}
	}
	if err := errors.Join(<-written, f.rewrite(), f.Close()); err != nil {
		t.Fatal(err)
	}
	if f, err = openLogFile(name, quiet()); err != nil {
		t.Fatal(err)
	}
	if whole, bad, err := (&checksummedLog{LogStore: f}).check(); whole != 1 || bad != 0 || err != nil {
		t.Errorf("the log is intact from %d, and corrupt at %d: %v", whole, bad, err)
	}
	if last, err := f.LastIndex(); last != entries || err != nil {
		t.Errorf("the log ends at %d: %v", last, err)
	}
	for i := uint64(entries - 2); i <= entries; i++ {
		if got, err := (checksummedVote{f}).GetUint64([]byte(voteKeys[i%3])); got != i || err != nil {
			t.Errorf("%s is %d: %v", voteKeys[i%3], got, err)
		}
	}

	if err := f.StoreLog(&raft.Log{Index: entries + 1}); err != nil { // without a checksum
		t.Fatal(err)
	}
	if err := f.rewrite(); status.Of(err) != status.Corrupt {
		t.Errorf("rewriting a corrupt log: %v", err)
	}
	if left, err := filepath.Glob(name + ".*"); len(left) > 0 || err != nil {
		t.Errorf("it has left %v: %v", left, err)
	}
	if err := errors.Join(f.DeleteRange(entries+1, entries+1), f.Close()); err != nil {
		t.Error(err)
	}
}

func TestOverfullLogHoldsLargeCommands(t *testing.T) {
	s := &Server{bolt: &logFile{}}
	s.logLimit.Store(minLogLimit)
	s.bolt.size.Store(2*minLogLimit + 1)
	if err := s.checkLarge(nil, create("v")); status.Of(err) != status.Unavailable {
		t.Errorf("a large command: %v", err)
	}
}
