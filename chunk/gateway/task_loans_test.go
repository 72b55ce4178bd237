package gateway

import (
	"testing"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Two attempts of a task run on one host, and no heartbeat tells the gateway that the first has
// ended. It must share the unfinished volume neither between them nor with users.
func TestUnfinishedVolumeServesOneAttempt(t *testing.T) {
	r := newRig(t, "", state.Format)
	assign := func(attempt uint32, host string) {
		as := []*pb.TaskAssignment{{Task: &pb.TaskAttempt{Id: 1, Attempt: attempt}, Host: host}}
		r.meta.ok(&pb.Command{Op: &pb.Command_AssignTasks{AssignTasks: &pb.AssignTasks{Assignments: as}}})
	}
	borrow := func(at *pb.TaskAttempt) *Volume {
		l, err := r.g.BorrowFor(r.patience(), "v", "a task", at)
		r.must(err)
		r.must(l.WaitServing(r.patience()))
		return l.Volume
	}
	first, second := &pb.TaskAttempt{Id: 1, Attempt: 1}, &pb.TaskAttempt{Id: 1, Attempt: 2}
	r.meta.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "h1", DataAddr: "h1:1", Features: state.Features()}}}})
	r.meta.ok(&pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "v"}}})
	r.meta.ok(&pb.Command{Op: &pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: &pb.Task{Kind: "test", Scope: &pb.TaskScope{Creates: true}}}}})
	assign(0, "h1")
	r.meta.ok(&pb.Command{Task: first, Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: 2 << 20, ChunkBytes: 1 << 20, Replicas: 1}}})
	old := borrow(first)
	r.write(old, 0, 1)
	_, attached := r.g.Attach(r.patience(), "v", true)
	_, borrowed := r.g.Borrow(r.patience(), "v", "a command")
	if status.Of(attached) != status.Held || status.Of(borrowed) != status.Held || borrow(first) != old {
		t.Fatalf("a user's attach: %v; a user's command: %v", attached, borrowed)
	}
	r.write(old, 1, 1)
	if k := r.do(old, volume.OpFlush, 0, nil); k != status.OK {
		t.Fatal(k)
	}

	assign(1, "")
	assign(1, "h1")
	v := borrow(second)
	r.write(v, 0, 2)
	if k := r.do(old, volume.OpWrite, 0, make([]byte, ids.BlockSize)); k == status.OK {
		t.Error("the first attempt can still write")
	}
	if _, err := r.g.BorrowFor(r.patience(), "v", "a task", first); status.Of(err) != status.Fenced {
		t.Errorf("the first attempt borrows the volume again: %v", err)
	}
	r.expect(v, 0, 2)
	r.expect(v, 1, 1)

	r.meta.ok(&pb.Command{Task: second, Op: &pb.Command_UpdateTask{UpdateTask: &pb.UpdateTask{State: pb.TaskState_TASK_STATE_DONE}}})
	r.expect(r.attach(), 0, 2)
}
