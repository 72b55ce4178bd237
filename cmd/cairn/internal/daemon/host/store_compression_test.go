package host

import (
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestStoreLearnsWhatItMayCompress(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	cfg := s.config("host-1", 1, s.path("disk"))
	h := s.host(cfg)
	s.write("host-1")
	v, err := s.admin.Volume(t.Context(), "v")
	s.must(err)
	await := func(what string, want bool) {
		t.Helper()
		eventually(t, what, func() bool {
			stores := h.inUse.all()
			if len(stores) == 0 || stores[0].compression.published.Load() == nil {
				return false
			}
			may, known := (*stores[0].compression.published.Load())[ids.VolumeID(v.Id)]
			return known && may == want
		})
	}
	await("a new volume may be compressed", true)
	_, err = s.admin.Do(t.Context(), &pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: "v", Uncompressed: new(true)}}})
	s.must(err)
	await("it has opted out", false)
	s.must(h.Close())
	h = s.host(cfg)
	await("the store is told again after a restart", false)
}

func TestUnwrittenCountsEachThickVolumeAlone(t *testing.T) {
	share := &pb.ThickShare{UnplacedBytes: 100, PlacedBytes: map[uint64]uint64{1: 64, 2: 64, 3: 64}}
	stored := map[ids.VolumeID]uint64{1: 60, 2: 500, 4: 500} // 2 has snapshots, and 4 is thin
	if got := unwritten(share, stored); got != 100+4+64 {
		t.Errorf("%d bytes are held back", got)
	}
}
