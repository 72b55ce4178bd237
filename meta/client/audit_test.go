package client

import (
	"testing"

	"github.com/cairnstore/cairn/proto/behalf"
)

func TestClientWithoutAUsersKeyNamesItsUser(t *testing.T) {
	c, ann := New(Config{Who: "root@a"}), behalf.User{Name: "user/ann"}
	if own, passed := behalf.Of(c.named(t.Context())), behalf.Of(c.named(behalf.With(t.Context(), ann))); own.EventName() != "root@a" || passed != ann {
		t.Errorf("%+v and %+v", own, passed)
	}
}
