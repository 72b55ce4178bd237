// This file connects to other nodes and queries their status.

package server

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// connPool caches a connection to every node and host that this node has called. Its size is
// bounded by the machines seen since startup.
type connPool struct {
	mu    sync.Mutex                     // guards both below
	conns map[[2]string]*grpc.ClientConn // by address and name, because an address may pass to another machine
	ended bool
}

func (s *Server) dial(addr string) (*grpc.ClientConn, error) { return s.dialTo(addr, keyring.AnyMeta) }

// dialTo connects to a machine, which must authenticate with the given name from the key list.
func (s *Server) dialTo(addr, name string) (*grpc.ClientConn, error) {
	d := &s.dials
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.ended {
		return nil, status.Errorf(status.Shutdown, "this node is shutting down")
	}
	if c := d.conns[[2]string{addr, name}]; c != nil {
		return c, nil
	}
	c, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(s.cfg.Keys.Credentials(name)), grpc.WithContextDialer(link.DialControl),
		grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: time.Second,
			Backoff: backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second}}))
	if err != nil {
		return nil, status.Errorf(status.Invalid, "%q is not a valid address: %w", addr, err)
	}
	if d.conns == nil {
		d.conns = map[[2]string]*grpc.ClientConn{}
	}
	d.conns[[2]string{addr, name}] = c
	return c, nil
}

// redial drops the connections to metadata nodes that are in backoff, so that the next call to each
// tries again. Until then, a node that has just started appears to be dead.
func (d *connPool) redial() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for key, c := range d.conns {
		if key[1] == keyring.AnyMeta && c.GetState() == connectivity.TransientFailure {
			_ = c.Close() // fails only if it is closed already
			delete(d.conns, key)
		}
	}
}

func (d *connPool) close() (err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.ended = true
	for _, c := range d.conns {
		err = errors.Join(err, c.Close())
	}
	d.conns = nil
	return err
}

// askNode returns the status of the node at an address, or nil if it does not respond.
func (s *Server) askNode(ctx context.Context, addr string) *pb.NodeReply {
	return s.askWith(ctx, addr, &pb.NodeRequest{})
}

// askWith is askNode with a given request, to which it adds this node's announcement.
func (s *Server) askWith(ctx context.Context, addr string, req *pb.NodeRequest) *pb.NodeReply {
	c, err := s.dial(addr)
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	req.From = &pb.NodeReply{Id: s.id, Addr: s.addrs[raft.ServerID(s.id)].APIAddr}
	rep, err := pb.NewMetaClient(c).Node(ctx, req)
	if err != nil {
		return nil
	}
	return rep
}

// askEach calls askNode for several addresses concurrently.
func (s *Server) askEach(ctx context.Context, addrs []string) []*pb.NodeReply {
	out := make([]*pb.NodeReply, len(addrs))
	var wg sync.WaitGroup
	for i, addr := range addrs {
		wg.Go(func() { out[i] = s.askNode(ctx, addr) })
	}
	wg.Wait()
	return out
}

// askAll queries the given nodes concurrently. An element is nil if its node did not respond or has
// an unexpected id. The reported clocks are adjusted to the moment of return.
func (s *Server) askAll(ctx context.Context, ps []Peer) []*pb.NodeReply {
	out, heard := make([]*pb.NodeReply, len(ps)), make([]time.Duration, len(ps))
	var wg sync.WaitGroup
	for i, p := range ps {
		wg.Go(func() {
			if rep := s.askNode(ctx, p.APIAddr); rep != nil && rep.Id == p.ID {
				out[i], heard[i] = rep, linux.SinceBoot()
			}
		})
	}
	wg.Wait()
	now := linux.SinceBoot()
	for i, rep := range out {
		if rep.GetUnixNs() != 0 {
			rep.UnixNs += int64(now - heard[i])
		}
	}
	return out
}

// nodes returns the status of every member. Roles are taken from this node's configuration, because
// a member's own may be older.
func (s *Server) nodes(ctx context.Context) []*pb.NodeReply {
	servers := s.servers()
	ps := s.peersOf(servers)
	out := s.askAll(ctx, ps)
	for i, p := range ps {
		switch {
		case p.ID == s.id:
			out[i] = s.node()
		case out[i] == nil:
			out[i] = &pb.NodeReply{Id: p.ID, Name: nameOf(p.ID), Addr: p.APIAddr, RaftAddr: p.RaftAddr, State: "unreachable", HeardUnixNs: s.heard(p.ID)}
			if why := s.cfg.Keys.Mismatch(p.APIAddr); why != nil {
				out[i].Detail = why.Error()
			}
		}
		out[i].Role = role(servers, p.ID)
		if out[i].Tiebreaker {
			s.sawTiebreaker.Store(true)
		}
	}
	return out
}

// heard returns the time of this leader's last contact with another node, in Unix nanoseconds, or 0
// if it is unknown. For the time before its election, only its contact with the previous leader
// counts. Earlier contact with the other nodes means nothing, because they have been responding to
// that leader since.
func (s *Server) heard(id string) int64 {
	r, t := s.raft.Load(), s.lastTerm()
	if r == nil || t == nil {
		return 0
	}
	at := s.trans.backoff.last(raft.ServerID(id), time.Now().Add(t.Since()-linux.SinceBoot()), r.LastContact())
	if at.IsZero() {
		return 0
	}
	return at.UnixNano()
}

// missing lists the voters that do not respond, for error messages.
func (s *Server) missing(ctx context.Context) string {
	var ps []Peer
	for _, sv := range voters(s.servers()) {
		if p := s.peerOf(sv); p.ID != s.id {
			ps = append(ps, p)
		}
	}
	var silent []string
	for i, r := range s.askAll(ctx, ps) {
		if r != nil {
			continue
		}
		where := ps[i].APIAddr
		if why := s.cfg.Keys.Mismatch(where); why != nil {
			where += ": " + why.Error()
		}
		silent = append(silent, fmt.Sprintf("%s (%s)", nameOf(ps[i].ID), where))
	}
	return strings.Join(silent, ", ")
}
