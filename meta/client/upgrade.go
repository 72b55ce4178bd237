// This file has the calls of a rolling upgrade.

package client

import (
	"context"

	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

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
