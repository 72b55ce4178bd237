// This file has the calls of a rolling upgrade.

package client

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// send passes a command to a node, unless the node is too old to understand it. As the leader, that
// node would log the command, and ignore or store the fields that it does not know.
func (s *session) send(ctx context.Context, m pb.MetaClient, cmd *pb.Command) (*pb.Result, error) {
	need := state.NeedsFormat(cmd)
	if need <= max(1, s.version) {
		return m.Do(ctx, cmd, grpc.ForceCodec(sortedMaps{}))
	}
	n, err := m.Node(ctx, &pb.NodeRequest{})
	switch code := gstatus.Code(err); {
	case code == codes.PermissionDenied, code == codes.Unimplemented: // tenant users may not ask
	case err != nil:
		return nil, err
	case n.Format >= need:
		s.version = max(s.version, n.FormatInUse)
	case n.Leader:
		return &pb.Result{Refused: true, Status: uint32(status.Unsupported), Detail: fmt.Sprintf("this needs state version %d and the metadata leader "+
			"supports only %d: upgrade every machine, then run `cairn upgrade finish`", need, n.Format)}, nil
	default: // it could be elected before the command arrives
		return &pb.Result{Refused: true, Status: uint32(status.Unavailable), Detail: fmt.Sprintf("metadata node %s is not the leader", n.Name), Leader: n.LeaderAddr}, nil
	}
	return m.Do(ctx, cmd, grpc.ForceCodec(sortedMaps{}))
}

// sortedMaps is gRPC's codec, with the entries of maps in order. An older node stores a map that it does
// not know as it arrived, and a newer node stores it sorted.
type sortedMaps struct{}

// Name implements encoding.Codec.
func (sortedMaps) Name() string { return "proto" }

// Marshal implements encoding.Codec.
func (sortedMaps) Marshal(m any) ([]byte, error) {
	return proto.MarshalOptions{Deterministic: true}.Marshal(m.(proto.Message))
}

// Unmarshal implements encoding.Codec.
func (sortedMaps) Unmarshal(b []byte, m any) error { return proto.Unmarshal(b, m.(proto.Message)) }

// FinishUpgrade raises the state version to the newest one, which all nodes must support. Earlier
// releases cannot run the cluster afterwards. It is idempotent.
func (c *Client) FinishUpgrade(ctx context.Context) error {
	return c.ask(ctx, changeWait, func(ctx context.Context, m pb.MetaClient) (status.Kind, string, string, error) {
		rep, err := m.FinishUpgrade(ctx, &pb.FinishUpgradeRequest{})
		if gstatus.Code(err) == codes.Unimplemented {
			return status.Conflict, "a metadata node still runs an earlier release: run `cairn upgrade` first", "", nil
		}
		return status.Kind(rep.GetStatus()), rep.GetDetail(), rep.GetLeader(), err
	})
}

// Elect asks the node at an API address to make the named voter the leader.
func (c *Client) Elect(ctx context.Context, addr, name string) error {
	conn, err := c.conn(addr)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, changeWait)
	defer cancel()
	rep, err := pb.NewMetaClient(conn).Elect(ctx, &pb.ElectRequest{Name: name})
	switch {
	case gstatus.Code(err) == codes.PermissionDenied:
		return status.New(status.Permission, gstatus.Convert(err).Message())
	case err != nil:
		return status.Errorf(status.Unavailable, "cannot ask the metadata node at %s for an election: %w", addr, err)
	}
	return status.New(status.Kind(rep.Status), rep.Detail)
}
