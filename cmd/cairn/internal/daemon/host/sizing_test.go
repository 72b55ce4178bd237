package host

import (
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/proto/ids"
)

func TestSizingSettings(t *testing.T) {
	s := newSite(t)
	cfg := s.config("host-1", 1, s.path("a"), s.path("b"))
	for _, bad := range []config.Sizing{{FillPercent: 86}, {FillPercent: 74}, {FillPercent: -1}, {MemoryLimit: "512M"}, {MemoryLimit: "much"}, {MemoryLimit: "0"}} {
		cfg.Sizing = bad
		if err := cfg.Check(); err == nil || !strings.Contains(err.Error(), "must be") {
			t.Errorf("%+v: %v", bad, err)
		}
	}
	cfg.Sizing = config.Sizing{FillPercent: 85, MemoryLimit: "1G"}
	cfg.Stores[0].Size, cfg.Stores[1].Size = "3T", "9T"
	s.must(cfg.Check())
	h := s.host(cfg)
	s.labelled(s.path("a"))
	s.labelled(s.path("b"))
	h.shareMemory()
	var room uint64
	for _, st := range h.inUse.all() {
		u := h.usageOf(st)
		if u.CapacityBytes*95/u.RawBytes < 70 || u.UsableBytes != st.Usage().RoomBytes || !st.Usage().RoomByMemory || st.IndexCache() > 64<<20 {
			t.Errorf("%v, with an index cache of %d", u, st.IndexCache())
		}
		room += st.Usage().RoomBytes
	}
	if room>>30 != 512*1024/80 { // as much as in release 42b81ef5, or an upgrade could make a host full
		t.Errorf("the stores have room for %s", ids.FormatSize(room))
	}
}

func TestConfiguredFillAppliesToAnExistingStore(t *testing.T) {
	s := newSite(t)
	cfg := s.config("host-1", 1, s.path("disk"))
	cfg.Stores[0].Size = "128G"
	s.must(errors.Join(cfg.Check(), os.MkdirAll(cfg.Dir, 0o755)))
	h := &Host{cfg: cfg, timing: usualTiming, start: newDiskStart(), log: slog.New(slog.DiscardHandler)}
	s.must(h.loadDisks())
	d := h.disks.all()[0]
	s.must(h.create(d, d.cfg.Path))
	s.must(h.open(t.Context(), d))
	usual := d.store.Usage().CapacityBytes
	s.must(d.store.Close())
	d.store, h.cfg.FillPercent = nil, 85
	s.must(h.open(t.Context(), d))
	defer func() { s.must(d.store.Close()) }()
	if d.store.Usage().CapacityBytes <= usual {
		t.Error("the capacity did not rise")
	}
}

func TestIndexCachesGiveWayToTheRestOfTheHeap(t *testing.T) {
	for others, want := range map[uint64]uint64{0: 128, 640: 128, 700: 68, 768: 32, 2000: 32} {
		if got := cacheRoom(1<<30, others<<20) >> 20; got != want {
			t.Errorf("beside %d MiB, the caches get %d MiB of 1 GiB, want %d", others, got, want)
		}
	}
}

func TestEvictedPagesDoNotShrinkTheCachesFurther(t *testing.T) {
	var u heapUse
	if got := [3]uint64{u.besides(800, 100), u.besides(800, 60), u.besides(750, 60)}; got != [3]uint64{700, 700, 690} {
		t.Errorf("the rest of the heap is taken for %d", got)
	}
}
