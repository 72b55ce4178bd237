package admin

import (
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestProgressOfPartsAddsUp(t *testing.T) {
	r := NewTaskRun(&Session{}, &pb.Task{})
	r.TaskRun = r
	sizes, shown := []int64{100, 20, 4}, ""
	show := func() { shown += fmt.Sprintf(" %d/%d", r.position().DoneBytes, r.position().TotalBytes) }
	for i := range r.InParts(len(sizes), func(i int) int64 { return sizes[i] }) {
		if i == 0 { // an earlier attempt has copied it
			continue
		}
		bar := r.startProgress("copying", sizes[i])
		bar.Add(sizes[i] / 2)
		show()
		bar.Finish(nil)
		show()
	}
	r.startProgress("comparing", 7)
	if show(); shown != " 110/124 120/124 122/124 124/124 0/7" {
		t.Error(shown)
	}
}
