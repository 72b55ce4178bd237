package leader_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func tooBusy(req *pb.RenewRequest) { req.RepairsActive = 4 }

// renew sends a heartbeat of an idle host, with a lease on v in each epoch.
func (r *healthRig) renew(host rune, epochs ...uint32) *pb.RenewReply {
	r.t.Helper()
	req := &pb.RenewRequest{Host: string(host), Session: "gateway", Usage: []*pb.StoreUsage{{Store: storeOf(host), Condition: pb.StoreUsage_OK}}}
	for _, e := range epochs {
		req.Leases = append(req.Leases, &pb.Lease{VolumeId: r.v().Id, Epoch: e})
	}
	rep, err := r.term.Renew(req, r.now)
	if err != nil {
		r.t.Fatal(err)
	}
	return rep
}

// repairOnB returns the prepared attach of a maintenance session that claims the right to stand in.
func (r *healthRig) repairOnB(volume string) *pb.Command {
	cmd := &pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: volume, Host: "b", Session: "gateway", Maintenance: true, StandIn: true}}}
	if _, err := r.term.Prepare(cmd, r.now); err != nil {
		r.t.Fatal(err)
	}
	return cmd
}

func (r *healthRig) wouldRefuse(want status.Kind, cmd *pb.Command) {
	r.t.Helper()
	kv := state.NewOverlay(r.kv)
	state.Apply(kv, &pb.Command{Session: "trial", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	cmd.Session, cmd.Seq = "trial", 1
	if res := state.Apply(kv, cmd); status.Kind(res.Status) != want {
		r.t.Errorf("%v: %v, want %v", cmd, res, want)
	}
}

func (r *healthRig) expectRepair(verdict pb.VolumeHealth_Repair, asked ...string) {
	r.t.Helper()
	if h, got := r.assessor().Health(r.kv, r.v()), r.renew('b').Maintain; h.Repair != verdict || !slices.Equal(got, asked) {
		r.t.Fatalf("health says %v and host b is to repair %v, want %v and %v", h.Repair, got, verdict, asked)
	}
}

func TestStandInRepairsVolumeOfSilentHolder(t *testing.T) {
	r := outageRig(t, "bcd", "abc")
	r.edit = tooBusy
	r.leavingAfter(9*time.Minute, "")
	r.expectRepair(pb.VolumeHealth_SCHEDULED)
	r.wouldRefuse(status.Held, r.repairOnB("v"))
	r.leavingAfter(2*time.Minute, "a")
	r.expectRepair(pb.VolumeHealth_REBUILD, "v")

	old, late := r.v().Epoch, r.repairOnB("v")
	r.do(r.repairOnB("v"))
	v := r.v()
	if rep := r.renew('b', v.Epoch); len(rep.Volumes) != 1 || !rep.Volumes[0].Maintenance || v.HolderHost != "a" || !v.Moved {
		t.Fatalf("the stand-in gets %v for %v", rep, v)
	}
	r.wouldRefuse(status.Held, &pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "v"}}})
	if rep := r.renew('a', old, v.Epoch); len(rep.Refused) != 2 || len(rep.Unclaimed) != 1 {
		t.Errorf("the holder returns, and gets %v", rep)
	}
	r.do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "a", Session: "gateway"}}})
	if rep := r.renew('b', v.Epoch, r.v().Epoch); len(rep.Refused) != 2 {
		t.Errorf("the former stand-in gets %v", rep)
	}
	r.wouldRefuse(status.Held, late)
}

func TestStandInCopiesLastReplicaEarly(t *testing.T) {
	r := outageRig(t, "bde", "abc")
	r.edit = tooBusy
	r.leavingAfter(time.Minute, "ac")
	r.expectRepair(pb.VolumeHealth_REBUILD, "v")
}

func TestHolderIsNotFencedInVain(t *testing.T) {
	r := outageRig(t, "bc", "abc")
	r.edit = tooBusy
	r.leavingAfter(11*time.Minute, "a")
	r.expectRepair(pb.VolumeHealth_NO_DOMAIN)
	r.up = "bcd"
	r.announce("a")
	r.leavingAfter(time.Minute, "")
	r.expectRepair(pb.VolumeHealth_AFTER_MAINTENANCE)
}

func TestRepairContinuesAtOnceOnlyAfterProgress(t *testing.T) {
	r := outageRig(t, "abd", "abc")
	r.detach()
	r.edit = tooBusy
	r.leavingAfter(11*time.Minute, "c")
	r.expectRepair(pb.VolumeHealth_REBUILD, "v")
	r.expectRepair(pb.VolumeHealth_REBUILD)
	r.do(r.repairOnB("v"))
	r.exclude('c')
	r.detach()
	r.expectRepair(pb.VolumeHealth_REBUILD, "v")
}

func TestDeletedVolumeIsRebuilt(t *testing.T) {
	r := outageRig(t, "abd", "abc")
	r.detach()
	r.edit = tooBusy
	r.leavingAfter(11*time.Minute, "c")
	id := fmt.Sprint("id:", r.v().Id)
	r.do(&pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "v", KeepSeconds: 86400}}})
	if got := r.renew('b').Maintain; !slices.Equal(got, []string{id}) {
		t.Fatalf("host b is to repair %v", got)
	}
	r.do(r.repairOnB(id))
	r.wouldRefuse(status.NotFound, &pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: id, Host: "a", Session: "gateway"}}})
}

func TestMaintenanceThatMissedAnotherIsRefused(t *testing.T) {
	r := newHealthRig(t)
	begin := func(spared ...string) *pb.Command {
		return &pb.Command{Op: &pb.Command_MaintainHost{MaintainHost: &pb.MaintainHost{Host: spared[0], Seconds: 60, Spared: spared}}}
	}
	r.do(begin("a"))
	r.wouldRefuse(status.Held, begin("b"))
	r.do(begin("b", "a"))
}
