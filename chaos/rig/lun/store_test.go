// This file tests a store as a host opens it, with its staging area and its side files, on a sick drive.

package lun_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/lun"
	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// host is a machine with one store. Its n-th write fills block n with the byte n+1.
type host struct {
	t       *testing.T
	drive   *drive
	id      ids.StoreID
	cfg     mount.Config
	store   *mount.Store
	boots   int
	written ids.Block
}

func newHost(t *testing.T, d *drive) *host {
	h := &host{t: t, drive: d, id: ids.NewStoreID(), cfg: mount.Config{Path: d.path(), SizeBytes: 32 << 20, Cluster: "c", Dir: t.TempDir(), Number: 1}}
	mountMemory(t, mount.StageDir)
	must(t, mount.Create(h.cfg, h.id))
	t.Cleanup(h.powerOff)
	h.boot()
	must(t, h.store.Trust())
	return h
}

func (h *host) boot() {
	h.boots++
	h.cfg.Path, h.cfg.Boot = h.drive.path(), fmt.Sprint("boot-", h.boots)
	h.open()
}

func (h *host) open() {
	var err error
	h.store, err = mount.Open(h.cfg, h.id)
	must(h.t, err)
	must(h.t, h.store.Unstaged())
}

func (h *host) powerOff() {
	if h.drive.cutPower(); h.store != nil {
		_ = h.store.Close() // it fails without its disk
		h.store = nil
	}
}

// powerCycle loses the drive's cache, the page cache and the staging area.
func (h *host) powerCycle() {
	h.powerOff()
	h.drive.detach()
	files, err := filepath.Glob(filepath.Join(mount.StageDir, "*"))
	must(h.t, err)
	for _, f := range files {
		must(h.t, os.Remove(f))
	}
	h.drive.attach()
	h.boot()
}

// send submits a request on an event loop.
func (h *host) send(q wire.Request) replies {
	in := make(replies, 1)
	q.Volume = 1
	onLoop(h.t, func() { h.store.Submit([]*wire.Request{&q}, in) })
	return in
}

func (h *host) receive(in replies) *wire.Reply {
	h.t.Helper()
	select {
	case r := <-in:
		return r
	case <-time.After(patience):
		h.t.Fatalf("no reply in %v", patience)
		return nil
	}
}

func content(b ids.Block) []byte { return bytes.Repeat([]byte{byte(b + 1)}, ids.BlockSize) }

func (h *host) write() {
	h.t.Helper()
	b := h.written
	h.written++
	q := wire.Request{Kind: wire.Write, Chunk: 1, Block: b, Count: 1, Version: ids.MakeVersion(1, uint64(h.written)), Data: content(b)}
	q.Sums = append(q.Sums, wire.BlockSum(1, 1, 0, b, q.Version, q.Data))
	must(h.t, h.receive(h.send(q)).Err())
}

func (h *host) commit() {
	h.t.Helper()
	h.write()
	must(h.t, h.receive(h.send(wire.Request{Kind: wire.Flush})).Err())
}

func (h *host) read(b ids.Block) *wire.Reply {
	h.t.Helper()
	return h.receive(h.send(wire.Request{Kind: wire.Read, Chunk: 1, Block: b, Count: 1}))
}

func (h *host) wantAllWrites() {
	h.t.Helper()
	if why := h.store.Older(); why != "" {
		h.t.Errorf("boot %d: the store counts as an older copy: %s", h.boots, why)
	}
	for b := range h.written {
		if r := h.read(b); r.Err() != nil || !bytes.Equal(r.Data, content(b)) {
			h.t.Fatalf("boot %d: flushed write %d of %d is lost: %v", h.boots, b+1, h.written, r.Err())
		}
	}
}

// The power fails right after a commit. A staging area turns some commits into a write and a sync, and
// others into one durable write.
func TestStoreKeepsCommitsInPowerCut(t *testing.T) {
	onEachDrive(t, func(t *testing.T, d *drive) {
		h := newHost(t, d)
		for _, commits := range []int{1, 2, 3, 20} {
			for range commits {
				h.commit()
			}
			h.powerCycle()
			h.wantAllWrites()
		}
	})
}

// Read errors fail requests and Open for as long as they last, and lose nothing.
func TestStoreOutlastsReadErrors(t *testing.T) {
	onEachDrive(t, func(t *testing.T, d *drive) {
		h := newHost(t, d)
		h.commit()
		h.powerCycle()
		must(t, lun.DropCache(d.path()))
		end := d.failReads()
		if r := h.read(0); r.Status == status.OK {
			t.Error("a read succeeded on an unreadable drive")
		}
		end()
		h.wantAllWrites()

		s := h.store
		h.store = nil
		must(t, s.Close(), lun.DropCache(d.path()))
		end = d.failReads()
		if s, err := mount.Open(h.cfg, h.id); err == nil {
			t.Fatalf("the store opened on an unreadable drive; closing it: %v", s.Close())
		}
		end()
		h.open()
		h.wantAllWrites()
	})
}

// A hung drive holds up a flush, but neither the event loop nor the writes that the staging area takes.
func TestStoreOutlastsHang(t *testing.T) {
	onEachDrive(t, func(t *testing.T, d *drive) {
		h := newHost(t, d)
		h.commit()
		end := d.hang()
		h.write()
		flush := h.send(wire.Request{Kind: wire.Flush})
		d.awaitRequest()
		h.write()
		if len(flush) > 0 {
			t.Fatalf("a flush on a hung drive was answered with %v", (<-flush).Err())
		}
		end()
		must(t, h.receive(flush).Err())
		h.commit()
		h.powerCycle()
		h.wantAllWrites()
	})
}
