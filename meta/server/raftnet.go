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

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// raftTimeout bounds one message to a peer; a snapshot gets more by its size.
const raftTimeout = 5 * time.Second

// raftRest is how long a peer may take over what it has begun: it has given up before.
const raftRest = 2 * raftTimeout

// transport is raft's TCP transport without its heartbeat shortcut, and with a
// say in elections.
//
// hashicorp/raft 1.8.0 (issue 695) hands heartbeats to a handler on the
// transport's own goroutine, which raises the term under the leader's loop; a
// deposed leader can then store an entry under the new term, and two nodes
// commit different entries at one index. Without the handler heartbeats pass
// through the main loop like every other request, unless that waits for the
// disk (slowraft.go).
type transport struct {
	*raft.NetworkTransport
	streams *streams
	vote    *voter // nil: this node votes like any other
	leads   func(term uint64) bool
	backoff peerBackoff

	disk        atomic.Pointer[slowDisk]    // nil until raft runs
	resignation atomic.Pointer[resignation] // the last one; nil: none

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

func newTransport(s *streams, peers raft.ServerAddressProvider, vote *voter, leads func(term uint64) bool, log hclog.Logger) *transport {
	t := &transport{streams: s, vote: vote, leads: leads, out: make(chan raft.RPC), stop: make(chan struct{})}
	t.NetworkTransport = raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: s, MaxPool: 3, Timeout: raftTimeout, ServerAddressProvider: peers, Logger: log})
	t.NetworkTransport.SetHeartbeatHandler(t.heartbeat)
	t.wg.Go(t.filter)
	return t
}

// SetHeartbeatHandler does nothing, on purpose; see transport.
func (*transport) SetHeartbeatHandler(func(raft.RPC)) {}

// Consumer implements raft.Transport.
func (t *transport) Consumer() <-chan raft.RPC { return t.out }

// filter answers the requests for votes this node may not give, and passes on
// everything else in order.
func (t *transport) filter() {
	for {
		select {
		case <-t.stop:
			return
		case rpc := <-t.NetworkTransport.Consumer():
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
	return t.requestVote(id, target, req, resp)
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
	return t.NetworkTransport.RequestPreVote(id, target, req, resp)
}

// Close implements raft.WithClose: no connection is left, in or out.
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

// streams carries raft over a given listener, between metadata nodes only. It
// remembers accepted connections: raft's transport leaves them to their peers
// when it is closed.
type streams struct {
	net.Listener
	keys  *keyring.Ring
	rest  time.Duration // for what is left of a message that was begun, and for an answer
	heard atomic.Uint64 // reads of all accepted connections

	// Set before the first connection (lineage.go).
	lineage func() *pb.Lineage      // of this node
	admit   func(*pb.Lineage) error // whether a peer's connection is served

	mu     sync.Mutex             // guards both below
	conns  map[net.Conn]*accepted // len ≤ maxRaftConns
	closed bool
}

// maxRaftConns is of all nodes together. A new one ends that which was silent longest, so
// that silent ones keep nobody out.
const maxRaftConns = 256

func newStreams(l net.Listener, keys *keyring.Ring) *streams {
	return &streams{Listener: keys.Listener(l, onlyNodes), keys: keys, rest: raftRest, conns: map[net.Conn]*accepted{},
		lineage: func() *pb.Lineage { return nil }, admit: func(*pb.Lineage) error { return nil }}
}

// onlyNodes refuses who has a key and is no metadata node.
func onlyNodes(p keyring.Peer) error {
	if !p.Anybody && !p.Is("meta") {
		return status.Errorf(status.Permission, "%s is no metadata node", cmp.Or(p.Name, "somebody unknown"))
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
		silent := slices.MinFunc(slices.Collect(maps.Values(s.conns)), func(a, b *accepted) int { return cmp.Compare(a.heard.Load(), b.heard.Load()) })
		delete(s.conns, silent.Conn)
		_ = silent.Conn.Close() // its peer dials again
	}
	a := &accepted{Conn: c, s: s}
	a.heard.Store(s.heard.Add(1))
	s.conns[c] = a
	return a, nil
}

// accepted is a connection that takes itself off the list. Raft reads without a deadline
// and believes any length: here a message that was begun must end, and be of a size.
type accepted struct {
	net.Conn
	s     *streams
	heard atomic.Uint64 // place among all reads of all connections

	// Of the reader's goroutine. A snapshot is read by another one, while this waits.
	admitted bool
	frame    frame
	late     time.Time // when the message under way must have come; zero: not waited for yet
}

// Read implements net.Conn.
func (c *accepted) Read(b []byte) (int, error) {
	switch {
	case !c.frame.begun:
		c.late = time.Time{} // between messages a peer may be silent
	case c.frame.body(): // as long as it comes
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
	if c.admitted || len(b) == 0 {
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
	if c.admitted = err == nil; err != nil {
		return 0, err
	}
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

// hangUp ends every accepted connection, and those to come.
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
	c, err := link.Dialer{Timeout: timeout}.Dial(ctx, string(addr))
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
