package testkit

import (
	"context"
	"net"

	"github.com/cairnstore/cairn/netplane/keyring"
)

// Socket is a listening address of a cluster, with its owner's name in the key list.
type Socket struct {
	Addr, Owner string
	Raft, HTTP  bool
}

// DialAs connects to a socket with a credential, or without TLS if keys is nil.
func DialAs(ctx context.Context, s Socket, keys *keyring.Ring) (net.Conn, error) {
	c, err := (&net.Dialer{}).DialContext(ctx, "tcp", s.Addr)
	if err == nil && keys != nil {
		c, err = keys.Dial(ctx, c, s.Owner)
	}
	return c, err
}
