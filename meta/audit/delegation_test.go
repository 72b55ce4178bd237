package audit

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc/metadata"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/behalf"
	"github.com/cairnstore/cairn/proto/pb"
)

// received returns the context in which a call with ctx is served.
func received(ctx context.Context) context.Context {
	md, _ := metadata.FromOutgoingContext(ctx)
	return metadata.NewIncomingContext(context.Background(), md)
}

func TestOnlyMachinesNameAnotherUser(t *testing.T) {
	l := newTestLog(t, Settings{})
	ctx := received(behalf.With(t.Context(), behalf.User{Name: "user/ann"}))
	for caller, want := range map[string][2]string{ // in its own line, and passed on
		"host/h1": {"user/ann", "user/ann"}, "meta/m1": {"user/ann", "user/ann"},
		"user/eve": {"", "user/eve"}, "tenant/acme/bob": {"", "tenant/acme/bob"}, "": {},
	} {
		c := l.newCall(ctx, pb.HostControl_ShrinkVolume_FullMethodName)
		c.who = keyring.Peer{Name: caller}
		if got := [2]string{statedUser(ctx, c.who, nil).Name, behalf.Of(c.delegating(ctx)).Name}; got != want {
			t.Errorf("%q: %q, want %q", caller, got, want)
		}
	}
}

func TestRootWithANodesKeyIsNamed(t *testing.T) {
	for says, want := range map[string]string{"root@a": "local/root@a", "m1": ""} {
		if got := statedUser(t.Context(), keyring.Peer{Name: "meta/m1"}, &pb.Command{Who: says}); got.Name != want {
			t.Errorf("%s: %+v", says, got)
		}
	}
}

func TestHostCannotSpendAUsersShare(t *testing.T) {
	if got := shareName(Entry{Who: "host/h1", For: "user/ann"}); got != "host/h1" {
		t.Errorf("the line counts for %s", got)
	}
}

func TestStatedNameIsBoundedAndValid(t *testing.T) {
	ctx := received(behalf.With(t.Context(), behalf.User{Name: "user/\xff" + strings.Repeat("x", 9999)}))
	if got := StatedUser(ctx); len(got) > 256 || !strings.HasPrefix(got, "?x") {
		t.Errorf("%q", got)
	}
}
