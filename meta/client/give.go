package client

import (
	"context"
	"strings"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A host attaches only what somebody else has given to it. So who asks one for a volume
// tells metadata first. What goes wrong with that, the host's own answer says: an older
// service knows no such question, and needs none.

// gives is what a call to a host needs the host to have; "": nothing new.
func gives(host string, req any) *pb.GiveVolume {
	switch r := req.(type) {
	case *pb.AttachVolumeRequest:
		return &pb.GiveVolume{Volume: r.Volume, Host: host}
	case *pb.BorrowRequest:
		return &pb.GiveVolume{Volume: r.Volume, Host: host}
	case *pb.RecoverVolumeRequest:
		return &pb.GiveVolume{Volume: r.Volume, Host: host}
	case *pb.HandOverVolumeRequest:
		return &pb.GiveVolume{Volume: r.Volume, Host: r.Host}
	}
	return nil
}

func (c *Client) giveFirst(ctx context.Context, host string, req any) {
	if g := gives(host, req); g.GetVolume() != "" && !strings.HasPrefix(c.keys.Name(), keyring.AnyHost) {
		_, _ = c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Give{Give: g}}) // the host's answer says it
	}
}

// giveAgain reports whether a call that the host may not carry out is to be made a second
// time: what was given is known to the metadata's leader alone, and that may have changed.
func giveAgain(req, rep any) bool {
	said, ok := rep.(interface{ GetStatus() uint32 })
	return ok && status.Kind(said.GetStatus()) == status.Permission && gives("", req) != nil
}

// givingCall stands before the calls to a host.
func (c *Client) givingCall(host string) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, req, rep any, cc *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		c.giveFirst(ctx, host, req)
		return next(ctx, method, req, rep, cc, opts...)
	}
}

// givingStream does for streams, before each message.
func (c *Client) givingStream(host string) grpc.StreamClientInterceptor {
	return func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, next grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		s, err := next(ctx, desc, cc, method, opts...)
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

// ForTenant reports whether this client's key is of somebody who belongs to a tenant: where
// his volumes are served, others choose.
func (c *Client) ForTenant() bool { return strings.HasPrefix(c.keys.Name(), "tenant/") }

// PlaceVolume asks where a volume, or VOLUME@SNAPSHOT, of his is to be served.
func (c *Client) PlaceVolume(ctx context.Context, name string) (string, error) {
	rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Give{Give: &pb.GiveVolume{Volume: name}}})
	return rep.GetPlaceHost(), err
}
