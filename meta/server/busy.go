// This file lets a client that is at its share tell a busy leader from a dead one.

package server

import (
	"context"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	grpcstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// showLeader is a gRPC interceptor that sets access.LeadsTrailer. It also names the leader in a refusal by
// share, without which clients of earlier releases give up as if there were none.
func (s *Server) showLeader(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	reply, err := next(ctx, req)
	switch req.(type) {
	case *pb.NodeRequest:
		if r := s.raft.Load(); r != nil && r.State() == raft.Leader && !s.trans.resignedIn(r.CurrentTerm()) {
			_ = grpc.SetTrailer(ctx, metadata.Pairs(access.LeadsTrailer, "true")) // fails only if the caller has gone
		}
	case *pb.QueryRequest:
		if text := grpcstatus.Convert(err).Message(); share.IsRefusal(text) {
			return &pb.QueryReply{Status: uint32(status.Unavailable), Detail: text, Leader: s.leaderAPI()}, nil
		}
	case *pb.Command:
		if res, _ := reply.(*pb.Result); res.GetRefused() && share.IsRefusal(res.Detail) {
			res.Leader = s.leaderAPI()
		}
	}
	return reply, err
}
