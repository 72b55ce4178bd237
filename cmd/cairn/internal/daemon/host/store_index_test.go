package host

import (
	"bytes"
	"encoding/binary"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// damageIndex overwrites the segments of a store that hold its index, except for their headers.
func (s *site) damageIndex(path string) {
	s.t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	s.must(err)
	const block, length = 4096, 512 << 10
	found, magic := false, make([]byte, 8)
	for off := int64(0); off < 256<<20; off += block {
		_, err := f.ReadAt(magic, off)
		if s.must(err); string(magic) == "CAIRNIDX" {
			_, err = f.WriteAt(bytes.Repeat([]byte{0xa5}, length), off+block)
			s.must(err)
			found = true
		}
	}
	if s.must(errors.Join(f.Sync(), f.Close())); !found {
		s.t.Fatal("the store has no index on its disk")
	}
}

func TestDamagedIndexIsRebuiltWithoutARestart(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	cfg := s.config("host-1", 1, s.path("a"))
	cfg.Stores[0].IndexBytes = 8 << 10
	h := s.host(cfg)
	s.write("host-1")
	dev := serve(t, s.admin, "v", "host-1")
	for off := int64(1 << 20); off <= 16<<20; off += 1 << 20 { // enough for merges and a checkpoint
		_, err := dev.WriteAt(bytes.Repeat([]byte{7}, 1<<20), off)
		s.must(err)
	}
	s.must(errors.Join(dev.Flush(), dev.Close()))
	first := h.inUse.all()[0]
	first.Prepare(t.Context())
	s.damageIndex(s.path("a"))
	s.read("host-1")
	dev = serve(t, s.admin, "v", "host-1")
	for off, got := int64(1<<20), make([]byte, 1<<20); off <= 16<<20; off += 1 << 20 { // any one page may be cached
		_, err := dev.ReadAt(got, off)
		if s.must(err); bytes.Count(got, []byte{7}) != len(got) {
			t.Fatalf("wrong data at %d", off)
		}
	}
	s.must(dev.Close())
	if all := h.inUse.all(); len(all) != 1 || all[0] == first || all[0].Incarnation() != first.Incarnation() {
		t.Error("the store was not opened again, or has lost data")
	} else if all[0].checksumErrors() <= first.checksumErrors() {
		t.Error("the rebuild leaves no trace in the metrics")
	}
	s.absent(filepath.Join(cfg.Dir, "pages-1"))
}

// setFormat gives both superblocks of a store another format.
func (s *site) setFormat(path string, format uint32) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	s.must(err)
	b := make([]byte, ids.BlockSize)
	_, err = f.ReadAt(b, 0)
	s.must(err)
	binary.LittleEndian.PutUint32(b[8:], format)
	binary.LittleEndian.PutUint32(b[len(b)-4:], wire.Checksum(b[:len(b)-4]))
	_, err = f.WriteAt(bytes.Repeat(b, 2), 0)
	s.must(errors.Join(err, f.Close()))
}

func TestOldStoreWaitsForStateVersion8(t *testing.T) {
	s := newSite(t)
	cfg := s.config("host-1", 1, s.path("a"))
	s.must(errors.Join(cfg.Check(), os.MkdirAll(cfg.Dir, 0o755)))
	h := &Host{cfg: cfg, timing: usualTiming, start: newDiskStart(), log: slog.New(slog.DiscardHandler)}
	s.must(h.loadDisks())
	d := h.disks.all()[0]
	s.must(h.create(d, d.cfg.Path))
	s.setFormat(d.cfg.Path, 4)
	for _, version := range []uint32{0, 7} {
		h.stateVersion.Store(version)
		if err := h.open(t.Context(), d); err != errOldFormat || !s.probe(d.cfg.Path).Label.OldFormat {
			t.Fatalf("under state version %d: %v", version, err)
		}
	}
	h.stateVersion.Store(8)
	s.must(h.open(t.Context(), d))
	if s.must(d.store.Close()); s.probe(d.cfg.Path).Label.OldFormat {
		t.Error("the store was not migrated")
	}
}

func TestRebuildIsReportedInSteps(t *testing.T) {
	h, o := &Host{timing: usualTiming}, &opening{diskCall: &diskCall[*hostStore]{began: time.Now()}}
	h.timing.startStall = time.Hour
	o.rebuilding(38, 100)
	(&site{t: t}).says(h.whyLate(o).Error(), "rebuilding its index", "30 %")
}

func TestStalledSideFilesAreReported(t *testing.T) {
	var f sideFiles
	f.began.Store(new(time.Now().Add(-time.Hour)))
	if f.problem(2*time.Hour) != "" || f.problem(time.Minute) == "" {
		t.Errorf("after an hour: %q with a limit of two, and %q with one of a minute", f.problem(2*time.Hour), f.problem(time.Minute))
	}
}

func TestOnlyTheDiskIsBlamedForItsOwnErrors(t *testing.T) {
	s := newSite(t)
	h, d := &Host{cfg: s.config("host-1", 1, s.path("a"))}, &hostDisk{}
	d.cfg.Path = filepath.Join(h.cfg.Dir, "disk")
	for err, works := range map[error]bool{
		errIndexDamaged: true,
		errStillOpening: true,
		errNoResponse:   false,
		&os.PathError{Path: filepath.Join(h.cfg.Dir, "seen-1"), Err: os.ErrPermission}: true,
		&os.PathError{Path: d.cfg.Path, Err: os.ErrPermission}:                         true,
		&os.PathError{Path: d.cfg.Path, Err: os.ErrInvalid}:                            false,
	} {
		if p := h.problemOf(d, err, 1); p.DiskWorks != works || strings.Contains(p.Remedy, "replace") == works {
			t.Errorf("%v: %v", err, p)
		}
	}
}

func TestNoHoleAllocates(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	h := s.host(s.config("host-1", 1, s.path("a")))
	s.write("host-1")
	dev, before := serve(t, s.admin, "v", "host-1"), h.inUse.all()[0].Usage().LiveBytes
	s.must(errors.Join(dev.WriteZeroes(4<<20, 3<<20, nbd.CmdNoHole), dev.Close()))
	if got := h.inUse.all()[0].Usage().LiveBytes - before; got != 3<<20 {
		t.Errorf("3 MiB take %d bytes", got)
	}
}
