// This file decides whose share a caller uses.

package keyring

import (
	"context"
	"net"
	"strings"

	"google.golang.org/grpc/peer"

	"github.com/cairnstore/cairn/internal/share"
)

// Shares is what the callers of one daemon use of it. Package access sets the limits.
type Shares struct {
	Rate, Probes, Notifications share.Pacer
	Calls, Streams, Commands    share.Pool
}

// Owner returns whose share a peer at addr uses. The users of a tenant count together, and a peer
// with an unknown key counts as its address.
func (p Peer) Owner(addr string) share.Owner {
	kind, name, _ := strings.Cut(p.Name, "/")
	switch {
	case p.Anybody:
		return share.Owner{Name: "the anonymous user", Class: share.Admin}
	case p.Name == "":
		return share.Address(addr)
	case kind == "tenant":
		tenant, _, _ := strings.Cut(name, "/")
		return share.Owner{Name: "tenant " + tenant}
	case kind == "host":
		return share.Owner{Name: "host " + name, Class: share.Host}
	case kind == "meta":
		return share.Owner{Name: "metadata node " + name, Class: share.Admin}
	case p.Role == "admin":
		return share.Owner{Name: "user " + name, Class: share.Admin}
	case p.Role == "viewer", p.Role == "metrics":
		return share.Owner{Name: "user " + name}
	}
	return share.Owner{Name: "user " + name, Class: share.Operator}
}

// CallOwner returns whose share a gRPC call uses.
func CallOwner(ctx context.Context) share.Owner {
	addr := ""
	if p, has := peer.FromContext(ctx); has && p.Addr != nil {
		addr = p.Addr.String()
	}
	return Caller(ctx).Owner(addr)
}

// CallShares returns the shares of the daemon that serves a gRPC call, or nil if it has no keys.
func CallShares(ctx context.Context) *Shares {
	if a, ok := authOf(ctx); ok && a.r != nil {
		return &a.r.shares
	}
	return nil
}

// ConnOwner returns whose share a connection from Ring.Listener uses, once it has been read from.
func ConnOwner(c net.Conn) share.Owner {
	p := Peer{Anybody: true}
	if lazy, is := c.(*lazyConn); is && lazy.in.Load() != nil {
		if a, is := (*lazy.in.Load()).(*accepted); is {
			p = a.r.resolve(a.peer)
		}
	}
	return p.Owner(c.RemoteAddr().String())
}
