package gateway

import (
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

// A group snapshot releases all its volumes, also those that it could not freeze.
func TestReleaseOfAVolumeThatIsNotHeldReturns(t *testing.T) {
	r, _ := mergingRig(t)
	r.snapshot("b")
	if c, err := r.g.ReleaseFreeze(r.patience(), "v"); err != nil || c.Held || c.For != 0 {
		t.Fatalf("the release returned %+v, %v", c, err)
	}
}

func TestFreezeRefusesAConcurrentSnapshot(t *testing.T) {
	r, _ := mergingRig(t)
	r.must(r.g.PrepareFreeze(r.patience(), "v", nil))
	_, err := r.g.Freeze(r.patience(), "v", maxHold)
	r.must(err)
	r.must(r.g.PrepareFreeze(r.patience(), "v", nil))
	if _, err := r.g.Freeze(r.patience(), "v", 0); status.Of(err) != status.Conflict {
		t.Fatalf("the second freeze returned %v, want a conflict", err)
	}
	if c, err := r.g.ReleaseFreeze(r.patience(), "v"); err != nil || !c.Held {
		t.Fatalf("the release of the first freeze returned %+v, %v", c, err)
	}
}
