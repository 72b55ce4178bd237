// This file searches a node's audit log, and tells hosts whom to name in theirs.

package client

import (
	"context"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/behalf"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const searchWait = 20 * time.Second

// SearchAudit searches the audit log of one of the nodes that Nodes has returned. It needs no quorum.
func (c *Client) SearchAudit(ctx context.Context, node *pb.NodeReply, q *pb.AuditSearch) (*pb.AuditLines, error) {
	conn, err := c.conn(node.Addr)
	if err != nil {
		return nil, err
	}
	wait := searchWait
	if node.State == unreachable { // it may only have refused this caller
		wait = downWait
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	rep, err := pb.NewMetaClient(conn).SearchAudit(ctx, q)
	switch code := gstatus.Code(err); {
	case err == nil:
		return rep, status.New(status.Kind(rep.Status), rep.Detail)
	case code == codes.PermissionDenied, overShare(err):
		return nil, status.New(status.Of(err), gstatus.Convert(err).Message())
	case c.keys.ShutOut():
		return nil, errShutOut(c.keys.Name())
	}
	return nil, status.Errorf(status.Unavailable, "it does not respond at %s: see `cairn status`", node.Addr)
}

// named adds this client's user to a call to a host, if its key does not tell who that is.
func (c *Client) named(ctx context.Context) context.Context {
	if key := c.keys.Name(); key != "" && !strings.HasPrefix(key, keyring.AnyMeta) || c.cfg.Who == "" || behalf.Of(ctx).Name != "" {
		return ctx
	}
	return behalf.With(ctx, behalf.Local(c.cfg.Who))
}
