package server

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/proto/pb"
)

// In a real cluster each pool threshold is logged once, even across an election, and a hosts query
// returns its time.
func TestPoolThresholdsAreLoggedOnce(t *testing.T) {
	t.Parallel()
	tr := newTrio(t, nil)
	ctx, c := tr.ctx(), tr.client()
	hostUp(t, ctx, c, 1)
	told := func() (out []string) {
		rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Events{Events: &pb.Events{}}})
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range rep.Events {
			if strings.HasPrefix(e.What, "the pool") {
				out = append(out, e.Who+": "+e.What)
			}
		}
		return out
	}
	beat := func(percent uint64) {
		_, err := c.Renew(ctx, &pb.RenewRequest{Host: "host-1", Session: "gw-1",
			Usage: []*pb.StoreUsage{{Store: storeID(1), CapacityBytes: 1 << 40, LiveBytes: percent*(1<<40)/100 + 1<<20, Condition: pb.StoreUsage_OK}}})
		if err != nil {
			t.Fatal(err)
		}
	}
	for i, percent := range []uint64{75, 85, 95} {
		until(t, func() string {
			beat(percent)
			if got := told(); len(got) <= i || !strings.HasPrefix(got[i], fmt.Sprintf("the metadata leader: the pool is past %d %%", percent)) {
				return fmt.Sprintf("at %d %% of the pool the event log has %q", percent, got)
			}
			return ""
		})
		if i == 1 { // the next leader has only the log
			tr.stop(tr.leader())
		}
	}
	until(t, func() string {
		rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}})
		if err != nil {
			t.Fatal(err)
		}
		if m := rep.PoolMark; m.GetPercent() != 95 || m.UnixNs == 0 {
			return fmt.Sprintf("the pool's mark is %v", m)
		}
		return ""
	})
	if got := told(); len(got) != 3 {
		t.Errorf("the event log has %q", got)
	}
}

// A leader reports a node's last contact only if it can know it: from its own RPCs, or from its
// last contact with the previous leader. Contact from an earlier term of its own means nothing.
func TestLastContactOfNode(t *testing.T) {
	at := func(s int64) time.Time { return time.Unix(s, 0) }
	r := &peerBackoff{heard: map[raft.ServerID]time.Time{"asked": at(20), "before": at(3), "long ago": at(3)}}
	r.follows("long ago", "me")
	r.follows("before", "me")
	r.follows("", "me")
	r.follows("me", "me")
	for id, want := range map[raft.ServerID]time.Time{"asked": at(20), "before": at(9), "long ago": {}, "never": {}} {
		if got := r.last(id, at(10), at(9)); !got.Equal(want) {
			t.Errorf("%s was heard of at %v, want %v", id, got, want)
		}
	}
}
