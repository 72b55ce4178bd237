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

// Lines are connections to hosts that stay open between questions which change nothing. To
// whoever asks all hosts, a handshake costs ten times as much as an answer. Hosts take the
// questions for Meta's, so that they are only for those who may see the whole cluster.
type Lines struct {
	Meta *metaclient.Client

	heard atomic.Pointer[hearing] // the last one of many hosts

	mu   sync.Mutex // guards open
	open map[line]*grpc.ClientConn
}

type line struct{ host, addr string }

func lineTo(h *pb.Host) line { return line{h.Name, h.ControlAddr} }

// lookAt asks a host, over the session's lines if it has some.
func lookAt[Q any, R comparable](ctx context.Context, s *Session, h *pb.Host, call metaclient.HostCall[Q, R], q Q) (r R, err error) {
	if s.Lines == nil {
		return metaclient.CallHost(ctx, s.Meta, h, call, q)
	}
	for range 2 { // the host's last process may have had the line
		conn, old, derr := s.Lines.take(h)
		if derr != nil {
			return r, derr
		}
		if r, err = metaclient.AskHost(ctx, h, conn, call, q); err == nil || errors.Is(ctx.Err(), context.Canceled) {
			return r, err
		}
		s.Lines.drop(func(_ line, c *grpc.ClientConn) bool { return c == conn })
		if !old || status.Of(err) == status.Timeout {
			break
		}
	}
	return r, err
}

func (l *Lines) take(h *pb.Host) (conn *grpc.ClientConn, old bool, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if conn, old = l.open[lineTo(h)]; old {
		return conn, true, nil
	}
	if l.open == nil {
		l.open = map[line]*grpc.ClientConn{}
	}
	if conn, err = l.Meta.DialHost(h); err == nil {
		l.open[lineTo(h)] = conn
	}
	return conn, false, err
}

// keep ends the lines to all but these hosts.
func (l *Lines) keep(hosts []*pb.HostState) {
	if l != nil {
		l.drop(func(to line, _ *grpc.ClientConn) bool {
			return !slices.ContainsFunc(hosts, func(h *pb.HostState) bool { return lineTo(h.Host) == to })
		})
	}
}

// Close ends all.
func (l *Lines) Close() { l.keep(nil) }

func (l *Lines) drop(which func(line, *grpc.ClientConn) bool) {
	var gone []*grpc.ClientConn
	l.mu.Lock()
	maps.DeleteFunc(l.open, func(to line, c *grpc.ClientConn) bool {
		if !which(to, c) {
			return false
		}
		gone = append(gone, c)
		return true
	})
	l.mu.Unlock()
	for _, c := range gone {
		_ = c.Close() // it fails only when it is closed already
	}
}
