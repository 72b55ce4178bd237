package history

import "testing"

// A store may be drained and removed between two samples. A store that has not yet reported to a
// new leader does not count as removed.
func TestRebuildEndsWhenItsStoreIsRemoved(t *testing.T) {
	for _, lost := range []bool{false, true} {
		l := NewLog()
		l.Stores(1000, []Store{{ID: "s", Lost: lost, Leaves: true, Live: 4000}, {ID: "other"}})
		l.Stores(1010, []Store{{ID: "s", Unknown: true}, {ID: "other"}})
		if r := l.Rebuilds()[0]; r.State != "running" || r.LeftBytes != 4000 {
			t.Errorf("while nothing is known of the store: %+v", r)
		}
		l.Stores(1020, []Store{{ID: "other"}})
		if r := l.Rebuilds()[0]; r.State != "done" || r.TookMs != 20_000 || r.Bytes != 4000 {
			t.Errorf("after its removal: %+v", r)
		}
	}
}
