package api

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestBusyTenantHidesNoOtherTask(t *testing.T) {
	rows := []*pb.Task{{Id: 1, Creator: "user/ann", State: pb.TaskState_TASK_STATE_DONE}}
	for id := uint64(2); id < 10; id++ {
		rows = append(rows, &pb.Task{Id: id, Tenant: "acme", State: pb.TaskState_TASK_STATE_DONE, EndedUnixNs: int64(id)})
	}
	if got := recentOfEach(rows, 2); len(got) != 3 || got[0].Id != 1 || got[1].Id != 8 {
		t.Errorf("%v", got)
	}
}
