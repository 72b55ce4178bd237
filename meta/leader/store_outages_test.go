package leader_test

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// leavingAfter lets some time pass, and requires that exactly the replicas on these hosts are to move.
func (r *healthRig) leavingAfter(d time.Duration, want string) {
	r.t.Helper()
	for end := r.now + d; r.now < end; {
		r.pass()
		state.Apply(r.kv, &pb.Command{ClockNs: int64(r.now), Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{}}})
		if err := r.term.Outages(r.now); err != nil {
			r.t.Fatal(err)
		}
	}
	got := ""
	for _, m := range state.Leaving(r.kv, r.v()).Members {
		if m.Leaving {
			got += m.Host
		}
	}
	if got != want {
		r.t.Fatalf("with %s up, the replicas on %q are leaving, want %q", r.up, got, want)
	}
}

func outageRig(t *testing.T, up string, chunks ...string) *healthRig {
	r := newHealthRig(t)
	r.create(&pb.CreateVolume{Replicas: 3}, chunks...)
	r.leavingAfter(time.Second, "") // sets the cluster's clock
	r.up = up
	return r
}

func TestOutageIsTimedAcrossElections(t *testing.T) {
	r := outageRig(t, "abd", "abc")
	r.leavingAfter(9*time.Minute, "")
	r.elect("second")
	r.leavingAfter(90*time.Second, "c")
	r.elect("third")
	if err := r.term.Outages(r.now); err != nil {
		t.Fatal(err)
	}
	r.leavingAfter(0, "c")
	r.up = "abcd"
	r.leavingAfter(time.Second, "")
	r.up = "abd"
	r.leavingAfter(time.Minute, "")
}

func TestOutageOfFailedStoreUsesLongestSetting(t *testing.T) {
	r := outageRig(t, "abc", "abc")
	r.edit = func(req *pb.RenewRequest) {
		if req.ReplaceAfterMs = 1000; req.Host == "b" {
			req.ReplaceAfterMs, req.Usage[0].Condition = 60_000, pb.StoreUsage_FAILED
		}
	}
	r.leavingAfter(50*time.Second, "")
	r.leavingAfter(30*time.Second, "b")
}

func TestLastReplicaIsCopiedEarly(t *testing.T) {
	r := outageRig(t, "ade", "abc", "def")
	r.leavingAfter(20*time.Second, "")
	r.leavingAfter(20*time.Second, "bc")
}

func TestMaintenanceDelaysRebuildExceptOfLastReplica(t *testing.T) {
	r := outageRig(t, "abde", "abc")
	r.announce("c")
	r.leavingAfter(11*time.Minute, "")
	r.up = "ade"
	r.leavingAfter(time.Minute, "bc")
}

func TestDetachedVolumeIsAttachedOnlyForARebuild(t *testing.T) {
	for _, c := range []struct {
		up, announced, leaving string
		want                   int
	}{{"ab", "", "c", 0}, {"abd", "", "c", 1}, {"ad", "bc", "bc", 0}} {
		up, want := c.up, c.want
		r := outageRig(t, up, "abc")
		for _, h := range c.announced {
			r.announce(string(h))
		}
		r.detach()
		r.edit = func(req *pb.RenewRequest) { req.RepairsActive = 2 } // too busy for it
		r.leavingAfter(11*time.Minute, c.leaving)
		if rep, err := r.term.Renew(&pb.RenewRequest{Host: "a"}, r.now); err != nil || len(rep.Maintain) != want {
			t.Errorf("with %s up, host a is to repair %v: %v", up, rep.GetMaintain(), err)
		}
	}
}

func TestLastReplicaIsCopiedFromAHostInMaintenance(t *testing.T) {
	r := outageRig(t, "ad", "abc")
	r.detach()
	r.announce("a")
	r.edit = func(req *pb.RenewRequest) { req.RepairsActive = 4 }
	r.leavingAfter(time.Minute, "bc")
	req := &pb.RenewRequest{Host: "d", Usage: []*pb.StoreUsage{{Store: storeOf('d'), Condition: pb.StoreUsage_OK}}}
	if rep, err := r.term.Renew(req, r.now); err != nil || len(rep.Maintain) != 1 {
		t.Errorf("host d is to repair %v: %v", rep.GetMaintain(), err)
	}
}
