package leader

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestNoCallerKeepsAllWorkersBusy(t *testing.T) {
	r := newTaskRig(t)
	create := func(tenant string, n int) (last uint64) {
		for range n {
			last = r.ok(&pb.Command{Op: &pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: &pb.Task{Kind: "test", Tenant: tenant}}}}).Task.Id
		}
		r.run(time.Second, taskRigHosts...)
		return last
	}
	running := func(tenant string) (ids []uint64) {
		for _, task := range state.RunningTasks(r.kv) {
			if task.Tenant == tenant {
				ids = append(ids, task.Id)
			}
		}
		return ids
	}
	r.expect(create("acme", 20), "QUEUED  0 every host that can run it keeps its last slot")
	create("globex", 20)
	if a, g := running("acme"), running("globex"); len(a) != 9 || len(g) != 3 {
		t.Fatalf("acme runs %v, and globex %v", a, g)
	}
	late := create("initech", 1)
	r.report(running("acme")[0], &pb.UpdateTask{State: pb.TaskState_TASK_STATE_DONE})
	r.pass()
	r.expect(late, "RUNNING") // before 28 older tasks
}
