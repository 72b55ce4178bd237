// This file implements raft's network transport over authenticated connections.

package server

import (
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// raftTimeout is the timeout of one message to a peer. A snapshot gets more, depending on its size.
const raftTimeout = 5 * time.Second

// raftRest is how long a peer may take to finish a message. By then the peer has given up itself.
const raftRest = 2 * raftTimeout

// transport is raft's TCP transport without its heartbeat fast path, and with a filter on votes.
//
// hashicorp/raft 1.8.0 (issue 695) handles heartbeats on the transport's own goroutine, which
// raises the term while the leader loop runs. A deposed leader can then store an entry under the
// new term, and two nodes commit different entries at one index. Without the fast path, heartbeats
// pass through the main loop like every other request, unless that loop is waiting for the disk
// (raft_slow_disk.go).
type transport struct {
	*raft.NetworkTransport
	id      string // of this node
	streams *streams
	vote    *voter // nil if this node votes without restriction
	leads   func(term uint64) bool
	backoff peerBackoff

	disk        atomic.Pointer[slowDisk]    // nil until raft runs
	resignation atomic.Pointer[resignation] // the latest; nil if none
	yields      atomic.Bool                 // other nodes should lead, so this one does not campaign

	out  chan raft.RPC // to raft's main loop
	stop chan struct{}
	once sync.Once
	wg   sync.WaitGroup
}

var (
	_ raft.Transport   = (*transport)(nil)
	_ raft.WithPreVote = (*transport)(nil)
	_ raft.WithClose   = (*transport)(nil)
)

func newTransport(id string, s *streams, peers raft.ServerAddressProvider, vote *voter, leads func(term uint64) bool, log hclog.Logger) *transport {
	t := &transport{id: id, streams: s, vote: vote, leads: leads, out: make(chan raft.RPC), stop: make(chan struct{})}
	t.NetworkTransport = raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: s, MaxPool: 3, Timeout: raftTimeout, ServerAddressProvider: peers, Logger: log})
	t.NetworkTransport.SetHeartbeatHandler(t.heartbeat)
	t.wg.Go(t.filter)
	return t
}

// SetHeartbeatHandler deliberately does nothing; see transport.
func (*transport) SetHeartbeatHandler(func(raft.RPC)) {}

// Consumer implements raft.Transport.
func (t *transport) Consumer() <-chan raft.RPC { return t.out }

// filter rejects requests for votes that this node may not grant, and forwards everything else in
// order.
func (t *transport) filter() {
	for {
		select {
		case <-t.stop:
			return
		case rpc := <-t.NetworkTransport.Consumer():
			if t.refuseOwn(rpc) {
				continue
			}
			if t.vote != nil && t.refuse(rpc) {
				t.vote.refusals.Add(1)
				continue
			}
			select {
			case t.out <- rpc:
			case <-t.stop:
				return
			}
		}
	}
}

func (t *transport) refuse(rpc raft.RPC) bool {
	switch req := rpc.Command.(type) {
	case *raft.RequestVoteRequest:
		if term, may := t.vote.may(req.Term); !may {
			rpc.Respond(&raft.RequestVoteResponse{RPCHeader: t.vote.header, Term: term}, nil)
			return true
		}
	case *raft.RequestPreVoteRequest:
		if term, may := t.vote.may(req.Term); !may {
			rpc.Respond(&raft.RequestPreVoteResponse{RPCHeader: t.vote.header, Term: term}, nil)
			return true
		}
	}
	return false
}

// RequestVote implements raft.Transport.
func (t *transport) RequestVote(id raft.ServerID, target raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if t.vote != nil {
		if term, may := t.vote.may(req.Term); !may {
			*resp = raft.RequestVoteResponse{RPCHeader: t.vote.header, Term: term}
			return nil
		}
	}
	if err := t.requestVote(id, target, req, resp); err != nil {
		return err
	}
	return checkResponder(id, resp.RPCHeader)
}

// RequestPreVote implements raft.WithPreVote.
func (t *transport) RequestPreVote(id raft.ServerID, target raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if t.vote != nil {
		if term, may := t.vote.may(req.Term); !may {
			*resp = raft.RequestPreVoteResponse{RPCHeader: t.vote.header, Term: term}
			return nil
		}
	}
	if t.abstains() {
		return errResigned
	}
	if err := t.NetworkTransport.RequestPreVote(id, target, req, resp); err != nil {
		return err
	}
	return checkResponder(id, resp.RPCHeader)
}

// Close implements raft.WithClose. It closes all inbound and outbound connections.
func (t *transport) Close() (err error) {
	t.once.Do(func() {
		close(t.stop)
		err = t.NetworkTransport.Close()
		t.CloseStreams()
		err = errors.Join(err, t.streams.hangUp())
		t.wg.Wait()
	})
	return err
}

// streams is raft's stream layer on a given listener. It accepts only metadata nodes. It tracks
// accepted connections, because raft's transport does not close them when it shuts down.
type streams struct {
	net.Listener
	keys  *keyring.Ring
	rest  time.Duration // timeout for the rest of a partly received message, and for sending a reply
	heard atomic.Uint64 // counts the reads of all accepted connections

	// Set before the first connection (lineage.go).
	lineage func() *pb.Lineage      // of this node
	admit   func(*pb.Lineage) error // decides whether to serve a peer's connection

	mu     sync.Mutex             // guards both below
	conns  map[net.Conn]*accepted // len ≤ maxRaftConns
	closed bool
}

// maxRaftConns limits the connections from all nodes together. At the limit, a new connection
// evicts another, so that idle connections cannot lock nodes out.
const maxRaftConns = 256

func newStreams(l net.Listener, keys *keyring.Ring) *streams {
	return &streams{Listener: keys.Listener(l, onlyNodes), keys: keys, rest: raftRest, conns: map[net.Conn]*accepted{},
		lineage: func() *pb.Lineage { return nil }, admit: func(*pb.Lineage) error { return nil }}
}

// onlyNodes refuses an authenticated peer that is not a metadata node.
func onlyNodes(p keyring.Peer) error {
	if !p.Anybody && !p.Is("meta") {
		return status.Errorf(status.Permission, "%s is not a metadata node", cmp.Or(p.Name, "an unknown peer"))
	}
	return nil
}

// Accept implements net.Listener.
func (s *streams) Accept() (net.Conn, error) {
	c, err := s.Listener.Accept()
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, errors.Join(net.ErrClosed, c.Close())
	}
	if len(s.conns) >= maxRaftConns {
		silent := leastNeeded(slices.Collect(maps.Values(s.conns)))
		delete(s.conns, silent.Conn)
		_ = silent.Conn.Close() // its peer dials again
	}
	a := &accepted{Conn: c, s: s}
	a.heard.Store(s.heard.Add(1))
	s.conns[c] = a
	return a, nil
}

// leastNeeded returns the connection that has been idle longest. Those that are not known to come
// from a node go first, and among them those of the address that has the most.
func leastNeeded(conns []*accepted) *accepted {
	slices.SortFunc(conns, func(a, b *accepted) int { return cmp.Compare(a.heard.Load(), b.heard.Load()) })
	unknown := slices.DeleteFunc(slices.Clone(conns), func(c *accepted) bool { return c.admitted.Load() })
	if i := share.Victim(unknown, func(c *accepted) share.Owner { return share.Address(c.RemoteAddr().String()) }); i >= 0 {
		return unknown[i]
	}
	return conns[0]
}

// accepted is an inbound connection that unregisters itself on Close. Raft reads without a deadline
// and trusts any length, so accepted enforces a deadline and a size limit on each message.
type accepted struct {
	net.Conn
	s        *streams
	heard    atomic.Uint64 // value of streams.heard at the last read
	admitted atomic.Bool   // the peer is a node of this cluster

	// Owned by the reading goroutine. Another goroutine reads a snapshot, while the first one
	// waits.
	frame frame
	late  time.Time // deadline of the message in progress; zero if not set yet
}

// Read implements net.Conn.
func (c *accepted) Read(b []byte) (int, error) {
	switch {
	case !c.frame.begun:
		c.late = time.Time{} // a peer may be idle between messages
	case c.frame.body(): // no overall limit while data keeps arriving
		c.late = time.Now().Add(3 * c.s.rest)
	case c.late.IsZero():
		c.late = time.Now().Add(c.s.rest)
	}
	if err := c.SetReadDeadline(c.late); err != nil {
		return 0, err
	}
	n, err := c.readAdmitted(b)
	c.heard.Store(c.s.heard.Add(1))
	before := c.frame.ended
	if e := c.frame.take(b[:n]); e != nil {
		return 0, e
	}
	if c.frame.ended != before {
		c.late = time.Time{}
	}
	return n, err
}

// readAdmitted reads what follows the peer's greeting, once its lineage is admitted.
func (c *accepted) readAdmitted(b []byte) (int, error) {
	if c.admitted.Load() || len(b) == 0 {
		return c.Conn.Read(b)
	}
	n, err := io.ReadFull(c.Conn, b[:1])
	var theirs *pb.Lineage
	if err == nil && b[0] == greetingMark {
		n = 0
		if err = c.SetReadDeadline(time.Now().Add(c.s.rest)); err == nil {
			theirs, err = readGreeting(c.Conn)
		}
		err = cmp.Or(err, c.SetReadDeadline(c.late))
	}
	if err == nil {
		err = c.s.admit(theirs)
	}
	if err != nil {
		return 0, err
	}
	c.admitted.Store(true)
	if n == 0 {
		return c.Conn.Read(b)
	}
	return n, nil
}

// Write implements net.Conn.
func (c *accepted) Write(b []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(c.s.rest)); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

// Close implements net.Conn.
func (c *accepted) Close() error {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	delete(c.s.conns, c.Conn)
	return c.Conn.Close()
}

// hangUp closes every accepted connection and refuses new ones.
func (s *streams) hangUp() (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	for c := range s.conns {
		if e := c.Close(); e != nil && !errors.Is(e, net.ErrClosed) {
			err = errors.Join(err, e)
		}
	}
	clear(s.conns)
	return err
}

// Dial implements raft.StreamLayer.
func (s *streams) Dial(addr raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	c, err := link.DialControl(ctx, string(addr))
	if err != nil {
		return nil, err
	}
	if c, err = s.keys.Dial(ctx, c, keyring.AnyMeta); err != nil {
		return nil, err
	}
	if own := s.lineage(); own != nil {
		if err := writeGreeting(c, own); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return c, nil
}
