package csi

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestDriverRecognizesItsFlattenTasks(t *testing.T) {
	v := &pb.Volume{Id: 7, Name: "v"}
	drivers, users := flattenTask(v), volumeops.FlattenTask(v)
	for task, want := range map[*pb.Task]bool{
		{Kind: drivers.Kind, Scope: drivers.Scope, Summary: "reworded"}:  true,
		{Kind: users.Kind, Scope: users.Scope, Summary: drivers.Summary}: true, // an older driver's
		{Kind: users.Kind, Scope: users.Scope, Summary: users.Summary}:   false,
	} {
		if flattens(task, v) != want || flattens(task, &pb.Volume{Id: 8}) {
			t.Errorf("%v: want %v for its volume, and false for another", task, want)
		}
	}
}
