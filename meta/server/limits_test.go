package server

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	grpcstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// apiOf returns a plain gRPC connection to a node, without package client.
func apiOf(t *testing.T, s *Server) pb.MetaClient {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+s.cfg.APIListener.Addr().String(), grpc.WithNoProxy(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return pb.NewMetaClient(conn)
}

// At the limit, a connection's next call waits until another one ends.
func TestConcurrentCallsPerConnectionAreLimited(t *testing.T) {
	s, err := solo(t, t.TempDir(), func(c *Config) { c.streams = 3 })
	if err != nil {
		t.Fatal(err)
	}
	soloClient(t, s) // waits until it leads
	api, end := apiOf(t, s), context.CancelFunc(nil)
	for range 3 {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		if _, err := api.Watch(ctx, &pb.WatchRequest{}); err != nil {
			t.Fatal(err)
		}
		end = cancel
	}
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := api.Node(ctx, &pb.NodeRequest{}); grpcstatus.Code(err) != codes.DeadlineExceeded {
		t.Errorf("a fourth call: %v", err)
	}
	if _, err := apiOf(t, s).Node(t.Context(), &pb.NodeRequest{}); err != nil {
		t.Errorf("over another connection: %v", err)
	}
	end()
	if _, err := api.Node(t.Context(), &pb.NodeRequest{}); err != nil {
		t.Errorf("after one has ended: %v", err)
	}
}

// Stalled streamed replies count against the limit, and more are refused until one ends.
func TestStreamedRepliesAreLimited(t *testing.T) {
	s, err := solo(t, t.TempDir(), func(c *Config) { c.longReads, c.part = 2, 4<<10 })
	if err != nil {
		t.Fatal(err)
	}
	l := &longAnswers{t: t, ctx: t.Context(), s: s, c: soloClient(t, s)}
	hostUp(t, l.ctx, l.c, 1)
	const chunks = 4 * 4096 // more than the transport buffers
	l.do(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: chunks << 20, ChunkBytes: 1 << 20, Replicas: 1}}})
	l.v = l.do(&pb.Command{Op: &pb.Command_Attach{Attach: attach("v", "host-1", "one")}}).Volume
	for first := uint32(0); first < chunks; first += 4096 {
		op := &pb.Allocate{VolumeId: l.v.Id, Epoch: l.v.Epoch, Revision: l.v.Revision}
		for i := range uint32(4096) {
			op.Indices = append(op.Indices, first+i)
		}
		l.v = allocate(t, l.ctx, l.c, 1, op).Volume
	}
	api := apiOf(t, s)
	ask := func() (end func(), kind status.Kind) {
		ctx, cancel := context.WithCancel(t.Context())
		parts, err := api.Parts(ctx, ofV())
		if err != nil {
			t.Fatal(err)
		}
		first, err := parts.Recv()
		if err != nil {
			t.Fatal(err)
		}
		return cancel, status.Kind(first.Status)
	}
	one, kind1 := ask()
	two, kind2 := ask()
	defer two()
	three, kind3 := ask()
	three()
	if kind1 != status.OK || kind2 != status.OK || kind3 != status.Unavailable {
		t.Errorf("three long lists at once: %v, %v, %v", kind1, kind2, kind3)
	}
	one()
	for deadline := time.Now().Add(time.Minute); ; {
		again, kind := ask()
		again()
		if kind == status.OK {
			return
		}
		if time.Now().After(deadline) || !errors.Is(status.New(kind, ""), status.Unavailable) {
			t.Fatalf("after one has ended: %v", kind)
		}
	}
}

// A session's owner is determined by the caller's key, whatever the command claims.
func TestSessionOwnerComesFromKey(t *testing.T) {
	keys := rings(t, keyring.Require, "meta/meta-1", "host/host-1", "user/ann")
	s, err := solo(t, t.TempDir(), func(c *Config) { c.Keys = keys["meta/meta-1"] })
	if err != nil {
		t.Fatal(err)
	}
	do := func(who string, cmd *pb.Command) status.Kind {
		conn, err := grpc.NewClient("passthrough:///"+s.cfg.APIListener.Addr().String(), grpc.WithNoProxy(), grpc.WithTransportCredentials(keys[who].Credentials(keyring.AnyMeta)))
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = conn.Close() }()
		res, err := pb.NewMetaClient(conn).Do(t.Context(), cmd)
		if err != nil {
			t.Fatal(err)
		}
		return status.Kind(res.Status)
	}
	until(t, func() string {
		if used, err := s.formatInUse(); err != nil || used != state.Format {
			return fmt.Sprintf("state version %d is in use: %v", used, err)
		}
		return ""
	})
	if kind := do("host/host-1", &pb.Command{Session: "s", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}}); kind != status.OK {
		t.Fatal(kind)
	}
	cmd := create("v")
	cmd.Session, cmd.Seq, cmd.Owner = "s", 1, "host/host-1"
	if kind := do("user/ann", cmd); kind != status.Expired {
		t.Errorf("ann goes on with a host's session: %v", kind)
	}
	if kind := do("meta/meta-1", cmd); kind != status.NoSpace { // the command got as far as finding no stores
		t.Errorf("a metadata node's administrator: %v", kind)
	}
}

func TestRequestSizeIsLimited(t *testing.T) {
	s, err := solo(t, t.TempDir(), func(*Config) {})
	if err != nil {
		t.Fatal(err)
	}
	c := soloClient(t, s)
	hostUp(t, t.Context(), c, 1)
	if _, err := c.Do(t.Context(), create(strings.Repeat("x", maxCommand))); !errors.Is(err, status.TooBig) {
		t.Errorf("a long command: %.200v", err)
	}
	long := &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: strings.Repeat("x", maxRequest)}}
	if _, err := apiOf(t, s).Query(t.Context(), long); grpcstatus.Code(err) != codes.ResourceExhausted {
		t.Errorf("a long request: %.200v", err)
	}
}
