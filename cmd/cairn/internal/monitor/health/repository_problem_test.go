package health

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestObjectsThatSweepsKeepAreReported(t *testing.T) {
	w := ViewProtection(&pb.QueryReply{Policies: &pb.PolicyReport{Damaged: []*pb.RepositoryCondition{{Repository: "nas", DoubtfulObjects: 2}}}})
	if got := w.Findings(); len(got) != 1 || !strings.Contains(got[0].Next, "`cairn repo sweep nas --abandon`") {
		t.Errorf("%+v", got)
	}
}
