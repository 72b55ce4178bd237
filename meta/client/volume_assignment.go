package client

import (
	"context"
	"strings"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file assigns a volume to a host before a call that makes the host attach it, because a host
// may attach only volumes that are assigned to it. Errors of the assignment are ignored: the host's
// own reply reports any real problem.

// gives returns the assignment that a request to a host needs, or nil.
func gives(host string, req any) *pb.GiveVolume {
	switch r := req.(type) {
	case *pb.AttachVolumeRequest:
		return &pb.GiveVolume{Volume: r.Volume, Host: host}
	case *pb.BorrowRequest:
		return &pb.GiveVolume{Volume: r.Volume, Host: host}
	case *pb.MeasureVolumeRequest:
		return &pb.GiveVolume{Volume: r.Volume, Host: host}
	case *pb.RecoverVolumeRequest:
		return &pb.GiveVolume{Volume: r.Volume, Host: host}
	case *pb.HandOverVolumeRequest:
		return &pb.GiveVolume{Volume: r.Volume, Host: r.Host}
	}
	return nil
}

func (c *Client) giveFirst(ctx context.Context, host string, req any) {
	if g := gives(host, req); g.GetVolume() != "" && (c.cfg.Task != nil || !strings.HasPrefix(c.keys.Name(), keyring.AnyHost)) {
		_, _ = c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Give{Give: g}}) // the host's reply reports a failure
	}
}

// giveAgain reports whether a call that the host refused should be retried once. Only the metadata
// leader knows an assignment, and the leader may have changed.
func giveAgain(req, rep any) bool {
	said, ok := rep.(interface{ GetStatus() uint32 })
	return ok && status.Kind(said.GetStatus()) == status.Permission && gives("", req) != nil
}

// givingCall returns an interceptor that makes the assignment before each unary call to a host.
func (c *Client) givingCall(host string) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, req, rep any, cc *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		c.giveFirst(ctx, host, req)
		return next(c.asTask(c.named(ctx)), method, req, rep, cc, opts...)
	}
}

// givingStream returns an interceptor that makes the assignment before each message of a stream.
func (c *Client) givingStream(host string) grpc.StreamClientInterceptor {
	return func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, next grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		s, err := next(c.asTask(c.named(ctx)), desc, cc, method, opts...)
		if err != nil {
			return nil, err
		}
		return &giver{s, c, host}, nil
	}
}

type giver struct {
	grpc.ClientStream
	c    *Client
	host string
}

// SendMsg implements grpc.ClientStream.
func (s *giver) SendMsg(m any) error {
	s.c.giveFirst(s.Context(), s.host, m)
	return s.ClientStream.SendMsg(m)
}

// ForTenant reports whether this client's credential belongs to a tenant user, who cannot choose
// the host that serves a volume.
func (c *Client) ForTenant() bool { return strings.HasPrefix(c.keys.Name(), "tenant/") }

// PlaceVolume returns the host that will serve a tenant user's volume, or VOLUME@SNAPSHOT.
func (c *Client) PlaceVolume(ctx context.Context, name string) (string, error) {
	rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Give{Give: &pb.GiveVolume{Volume: name}}})
	return rep.GetPlaceHost(), err
}
