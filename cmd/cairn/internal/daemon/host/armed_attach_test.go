package host

import (
	"sync"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A volume stays armed for a moment after it has arrived.
func TestDetachOfAVolumeThatIsStillArmed(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	h := s.fromFile(s.path("a"))
	s.write("host-1")
	for _, force := range []bool{false, true} {
		_, err := h.attach(t.Context(), "v", false)
		s.must(err)
		h.serveArmed("v", armedVolume{Holder: "host-2", SizeBytes: 64 << 20})
		s.must(client.TellHost(t.Context(), s.admin, "host-1", pb.HostControlClient.DetachVolume, &pb.DetachVolumeRequest{Volume: "v", Force: force}))
		v, err := s.admin.Volume(t.Context(), "v")
		if s.must(err); v.HolderHost != "" || len(h.gw.Armed()) > 0 {
			t.Errorf("force %v: the volume is held by %q, and %v are armed", force, v.HolderHost, h.gw.Armed())
		}
	}
}

// At the end of a migration, the source's detach and the target's first write both start the handover.
func TestDetachMeetsFirstWriteOnTarget(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	source, target := s.fromFile(s.path("a")), s.host(s.config("host-2", 2, s.path("b")))
	s.write("host-1")
	_, err := source.attach(t.Context(), "v", false)
	s.must(err)
	for round := range 48 {
		if rep := target.arm(t.Context(), "v"); !rep.Armed {
			t.Fatal(rep)
		}
		if source.forgetHandovers("v"); round%4 < 2 { // as with authentication; otherwise it is a plain detach
			source.authorizedHandovers.Store("v\x00"+target.cfg.Name, true)
		}
		var wg sync.WaitGroup
		wg.Go(func() {
			time.Sleep(time.Duration(round) * 100 * time.Microsecond)
			err := client.TellHost(t.Context(), s.admin, source.cfg.Name, pb.HostControlClient.DetachVolume, &pb.DetachVolumeRequest{Volume: "v"})
			if err != nil && status.Of(err) != status.NotFound {
				t.Errorf("round %d: the detach: %v", round, err)
			}
		})
		time.Sleep(2 * time.Millisecond)
		if _, err := target.gw.FetchArmed(t.Context(), "v"); err != nil {
			t.Errorf("round %d: the first write: %v", round, err)
		}
		wg.Wait()
		v, err := s.admin.Volume(t.Context(), "v")
		if s.must(err); v.HolderHost != target.cfg.Name {
			t.Fatalf("round %d: the volume is on %q", round, v.HolderHost)
		}
		source, target = target, source
	}
}
