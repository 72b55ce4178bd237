package volumeops

import (
	"testing"

	"github.com/cairnstore/cairn/chunk/survey"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestPendingShrinkNeedsARecordOrForce(t *testing.T) {
	in := survey.Input{Volume: &pb.Volume{Name: "v", SizeBytes: 1 << 20, ShrunkFrom: 2 << 20, Members: []*pb.Member{{}}}}
	res := &survey.Result{Found: &pb.FoundVolume{}}
	for force, want := range map[bool]status.Kind{false: status.Held, true: status.OK} {
		if err := (&Truster{Force: force}).checkShrink(in, res); status.Of(err) != want {
			t.Errorf("with --force=%v: %v", force, err)
		}
	}
	in.Records = []*survey.Record{{}}
	if err := (&Truster{}).checkShrink(in, res); err != nil {
		t.Error(err)
	}
}
