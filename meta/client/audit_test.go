package client

import (
	"testing"

	"github.com/cairnstore/cairn/internal/behalf"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestSearchAuditRecognizesAnEarlierRelease(t *testing.T) {
	addr := serve(t, member{})
	if _, err := dial(t, addr).SearchAudit(t.Context(), &pb.NodeReply{Addr: addr}, &pb.AuditSearch{}); status.Of(err) != status.Unsupported {
		t.Error(err)
	}
}

func TestClientWithoutAUsersKeyNamesItsUser(t *testing.T) {
	c, ann := New(Config{Who: "root@a"}), behalf.User{Name: "user/ann"}
	if own, passed := behalf.Of(c.named(t.Context())), behalf.Of(c.named(behalf.With(t.Context(), ann))); own.EventName() != "root@a" || passed != ann {
		t.Errorf("%+v and %+v", own, passed)
	}
}
