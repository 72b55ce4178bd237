package server

import (
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

func testTransport(t *testing.T) *transport {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	n := newTransport("", newStreams(l, nil), nil, nil, func(uint64) bool { return true }, hclog.NewNullLogger())
	t.Cleanup(func() {
		if err := n.Close(); err != nil {
			t.Error(err)
		}
	})
	return n
}

// A heartbeat reaches the main loop like any other request, whatever handler raft sets. This is the
// protection against hashicorp/raft issue 695, on real TCP.
func TestTransportSendsHeartbeatsThroughMainLoop(t *testing.T) {
	a, b := testTransport(t), testTransport(t)
	var wrapped raft.Transport = b
	wrapped.SetHeartbeatHandler(func(rpc raft.RPC) { rpc.Respond(&raft.AppendEntriesResponse{Term: 666}, nil) })
	go func() {
		rpc := <-b.Consumer()
		rpc.Respond(&raft.AppendEntriesResponse{Term: 7}, nil)
	}()
	beat := &raft.AppendEntriesRequest{Addr: []byte(a.LocalAddr()), Term: 7}
	resp := &raft.AppendEntriesResponse{}
	if err := a.AppendEntries("b", b.LocalAddr(), beat, resp); err != nil {
		t.Fatal(err)
	}
	if resp.Term != 7 {
		t.Fatalf("the heartbeat was answered off the main loop (term %d)", resp.Term)
	}
}

// After a failure, entries wait for a successful heartbeat and are then sent at once. They do not
// wait if the node no longer leads.
func TestBackoffResumesAfterHeartbeat(t *testing.T) {
	a := testTransport(t)
	l := listen(t, "127.0.0.1:0")
	addr := raft.ServerAddress(l.Addr().String())
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	var leads atomic.Bool
	a.leads = func(uint64) bool { return leads.Load() }
	head := raft.RPCHeader{Addr: []byte(a.LocalAddr())}
	entries := &raft.AppendEntriesRequest{RPCHeader: head, Term: 3, PrevLogEntry: 4, PrevLogTerm: 3, LeaderCommitIndex: 4}
	send := func() error { return a.AppendEntries("b", addr, entries, &raft.AppendEntriesResponse{}) }
	for range 3 { // not leading: it fails without waiting
		if err := send(); err == nil {
			t.Fatal("entries got through to nobody")
		}
	}
	leads.Store(true)
	sent := make(chan error, 1)
	go func() { sent <- send() }()
	b := newTransport("", newStreams(listen(t, string(addr)), nil), nil, nil, nil, hclog.NewNullLogger())
	defer func() {
		if err := b.Close(); err != nil {
			t.Error(err)
		}
	}()
	var order []bool // whether each request was a heartbeat
	go func() {
		if err := a.AppendEntries("b", addr, &raft.AppendEntriesRequest{RPCHeader: head, Term: 3}, &raft.AppendEntriesResponse{}); err != nil {
			t.Error(err)
		}
	}()
	for range 2 {
		rpc := <-b.Consumer()
		order = append(order, rpc.Command.(*raft.AppendEntriesRequest).LeaderCommitIndex == 0)
		rpc.Respond(&raft.AppendEntriesResponse{Term: 3, Success: true}, nil)
	}
	if err := <-sent; err != nil || !order[0] || order[1] {
		t.Fatalf("heartbeats: %v, entries: %v", order, err)
	}
}

// Raft may send more requests after it has stopped taking responses. They must not block.
func TestPipelineAcceptsRequestsWhoseResponsesAreNotTaken(t *testing.T) {
	a, b := testTransport(t), testTransport(t)
	p, err := a.AppendEntriesPipeline("b", b.LocalAddr())
	if err != nil {
		t.Fatal(err)
	}
	const requests = 4
	sent := make(chan error, requests)
	go func() {
		for range requests {
			_, err := p.AppendEntries(&raft.AppendEntriesRequest{Term: 3, LeaderCommitIndex: 1}, &raft.AppendEntriesResponse{})
			sent <- err
		}
	}()
	for n, stuck := 0, time.After(30*time.Second); n < requests; {
		select {
		case rpc := <-b.Consumer():
			rpc.Respond(&raft.AppendEntriesResponse{Term: 3}, nil)
		case err := <-sent:
			if n++; err != nil {
				t.Fatal(err)
			}
		case <-stuck:
			t.Fatalf("request %d blocks", n+1)
		}
	}
	if err := p.Close(); err != nil {
		t.Error(err)
	}
}

type connFrom struct {
	net.Conn
	host byte
}

func (c connFrom) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, c.host)} }

// Connections that have not authenticated cannot evict a node's, however long that has been idle.
func TestStrangersAreEvictedBeforeNodes(t *testing.T) {
	var conns []*accepted
	for i, host := range []byte{1, 2, 3, 3} {
		conns = append(conns, &accepted{Conn: connFrom{host: host}})
		conns[i].heard.Store(uint64(i))
	}
	conns[0].admitted.Store(true)
	if got := leastNeeded(conns); got != conns[2] {
		t.Errorf("connection %d is evicted", got.heard.Load())
	}
	for _, c := range conns {
		c.admitted.Store(true)
	}
	if got := leastNeeded(conns); got != conns[0] {
		t.Errorf("among nodes, connection %d is evicted", got.heard.Load())
	}
}
