package lun_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/lun"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func newLUN(t *testing.T) *lun.LUN {
	testenv.Root(t)
	testenv.Programs(t, "mkfs.ext4", "mount", "fallocate", "/dev/loop-control")
	l, err := lun.New(t.TempDir(), 256<<20)
	if errors.Is(err, os.ErrPermission) {
		testenv.Missing(t, "permission to mount file systems (%v)", err)
	}
	must(t, err)
	t.Cleanup(func() { must(t, l.Close()) })
	return l
}

type replies chan *wire.Reply

func (c replies) Replies(rs []*wire.Reply) {
	for _, r := range rs {
		c <- r
	}
}

// On a real kernel, a store is reopened in the same boot after a failed sync. The writes that its
// next flush covers must be on the disk.
func TestStoreKeepsWritesAfterFailedSync(t *testing.T) {
	t.Run("from the staging area", func(t *testing.T) { testFailedSync(t, true) })
	t.Run("from the page cache", func(t *testing.T) { testFailedSync(t, false) })
}

// cachedLog writes a store's log through the page cache, as older releases do.
type cachedLog struct{ disk.Disk }

func (d cachedLog) Submit(op *disk.Op) {
	cached := *op
	cached.Direct = op.Direct && !op.Log
	d.Disk.Submit(&cached)
}

func testFailedSync(t *testing.T, staged bool) {
	const blocks = 64
	l := newLUN(t)
	path := filepath.Join(l.Dir(), "store")
	f, err := disk.Create(path, 128<<20)
	must(t, err)
	must(t, f.Reserve(), store.Make(f, store.Format{ID: ids.NewStoreID(), Incarnation: 1}))
	var s *store.Store
	memory := disk.Aligned(8 << 20)
	restart := func() {
		must(t, f.Close())
		f, err = disk.Open(path)
		must(t, err)
		cfg := store.Config{Disk: cachedLog{f}, BootID: "boot"}
		if staged {
			cfg.Stage = disk.NewStage(f, memory, 1)
			cfg.Disk = cfg.Stage
		}
		s, err = store.Open(cfg)
		must(t, err)
	}
	in := make(replies, 1)
	ask := func(q wire.Request) *wire.Reply {
		q.Volume = 1
		s.Submit([]*wire.Request{&q}, in)
		return <-in
	}
	write := wire.Request{Kind: wire.Write, Chunk: 1, Count: blocks, Version: ids.MakeVersion(1, 1), Data: bytes.Repeat([]byte{7}, blocks*ids.BlockSize)}
	for b := range ids.Block(blocks) {
		write.Sums = append(write.Sums, wire.BlockSum(1, 1, 0, b, write.Version, write.Data[:ids.BlockSize]))
	}

	restart()
	must(t, l.Fill(), ask(write).Err())
	if ask(wire.Request{Kind: wire.Flush}).Status == status.OK {
		t.Fatal("the flush succeeded on a full LUN")
	}
	must(t, l.Free())
	restart()
	must(t, ask(wire.Request{Kind: wire.Flush}).Err(), lun.DropCache(path))
	if got := ask(wire.Request{Kind: wire.Read, Chunk: 1, Count: blocks}); !bytes.Equal(got.Data, write.Data) {
		t.Errorf("flushed blocks are not on the disk: %v", got.Err())
	}
	must(t, s.Close(), f.Close())
}

// After a failed sync, a reloaded file shows the disk's content and accepts writes again.
func TestReloadDropsCacheAfterFailedSync(t *testing.T) {
	l := newLUN(t)
	path, data := filepath.Join(l.Dir(), "file"), bytes.Repeat([]byte{7}, 64<<10)
	f, err := os.Create(path)
	must(t, err)
	isThere := func() bool {
		b, err := os.ReadFile(path)
		return err == nil && bytes.Equal(b, data) // some kernels return EIO where writeback failed
	}
	must(t, l.Fill())
	_, err = f.Write(data)
	if must(t, err); f.Sync() == nil {
		t.Fatal("the sync succeeded on a full LUN")
	}
	must(t, l.Free(), f.Sync())
	if must(t, linux.Reload(path)); isThere() {
		t.Fatal("the file shows data that is not on the disk")
	}
	_, err = f.WriteAt(data, 0)
	if must(t, err, f.Sync(), f.Close(), lun.DropCache(path)); !isThere() {
		t.Error("what was written again is not on the disk")
	}
}
