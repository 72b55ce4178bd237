package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestSnapshotIsRefusedUntilAFlattenTaskEnds(t *testing.T) {
	c := newTaskCluster(t)
	c.snap("v", "s")
	for _, name := range []string{"c", "other"} {
		c.ok(cloneOf("v", "s", name))
		c.ok(attach(name, "host-1", false))
	}
	v := c.volume("c")
	flatten := newTaskOf(&pb.TaskScope{WriteVolumes: []uint64{v.Id}})
	flatten.GetCreateTask().Task.Kind = FlattenKind
	id := c.ok(flatten).Task.Id
	c.refused(status.Held, "`cairn task wait 1`", prepare(v, v.Top))
	c.snap("other", "s")
	c.ok(&pb.Command{Op: &pb.Command_AssignTasks{AssignTasks: &pb.AssignTasks{Assignments: []*pb.TaskAssignment{{Task: &pb.TaskAttempt{Id: id}, Host: "host-1"}}}}})
	c.taskIs(id, taskRunning)
	if res := c.do(prepare(v, v.Top)); !IsFlattening(status.New(status.Kind(res.Status), res.Detail)) {
		t.Errorf("a snapshot during the flatten: %v", res)
	}
	c.ok(cancelOf(id))
	c.snap("c", "s")
}
