package leader_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// reportPace sends the heartbeat of one host.
func (r *healthRig) reportPace(host rune, p *pb.PaceReport) *pb.RenewReply {
	r.t.Helper()
	rep, err := r.term.Renew(&pb.RenewRequest{Host: string(host), Session: "gateway", Pace: p,
		Usage: []*pb.StoreUsage{{Store: storeOf(host), Condition: pb.StoreUsage_OK}}, Leases: []*pb.Lease{{VolumeId: r.v().Id, Epoch: r.v().Epoch}}}, r.now)
	if err != nil {
		r.t.Fatal(err)
	}
	return rep
}

func (r *healthRig) stepPaces(after time.Duration) {
	r.t.Helper()
	r.now += after
	if err := errors.Join(r.term.SaveComparisons(r.now), r.term.Rebuilds(r.now)); err != nil {
		r.t.Fatal(err)
	}
}

func pacedRig(t *testing.T, chunks int) *healthRig {
	r := newHealthRig(t)
	r.create(&pb.CreateVolume{Replicas: 3}, slices.Repeat([]string{"abc"}, chunks)...)
	r.reportPace('a', &pb.PaceReport{})
	r.stepPaces(0)
	return r
}

func TestGatewaysLearnWhoElseCopies(t *testing.T) {
	r := pacedRig(t, 1)
	two := &pb.PaceReport{Copies: []*pb.StoreCopies{{Store: storeOf('f'), Volumes: 2}}}
	r.reportPace('b', two)
	r.reportPace('c', two)
	if got := r.reportPace('a', two).Paces; len(got.Others) != 1 || got.Others[0].Volumes != 4 {
		t.Errorf("beside two other hosts: %v", got)
	}
	r.now += time.Minute
	if got := r.reportPace('a', two).Paces; len(got.Others) != 0 {
		t.Errorf("silent hosts keep their shares: %v", got)
	}
}

func TestComparisonIsSavedFromItsWriterAndNeverGoesBack(t *testing.T) {
	r := pacedRig(t, 1)
	for _, c := range []struct {
		host           rune
		reported, want uint32
		after          time.Duration
	}{{'a', 5, 0, time.Minute}, {'a', 4, 5, time.Hour}, {'a', 3, 5, time.Hour}, {'b', 9, 5, time.Hour}} {
		r.reportPace(c.host, &pb.PaceReport{Comparisons: []*pb.Comparison{{VolumeId: r.v().Id, Next: c.reported}}})
		if r.stepPaces(c.after); r.v().Comparison.GetNext() != c.want {
			t.Errorf("%+v: the position is %v", c, r.v().Comparison)
		}
	}
}

func TestDetachedVolumeIsComparedTwiceAPeriod(t *testing.T) {
	r := pacedRig(t, 1)
	r.detach()
	expect := func(after time.Duration, up string, want int) {
		t.Helper()
		r.now, r.up = r.now+after, up
		r.pass()
		if got := r.reportPace('a', &pb.PaceReport{}).Maintain; len(got) != want {
			t.Fatalf("with %s up, host a is asked for %v", up, got)
		}
	}
	expect(80*time.Hour, "abc", 0)
	expect(10*time.Hour, "ab", 0)
	expect(time.Hour, "abc", 1)
	r.do(&pb.Command{Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}}) // it has expired
	r.seq = 0
	r.do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "a", Session: "gateway", Maintenance: true}}})
	r.stepPaces(0)
	r.reportPace('a', &pb.PaceReport{Comparisons: []*pb.Comparison{{VolumeId: r.v().Id, Passes: 1}}})
	r.stepPaces(time.Second)
	r.detach()
	expect(time.Hour, "abc", 0)
	expect(time.Hour, "abc", 0)
	expect(90*time.Hour, "abc", 1)
}

func TestComparisonThatDoesNotAdvanceIsRetriedLater(t *testing.T) {
	r := pacedRig(t, 1)
	r.detach()
	r.reportPace('a', &pb.PaceReport{})
	for i, c := range []struct{ hours, want int }{{90, 1}, {1, 0}, {1, 0}, {1, 0}, {15, 1}} {
		r.stepPaces(time.Duration(c.hours) * time.Hour)
		r.pass()
		if got := r.reportPace('a', &pb.PaceReport{}).Maintain; len(got) != c.want {
			t.Fatalf("step %d: host a is asked for %v", i, got)
		}
	}
}

func TestComparisonRecordsWhenItsFirstPassBegan(t *testing.T) {
	r := pacedRig(t, 1)
	r.reportPace('a', &pb.PaceReport{})
	r.stepPaces(11 * time.Minute)
	first := r.v().Comparison
	r.reportPace('a', &pb.PaceReport{Comparisons: []*pb.Comparison{{VolumeId: r.v().Id, Next: 1}}})
	r.stepPaces(11 * time.Minute)
	if c := r.v().Comparison; first.GetFinishedUnixNs() == 0 || c.FinishedUnixNs != first.FinishedUnixNs || c.Passes != 0 || c.Next != 1 {
		t.Errorf("the records are %v and %v", first, c)
	}
}

// moveOffC takes one step in moving a chunk from host c to host d.
func (r *healthRig) moveOffC(index uint32, step pb.ChunkMove_Step, wish bool) {
	v, mv := r.v(), &pb.ChunkMove{Index: index, From: storeOf('c'), To: storeOf('d'), ToIncarnation: 1, Step: step, Wish: wish}
	r.do(&pb.Command{Op: &pb.Command_MoveChunks{MoveChunks: &pb.MoveChunks{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Moves: []*pb.ChunkMove{mv}}}})
}

func (r *healthRig) drainC(on bool) {
	r.do(&pb.Command{Op: &pb.Command_SetHost{SetHost: &pb.SetHost{Host: "c", Drained: on}}})
}

func (r *healthRig) expectMoveEvents(want ...string) {
	r.t.Helper()
	var got []string
	for _, e := range state.Events(r.kv, 0, 0) {
		if text, ok := strings.CutPrefix(e.What, "volume v: "); ok {
			got = append(got, text)
		}
	}
	if !slices.Equal(got, want) || r.term.Rebuild() != nil {
		r.t.Errorf("the events are %q, want %q; still running: %v", got, want, r.term.Rebuild())
	}
}

func TestRebuildHasAnEstimateAndTwoEvents(t *testing.T) {
	r := pacedRig(t, 8)
	r.drainC(true)
	for i := range uint32(8) {
		if r.moveOffC(i, pb.ChunkMove_PLAN, false); i == 4 {
			r.elect("second")
		}
		r.stepPaces(time.Second)
		w, left := r.term.Rebuild(), int64(8-i)
		if w.GetLeftBytes() != uint64(left<<26) || (w.LeftMs == 0) != (i%4 == 0) || i > 4 && w.LeftMs != 1000*left {
			t.Errorf("with %d chunks left: %v", left, w)
		}
		r.moveOffC(i, pb.ChunkMove_DONE, false)
	}
	r.stepPaces(time.Second)
	r.expectMoveEvents("rebuild started: 8 chunk replicas, 512 MiB allocated", "rebuild ended after 8s: 8 chunk replicas built")
}

func TestStuckRebuildHasNoEstimateAndEndsWithItsCause(t *testing.T) {
	r := pacedRig(t, 2)
	r.drainC(true)
	r.moveOffC(0, pb.ChunkMove_PLAN, false)
	r.moveOffC(0, pb.ChunkMove_DONE, false)
	for range 4 {
		r.stepPaces(time.Minute)
	}
	if w := r.term.Rebuild(); w.GetLeftBytes() != 64<<20 || w.LeftMs != 0 {
		t.Errorf("without progress: %v", w)
	}
	r.drainC(false)
	r.stepPaces(time.Minute)
	r.expectMoveEvents("rebuild started: 2 chunk replicas, 128 MiB allocated", "rebuild ended after 5m0s: 1 chunk replica built")
}

func TestEstimateLeavesOutWhatCannotBeRebuilt(t *testing.T) {
	r := pacedRig(t, 1)
	r.drainC(true)
	r.moveOffC(0, pb.ChunkMove_PLAN, false)
	r.moveOffC(0, pb.ChunkMove_DONE, false)
	r.do(&pb.Command{Op: &pb.Command_SetHost{SetHost: &pb.SetHost{Host: "b", Drained: true}}})
	for _, r.up = range []string{"abcdef", "abcd"} {
		r.now += 20 * time.Second
		r.pass()
		if r.stepPaces(0); (r.term.Rebuild() != nil) != strings.Contains(r.up, "e") {
			t.Errorf("with %s up: %v", r.up, r.term.Rebuild())
		}
	}
}

func TestSchedulerMovesHaveOneEvent(t *testing.T) {
	r := pacedRig(t, 3)
	for _, step := range []pb.ChunkMove_Step{pb.ChunkMove_PLAN, pb.ChunkMove_DONE} {
		for i := range uint32(3) {
			r.moveOffC(i, step, true)
		}
	}
	r.expectMoveEvents("3 replicas moved, 0 removed")
}
