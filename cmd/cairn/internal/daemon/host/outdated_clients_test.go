package host

import (
	"context"
	"testing"

	"google.golang.org/grpc"
	headers "google.golang.org/grpc/metadata"

	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestOutdatedClientStopsNoGuest(t *testing.T) {
	const old = "grpc-go/1.70.0"
	for _, c := range []struct {
		version       uint32
		agent, method string
		refused       bool
	}{
		{9, old, pb.HostControl_StopVM_FullMethodName, true},
		{9, old, pb.HostControl_UnplugVM_FullMethodName, true},
		{9, old, pb.HostControl_AttachVolume_FullMethodName, false},
		{8, old, pb.HostControl_StopVM_FullMethodName, false},
		{9, access.UserAgent + " " + old, pb.HostControl_StopVM_FullMethodName, false},
	} {
		h := &Host{}
		h.stateVersion.Store(c.version)
		ctx, served := headers.NewIncomingContext(t.Context(), headers.Pairs("user-agent", c.agent)), false
		rep, err := h.outdatedUnary(ctx, nil, &grpc.UnaryServerInfo{FullMethod: c.method}, func(context.Context, any) (any, error) {
			served = true
			return &pb.HostReply{}, nil
		})
		if err != nil || served == c.refused || (rep.(*pb.HostReply).Status != 0) != c.refused {
			t.Errorf("%+v: %v, %v", c, rep, err)
		}
	}
}
