package server

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// backOff leaves every running node with a connection to node i that has failed and waits to be
// retried, as it is just after node i has started.
func (st *site) backOff(i int) {
	st.t.Helper()
	addr := st.peers[i].APIAddr
	for _, s := range st.nodes {
		if s == nil {
			continue
		}
		c, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return nil, net.ErrClosed }),
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.Config{BaseDelay: time.Hour, MaxDelay: time.Hour}}))
		if err != nil {
			st.t.Fatal(err)
		}
		c.Connect()
		for now := c.GetState(); now != connectivity.TransientFailure; now = c.GetState() {
			c.WaitForStateChange(st.t.Context(), now)
		}
		old, err := s.dial(addr)
		if err != nil {
			st.t.Fatal(err)
		}
		s.dials.mu.Lock()
		s.dials.conns[[2]string{addr, keyring.AnyMeta}] = c
		s.dials.mu.Unlock()
		if err := old.Close(); err != nil {
			st.t.Fatal(err)
		}
	}
}

func TestMembershipChangesReachANodeThatHasJustStarted(t *testing.T) {
	t.Parallel()
	st := newSite(t, 3, 4)
	st.start(3)
	st.backOff(3)
	if _, err := st.client().AddNode(st.ctx(), st.peers[3].APIAddr); err != nil {
		t.Fatalf("adding it: %v", err)
	}

	leader := st.leader()
	follower := (leader + 1) % 4
	st.backOff(follower)
	if err := st.nodes[leader].checkNameFree(st.ctx(), &pb.Identity{Name: state.MetaKind + st.peers[follower].Name()}); !errors.Is(err, status.Exists) {
		t.Errorf("a new key under its name: %v", err)
	}

	for i := range 4 {
		st.backOff(i)
	}
	if _, err := st.client().RemoveNode(st.ctx(), st.peers[follower].Name()); err != nil {
		t.Errorf("removing another node: %v", err)
	}
}
