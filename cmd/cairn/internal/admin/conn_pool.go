package admin

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"

	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// ConnPool keeps connections to hosts open for read-only calls. When polling all hosts, a TLS
// handshake costs ten times as much as the call. The calls use the credential of Meta, so the pool
// may be used only on behalf of callers who may see the whole cluster.
type ConnPool struct {
	Meta *metaclient.Client

	Reports atomic.Value // the result of the latest poll of all hosts; kept only in clusters with many hosts

	mu   sync.Mutex // guards open
	open map[poolKey]*grpc.ClientConn
}

type poolKey struct{ host, addr string }

func poolKeyOf(h *pb.Host) poolKey { return poolKey{h.Name, h.ControlAddr} }

// CallPooled makes a read-only call to a host, through the session's connection pool if it has one.
func CallPooled[Q any, R comparable](ctx context.Context, s *Session, h *pb.Host, call metaclient.HostCall[Q, R], q Q) (r R, err error) {
	if s.Conns == nil {
		return metaclient.CallHost(ctx, s.Meta, h, call, q)
	}
	for range 2 { // a pooled connection may be to a host process that has since restarted
		conn, old, derr := s.Conns.take(h)
		if derr != nil {
			return r, derr
		}
		if r, err = metaclient.AskHost(ctx, h, conn, call, q); err == nil || errors.Is(ctx.Err(), context.Canceled) {
			return r, err
		}
		s.Conns.drop(func(_ poolKey, c *grpc.ClientConn) bool { return c == conn })
		if !old || status.Of(err) == status.Timeout {
			break
		}
	}
	return r, err
}

func (l *ConnPool) take(h *pb.Host) (conn *grpc.ClientConn, old bool, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if conn, old = l.open[poolKeyOf(h)]; old {
		return conn, true, nil
	}
	if l.open == nil {
		l.open = map[poolKey]*grpc.ClientConn{}
	}
	if conn, err = l.Meta.DialHost(h); err == nil {
		l.open[poolKeyOf(h)] = conn
	}
	return conn, false, err
}

// Keep closes the connections to all hosts except these.
func (l *ConnPool) Keep(hosts []*pb.HostState) {
	if l != nil {
		l.drop(func(to poolKey, _ *grpc.ClientConn) bool {
			return !slices.ContainsFunc(hosts, func(h *pb.HostState) bool { return poolKeyOf(h.Host) == to })
		})
	}
}

// Close closes all connections.
func (l *ConnPool) Close() { l.Keep(nil) }

func (l *ConnPool) drop(which func(poolKey, *grpc.ClientConn) bool) {
	var gone []*grpc.ClientConn
	l.mu.Lock()
	maps.DeleteFunc(l.open, func(to poolKey, c *grpc.ClientConn) bool {
		if !which(to, c) {
			return false
		}
		gone = append(gone, c)
		return true
	})
	l.mu.Unlock()
	for _, c := range gone {
		_ = c.Close() // fails only if it is already closed
	}
}
