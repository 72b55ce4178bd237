package client

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func errOverShare() error {
	_, err := new(share.Pool).Take(share.Owner{}, share.Limit{What: "calls"})
	return gstatus.Error(codes.Unavailable, err.Error())
}

func TestRefusalByShareIsNotReportedAsOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		busy := func(context.Context, string, any, any, *grpc.ClientConn, grpc.UnaryInvoker, ...grpc.CallOption) error {
			return errOverShare()
		}
		c := dial(t, "127.0.0.1:1") // no call gets as far as connecting
		c.cfg.DialOptions = []grpc.DialOption{grpc.WithUnaryInterceptor(busy)}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		c.cfg.GiveUp = 200 * time.Millisecond // only for a cluster without a leader
		if _, err := c.Hosts(ctx); ctx.Err() == nil || !errors.Is(err, status.Unavailable) || !strings.HasPrefix(err.Error(), "the limit of 0 calls") {
			t.Error(err)
		}
	})
}

// oneHost is a metadata node that knows one host.
type oneHost struct {
	pb.UnimplementedMetaServer
	addr string
}

func (b oneHost) Query(context.Context, *pb.QueryRequest) (*pb.QueryReply, error) {
	return &pb.QueryReply{Hosts: []*pb.HostState{{Up: true, Host: &pb.Host{Name: "h1", ControlAddr: b.addr}}}}, nil
}

// A host that refuses to say whether a volume is in use may well have clients.
func TestRefusalByShareDoesNotMeanUnused(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	calls := make(chan struct{}, 1)
	host := grpc.NewServer(grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error {
		select {
		case calls <- struct{}{}:
		default: // the client has retried
			cancel()
		}
		return errOverShare()
	}))
	go func() { _ = host.Serve(l) }() // ends with Stop
	defer host.Stop()
	c := dial(t, serve(t, oneHost{addr: l.Addr().String()}))
	if err := c.Unused(ctx, "v", ""); err == nil || !share.IsRefusal(err.Error()) {
		t.Errorf("the volume counts as unused: %v", err)
	}
}

// A host that delays a call for its caller's rate refuses the probe, which has less time.
func TestRefusedProbeDoesNotMeanHung(t *testing.T) {
	err := whileAlive(t.Context(), func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	}, func(context.Context) error { return errOverShare() })
	if !overShare(err) {
		t.Errorf("the host counts as silent: %v", err)
	}
}
