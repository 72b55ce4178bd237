package bench

import (
	"io"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// The scheduler places a VM with its data, so its reads are local. On a host without a replica none
// are.
func TestLongPlacementMakesReadsLocal(t *testing.T) {
	testenv.Long(t)
	testenv.Programs(t, "qemu-system-x86_64")
	bin := testenv.Binary(t)
	r := &PlaceResult{}
	if err := r.EndToEnd(t.Context(), PlaceConfig{Bin: bin, Talk: io.Discard, Reads: 500}); err != nil {
		t.Fatal(err)
	}
	t.Logf("local %+v, remote %+v, far %+v", r.Local, r.Remote, r.Far)
	if r.Local.LocalShare < 0.95 {
		t.Errorf("%.3f of the reads are local on %s, where the VM was placed", r.Local.LocalShare, r.Local.Host)
	}
	if r.Remote.LocalShare > 0 || r.Far.LocalShare > 0 || r.Remote.Host == r.Local.Host {
		t.Errorf("reads on a host without the data are local: %+v, %+v", r.Remote, r.Far)
	}
}
