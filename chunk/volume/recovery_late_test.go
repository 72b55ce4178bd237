package volume

import (
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func TestRevertNeedsReplicaAsItLeft(t *testing.T) {
	store := ids.StoreID{1}
	rc := &recovery{members: []*pb.Member{{Store: store[:], Incarnation: 1}}}
	for name, x := range map[string]struct {
		incarnation ids.Incarnation
		written     ids.Epoch
		want        bool
	}{
		"as it left":    {1, 4, true},
		"damaged since": {2, 4, false},
		"written since": {1, 5, false},
	} {
		r := &replica{store: store, incarnation: x.incarnation, highest: ids.MakeVersion(x.written, 1), late: late{epoch: 5}}
		if rc.unchanged(r) != x.want {
			t.Errorf("%s: unchanged: %v", name, !x.want)
		}
	}
}

func TestRecoveryMeasuresReplicasAgainstTheNewestEpoch(t *testing.T) {
	w := filled(t, 1, 4)
	w.serving()
	w.detached()
	w.stores[2].durableVersion = ids.MakeVersion(1, 4)
	for i := range w.stores {
		w.damage(i)
	}
	if _, err := w.recover(Recovery{}); err != nil || !w.e.recovery.behind(w.e.replicas[2]) {
		w.fail("the replica of the older epoch is not behind: %v", err)
	}
}

func TestRecoveryEndsWhenTheMembershipChanges(t *testing.T) {
	w := filled(t, 1, 4)
	w.detached()
	for i := range w.stores {
		w.damage(i)
	}
	w.keep = func(int, *wire.Request) bool {
		w.keep = nil
		w.vol.Revision++
		w.step(&Refresh{Volume: w.known()})
		return false
	}
	if _, err := w.recover(Recovery{}); status.Of(err) != status.Conflict {
		w.fail("the recovery has ended with %v", err)
	}
}
