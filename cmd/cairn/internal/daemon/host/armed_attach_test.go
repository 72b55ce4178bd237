package host

import (
	"testing"

	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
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
