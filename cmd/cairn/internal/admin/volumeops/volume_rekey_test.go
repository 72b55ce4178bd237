package volumeops

import (
	"errors"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestRekeyWithoutAKeyKeepsThatOfAnEarlierTask(t *testing.T) {
	m := admintest.NewTaskMeta(t, state.FeatureTasks)
	s := m.Session(nil)
	store := &pb.Store{Id: []byte("0123456789abcdef"), Incarnation: 1, Host: "h", CapacityBytes: 1 << 40}
	m.Must(s.Do(t.Context(), &pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: store}}}))
	res, err := s.Meta.Do(t.Context(), &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: 1 << 20}}})
	m.Must(err)
	s.TaskOptions.Detach = true
	rekey := func(wrappedBy string) *pb.Task {
		m.Answer(&pb.QueryReply{Volumes: []*pb.Volume{{Id: res.Volume.Id, Name: "v", WrappedBy: wrappedBy}}})
		var d *admin.Detached
		if err := Volumes(s).Rekey(t.Context(), RekeyVolume{Name: "v"}); !errors.As(err, &d) {
			t.Fatal(err)
		}
		return d.Task
	}
	first := rekey("old")
	var args rekeyArgs
	m.Must(admin.NewTaskRun(s, first).Arguments(&args))
	if key, _ := state.KeyForRekey(nil, &pb.Volume{WrappedBy: "new"}, args.Key, false); key != "new" || rekey("new").Id != first.Id {
		t.Errorf("the task moves the volume to key %s, or is not joined", key)
	}
}
