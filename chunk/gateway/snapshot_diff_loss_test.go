package gateway

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestDiffRefusesBaseFromBeforeRecovery(t *testing.T) {
	r := newRig(t, "", 8)
	r.write(r.attach(), 1, 1)
	r.snapshot("before")
	r.must(r.g.Detach(r.patience(), "v", false))
	r.meta.ok(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "h1", Session: "r", Maintenance: true, Recover: true}}})
	v := r.volume()
	r.meta.ok(&pb.Command{Op: &pb.Command_RecoverVolume{RecoverVolume: &pb.RecoverVolume{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Token: "t",
		Copies: []*pb.StoreCopy{{Store: rigStore[:], Incarnation: 1}}}}})
	r.meta.ok(&pb.Command{Op: &pb.Command_TrustVolume{TrustVolume: &pb.TrustVolume{Volume: "v"}}})
	r.attach()
	r.snapshot("after")
	for ends, want := range map[[2]string]status.Kind{{"before", "after"}: status.Corrupt, {"before", ""}: status.Corrupt, {"", "before"}: status.OK, {"after", ""}: status.OK} {
		if err := r.g.Diff(r.patience(), "v", ends[0], ends[1], func([]*pb.Range) error { return nil }); status.Of(err) != want {
			t.Errorf("diff of %q: %v, want %v", ends, err, want)
		}
	}
}
