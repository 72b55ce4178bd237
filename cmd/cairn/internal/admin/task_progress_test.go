package admin

import (
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestHeartbeatsAreNotShownAsBytes(t *testing.T) {
	for total, want := range map[int64]string{0: "copying: 0 B in", 1 << 20: "copying: 1 MiB in"} {
		r := NewTaskRun(&Session{}, &pb.Task{})
		bar := r.startProgress("copying", total)
		bar.Add(total)
		for range 3 {
			before := r.position().DoneBytes
			r.lastBeat = time.Time{}
			if r.Heartbeat(); r.position().DoneBytes <= before {
				t.Fatal("the leader sees no progress")
			}
		}
		if v := ViewTask(&pb.Task{Progress: r.position()}); v.DoneBytes != uint64(total) {
			t.Errorf("%d of %d bytes are shown", v.DoneBytes, total)
		}
		bar.Finish(nil)
		if p := r.position(); p.DoneBytes != uint64(total) || p.TotalBytes != uint64(total) || !strings.HasPrefix(r.unsent[0], want) {
			t.Errorf("it ends with %v and %q", p, r.unsent)
		}
	}
	if v := ViewTask(&pb.Task{State: pb.TaskState_TASK_STATE_DONE, Progress: &pb.TaskProgress{DoneBytes: 1, TotalBytes: 10}}); v.DoneBytes != 10 {
		t.Errorf("a task is done at %d of 10 bytes", v.DoneBytes)
	}
}
