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

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// dials keeps a connection to every node, and host, this one has asked something. Bounded
// by those there have been since the start.
type dials struct {
	mu    sync.Mutex                     // guards both below
	conns map[[2]string]*grpc.ClientConn // by address and name: an address may pass to another machine
	ended bool
}

func (s *Server) dial(addr string) (*grpc.ClientConn, error) { return s.dialTo(addr, keyring.AnyMeta) }

// dialTo connects to a machine by its name in the list of keys.
func (s *Server) dialTo(addr, name string) (*grpc.ClientConn, error) {
	d := &s.dials
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.ended {
		return nil, status.Errorf(status.Shutdown, "this node is closing")
	}
	if c := d.conns[[2]string{addr, name}]; c != nil {
		return c, nil
	}
	c, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(s.cfg.Keys.Credentials(name)), grpc.WithContextDialer(link.Dialer{}.Dial),
		grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: time.Second,
			Backoff: backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second}}))
	if err != nil {
		return nil, status.Errorf(status.Invalid, "%q is not an address: %w", addr, err)
	}
	if d.conns == nil {
		d.conns = map[[2]string]*grpc.ClientConn{}
	}
	d.conns[[2]string{addr, name}] = c
	return c, nil
}

func (d *dials) close() (err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.ended = true
	for _, c := range d.conns {
		err = errors.Join(err, c.Close())
	}
	d.conns = nil
	return err
}

// askNode asks whoever is at an address about itself; nil: no answer.
func (s *Server) askNode(ctx context.Context, addr string) *pb.NodeReply {
	c, err := s.dial(addr)
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	rep, err := pb.NewMetaClient(c).Node(ctx, &pb.NodeRequest{From: &pb.NodeReply{Id: s.id, Addr: s.addrs[raft.ServerID(s.id)].APIAddr}})
	if err != nil {
		return nil
	}
	return rep
}

// askEach is askNode for several addresses at once.
func (s *Server) askEach(ctx context.Context, addrs []string) []*pb.NodeReply {
	out := make([]*pb.NodeReply, len(addrs))
	var wg sync.WaitGroup
	for i, addr := range addrs {
		wg.Go(func() { out[i] = s.askNode(ctx, addr) })
	}
	wg.Wait()
	return out
}

// askAll asks these nodes at once; a nil element has not answered, or is not
// the node it should be. What their clocks say is of the return.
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

// nodes tells about every member. What each of them is stands in this node's
// configuration: their own may be older.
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
	}
	return out
}

// heard is when this node, as leader, last heard of another, as Unix nanoseconds;
// 0: it cannot tell. What it knows of the time before it led is the word of the
// leader it followed; of the others an earlier word says nothing, for they have
// answered that leader since.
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

// missing names the voters that do not answer, for errors.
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
