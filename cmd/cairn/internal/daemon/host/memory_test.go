package host

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// By default, part of a machine's memory is reserved for cairn and the system.
func TestMemoryForVMs(t *testing.T) {
	const gib = 1 << 30
	for total, want := range map[uint64]uint64{2 * gib: gib, 8 * gib: 6 * gib, 100 * gib: 90 * gib, 0: 0} {
		if got := defaultVMMemory(total); got != want {
			t.Errorf("of %d bytes VMs can have %d, want %d", total, got, want)
		}
	}
}

func TestDefaultIndexCache(t *testing.T) {
	for stores, want := range map[int]uint64{1: 2 << 30, 4: 512 << 20, 100: 64 << 20} {
		if got := defaultIndexCache(128<<30, stores); got != want {
			t.Errorf("each of %d stores gets %d bytes, want %d", stores, got, want)
		}
	}
}

func TestIndexCacheBoundsTheIndex(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	cfg := s.config("host-1", 1, s.path("disk"))
	for _, bad := range []string{"0", "4K", "much", "2T"} {
		cfg.Stores[0].IndexCache = bad
		if err := cfg.Check(); err == nil || !strings.Contains(err.Error(), "index_cache") {
			t.Errorf("index_cache = %q: %v", bad, err)
		}
	}
	cfg.Stores[0].Size, cfg.Stores[0].IndexCache = "2G", "1M"
	s.must(cfg.Check())
	h := s.host(cfg)
	const size = 384 << 20 // its unmerged changes would take almost 2 MiB
	_, err := s.admin.Do(t.Context(), &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: size, Replicas: 1}}})
	s.must(err)
	dev, data := serve(t, s.admin, "v", "host-1"), bytes.Repeat([]byte{1}, 1<<20)
	for off := int64(0); off < size && err == nil; off += int64(len(data)) {
		_, err = dev.WriteAt(data, off)
	}
	s.must(errors.Join(err, dev.Flush(), dev.Close()))
	if held := h.inUse.all()[0].Usage().IndexBytes; held < 512<<10 || held > 3<<19 {
		t.Errorf("the index takes %d bytes", held)
	}
}

func TestReadCacheSetting(t *testing.T) {
	s := newSite(t)
	cfg := s.config("host-1", 1, s.path("disk"))
	for _, bad := range []string{"4K", "much", "2T"} {
		if cfg.ReadCache = bad; cfg.Check() == nil {
			t.Errorf("read_cache = %q is accepted", bad)
		}
	}
	cfg.ReadCache = "1T"
	s.must(cfg.Check())
	s.says(strings.Join(cfg.Here(), "\n"), "read_cache is 1 TiB, more than half")
	for _, c := range []struct {
		setting, limit string
		want           uint64
	}{{"", "", 1 << 30}, {"0", "", 0}, {"4G", "", 4 << 30}, {"4G", "32G", 1 << 30}} {
		cfg.ReadCache, cfg.MemoryLimit = c.setting, c.limit
		s.must(cfg.Check())
		if got := (&Host{cfg: cfg}).readCacheBytes(64 << 30); got != c.want {
			t.Errorf("read_cache = %q and memory_limit = %q give %d bytes, want %d", c.setting, c.limit, got, c.want)
		}
	}
}
