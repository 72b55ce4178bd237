package sim

import "testing"

func TestDeprecatedPromise(t *testing.T) {
	w := &world{}
	if w.violate("P2", "lost"); w.failed.Promise != "P2" {
		t.Fatalf("got %+v", w.failed)
	}
}
