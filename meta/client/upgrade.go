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

// checkRelease refuses a cluster that a release before 1.2.0 runs, or whose upgrade to 1.2.0 is not finished.
// stated is the state version in the leader's reply. Some replies have none, and neither do those of such a release.
func (c *Client) checkRelease(ctx context.Context, leader pb.MetaClient, stated uint32) (status.Kind, string) {
	if stated == 0 && !c.supported.Load() && !c.ForTenant() { // tenant users may not ask
		n, _ := leader.Node(ctx, &pb.NodeRequest{}) // without an answer, the next call asks again
		stated = n.GetFormatInUse()
	}
	switch {
	case stated >= state.MinFormat:
		c.supported.Store(true)
	case stated == 1:
		return status.Unavailable, "the cluster is new, and not all of its metadata nodes have started yet"
	case stated > 1:
		return status.Unsupported, fmt.Sprintf("the cluster uses state version %d, and this release needs %d: upgrade it to 1.2.0 and run that release's "+
			"`cairn upgrade finish`, or stop all daemons and install this release on every machine", stated, state.MinFormat)
	}
	return status.OK, ""
}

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
		if cmd.GetLockObject().GetShared() { // an older leader would make it exclusive
			return &pb.Result{Refused: true, Status: uint32(status.Unsupported), Detail: fmt.Sprintf("this needs state version %d", need)}, nil
		}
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
