package mount

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// The process exits right after a failed sync, before any Step, and the page cache evicts the
// writes that the sync lost. The log looks complete, so the record must detect the loss.
func TestRecordDetectsWritesLostByFailedSync(t *testing.T) {
	dir, id := t.TempDir(), ids.NewStoreID()
	cfg := Config{Path: filepath.Join(dir, "store"), SizeBytes: 16 << 20, Thin: true, Cluster: "c", Boot: "b", Dir: dir, Number: 1}
	inject := followRules(t, &cfg)
	must(t, Create(cfg, id))
	s, err := Open(cfg, id)
	must(t, err)
	must(t, s.Trust())
	onDisk, err := os.ReadFile(cfg.Path)
	must(t, err)

	inject("sync fails EIO")
	in := make(sink, 1)
	s.Submit([]*wire.Request{{Kind: wire.Zero, Volume: 1, Chunk: 1, Count: 1, Version: ids.MakeVersion(1, 1)}}, in)
	must(t, (<-in).Err())
	s.Submit([]*wire.Request{{Kind: wire.Read, Volume: 1, Chunk: 1, Count: 1}}, in) // closes the batch
	must(t, (<-in).Err())
	must(t, s.disk.(*disk.Stage).WriteOut()) // or the staging area would keep the write
	s.Submit([]*wire.Request{{Kind: wire.Flush, Volume: 1}}, in)
	if rep := <-in; rep.Status != status.IO || s.Close() == nil {
		t.Fatalf("the flush is answered with %v", rep.Err())
	}
	must(t, os.WriteFile(cfg.Path, onDisk, 0o600))

	s, err = Open(cfg, id)
	must(t, err)
	if s.Older() == "" {
		t.Error("the store is trusted without a write that it acknowledged")
	}
	must(t, s.Close())
}
