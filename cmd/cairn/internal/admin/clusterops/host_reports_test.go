package clusterops

import (
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/pb"
)

// Cached reports neither mark a new host as unresponsive nor a host that has gone down as healthy.
func TestCachedHostReportsAfterMembershipChange(t *testing.T) {
	x := &hostReports{HostPoll: &admin.HostPoll{Replies: map[string]*pb.HostStatusReply{"well": {}, "silent": nil, "gone": {}}}}
	views := []health.Host{{Name: "well", Up: true}, {Name: "silent", Up: true}, {Name: "gone"}, {Name: "come", Up: true}}
	said, got := x.mergeInto(views), ""
	for _, w := range views {
		got += fmt.Sprintf("%s %v %v, ", w.Name, w.Answers, w.Silent)
	}
	if want := "well true false, silent false true, gone false false, come false false, "; got != want || len(said) != 1 {
		t.Errorf("%s%v", got, said)
	}
}
