package server

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/status"
)

// writerFunc is an io.Writer that only calls a function.
type writerFunc func()

func (w writerFunc) Write(p []byte) (int, error) { w(); return len(p), nil }

// TMPDIR may be on a disk that is less protected than the node's, and a killed backup leaves its files there.
func TestBackupDirectoryLeavesNothingReadableInTMPDIR(t *testing.T) {
	tr := steadyTrio(t, nil)
	c, ctx, at := tr.client(), tr.ctx(), tr.leader()
	dir, tmp, files := tr.nodes[at].cfg.Dir, t.TempDir(), 0
	hostUp(t, ctx, c, 1)
	must(t, ctx, c, create("confidential"))
	tr.stop(at)
	t.Setenv("TMPDIR", tmp)
	err := BackupDirectory(dir, writerFunc(sync.OnceFunc(func() {
		paths, _ := filepath.Glob(filepath.Join(tmp, "*", "state", "*"))
		for _, path := range paths {
			files++
			if b, err := linux.ReadStart(path, 1<<20); err != nil || bytes.Contains(b, []byte("confidential")) {
				t.Errorf("%s has the name of a volume, or %v", path, err)
			}
		}
	})))
	if err != nil || files == 0 {
		t.Errorf("%d files, %v", files, err)
	}
}

// The cached state is written without sync, so only the snapshot and the log count.
func TestBackupDirectoryHasSnapshotAndLog(t *testing.T) {
	t.Parallel()
	tr := steadyTrio(t, nil)
	c, ctx, at := tr.client(), tr.ctx(), tr.leader()
	s := tr.nodes[at]
	hostUp(t, ctx, c, 1)
	must(t, ctx, c, create("before"))
	if err := s.raft.Load().Snapshot().Error(); err != nil {
		t.Fatal(err)
	}
	must(t, ctx, c, create("after"))
	for dir, want := range map[string]status.Kind{s.cfg.Dir: status.Held, t.TempDir(): status.Invalid} {
		if err := BackupDirectory(dir, io.Discard); status.Of(err) != want {
			t.Errorf("%v, want %v", err, want)
		}
	}
	tr.stop(at)
	var file bytes.Buffer
	if err := errors.Join(os.RemoveAll(filepath.Join(s.cfg.Dir, "state")), BackupDirectory(s.cfg.Dir, &file)); err != nil {
		t.Fatal(err)
	}
	h, err := readHeader(&file)
	if err != nil || len(h.Members) != 3 {
		t.Fatal(h, err)
	}
	kv := state.NewMem()
	_, _, err = readPairs(&file, func(k, v []byte) error { kv.Set(k, bytes.Clone(v)); return nil })
	if vs := state.Volumes(kv); err != nil || len(vs) != 2 {
		t.Fatal(vs, err)
	}
	err = errors.Join(os.WriteFile(filepath.Join(s.cfg.Dir, "superseded"), nil, 0o600), BackupDirectory(s.cfg.Dir, io.Discard))
	if status.Of(err) != status.Conflict {
		t.Errorf("a superseded directory: %v", err)
	}
}
