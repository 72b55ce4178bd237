package admin

import (
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/proto/pb"
)

// What hosts have said a moment ago makes none silent that has come since, and none well that has gone.
func TestAnEarlierHearing(t *testing.T) {
	x := &hearing{said: map[string]*pb.HostStatusReply{"well": {}, "silent": nil, "gone": {}}}
	views := []health.Host{{Name: "well", Up: true}, {Name: "silent", Up: true}, {Name: "gone"}, {Name: "come", Up: true}}
	said, got := x.into(views), ""
	for _, w := range views {
		got += fmt.Sprintf("%s %v %v, ", w.Name, w.Answers, w.Silent)
	}
	if want := "well true false, silent false true, gone false false, come false false, "; got != want || len(said) != 1 {
		t.Errorf("%s%v", got, said)
	}
}
