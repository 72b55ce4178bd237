package client_test

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/client"
	"github.com/cairnstore/cairn/chunk/server"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// hungStore answers nothing, and reports each request with its sink.
type hungStore struct {
	id   ids.StoreID
	came chan hungRequest
}

type hungRequest struct {
	id   uint64
	sink wire.Sink
}

func newHungStore() *hungStore { return &hungStore{ids.NewStoreID(), make(chan hungRequest, 1000)} }

func (s *hungStore) ID() ids.StoreID { return s.id }

func (s *hungStore) OldestOperation() time.Duration { return time.Hour }

func (s *hungStore) Submit(reqs []*wire.Request, sink wire.Sink) {
	for _, q := range reqs {
		s.came <- hungRequest{q.ID, sink}
	}
}

func (s *hungStore) next(t *testing.T) (r hungRequest) {
	t.Helper()
	select {
	case r = <-s.came:
	case <-time.After(patience):
		t.Fatal("no request has reached the store")
	}
	return r
}

// largeReads exceed a window.
func (s *hungStore) largeReads() (reqs []*wire.Request) {
	for i := range uint64(40) {
		reqs = append(reqs, &wire.Request{Kind: wire.Read, ID: i, Store: s.id, Count: 256})
	}
	return reqs
}

func dialIn(t *testing.T, pool *client.Pool, addr string, grants ...*pb.Grant) (client.Link, *probe) {
	p := newProbe()
	l := client.Dial(client.Config{Addr: addr, Cluster: cluster, Pool: pool, Attempt: patience, Ping: patience, Grants: func() []*pb.Grant { return grants }}, p)
	t.Cleanup(l.Close)
	return l, p
}

// The links use the same request IDs, and each gets its own replies.
func TestLinksShareOneConnection(t *testing.T) {
	noLeak(t)
	var stores []server.Store
	for range 12 {
		stores = append(stores, newMemStore(false))
	}
	n, pool := startNode(t, "127.0.0.1:0", stores...), &client.Pool{}
	var wg sync.WaitGroup
	var links []client.Link
	var probes []*probe
	for _, st := range stores {
		l, p := dialIn(t, pool, n.addr)
		links, probes = append(links, l), append(probes, p)
		wg.Go(func() {
			p.want(t, "up 1")
			write(t, l, p, 1, st.ID(), 0, 50)
			readBack(t, l, p, st.ID(), 0, 50)()
		})
	}
	if wg.Wait(); n.srv.Conns() != 1 {
		t.Fatalf("%d connections", n.srv.Conns())
	}
	links[0].Close()
	write(t, links[1], probes[1], 1, stores[1].ID(), 0, 1)
	n.stop()
	for _, p := range probes[1:] {
		p.want(t, "down 1: ")
		p.want(t, "lost: ")
	}
	n = startNode(t, n.addr, stores...)
	for i, p := range probes[1:] {
		p.want(t, "up 2")
		write(t, links[i+1], p, 2, stores[i+1].ID(), 0, 1)
	}
	if n.srv.Conns() != 1 {
		t.Fatalf("%d connections after the restart", n.srv.Conns())
	}
}

func TestHungStoreBlocksNoOtherLink(t *testing.T) {
	noLeak(t)
	hung, healthy := newHungStore(), newMemStore(false)
	n, pool := startNode(t, "127.0.0.1:0", hung, healthy), &client.Pool{}
	good, p := dialIn(t, pool, n.addr)
	p.want(t, "up 1")
	for range 3 { // the server still holds the window of each earlier link
		l, q := dialIn(t, pool, n.addr)
		q.want(t, "up 1")
		l.Send(1, hung.largeReads())
		write(t, good, p, 1, healthy.id, 0, 50)
		if l.Close(); len(q.events) > 0 {
			t.Fatalf("unexpected: %s", <-q.events)
		}
	}
	if len(p.events) > 0 || len(hung.came) != 3*15 {
		t.Fatalf("%d events on the healthy link, and %d requests at the hung store", len(p.events), len(hung.came))
	}
}

func serveWithLittleMemory(t *testing.T, stores ...server.Store) (addr string) {
	listener, err := link.Listen(link.Config{Addr: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	srv := server.New(server.Config{Cluster: cluster, Stores: stores, AllBytes: 3 << 20})
	var wg sync.WaitGroup
	wg.Go(func() { _ = srv.Serve(listener) })
	t.Cleanup(func() { _ = srv.Close(); wg.Wait() })
	return listener.Addr().String()
}

// The server cannot skip a request for which it has no memory, so it drops the rest of that channel. The
// writer's own deadlines decide whether the store is busy or hung, and it resends once there is room.
func TestStuckStoreThatHoldsAllMemoryBlocksNoOtherLink(t *testing.T) {
	noLeak(t)
	stuck, healthy := newHungStore(), newMemStore(false)
	addr, pool := serveWithLittleMemory(t, stuck, healthy), &client.Pool{}
	good, p := dialIn(t, pool, addr)
	bad, q := dialIn(t, pool, addr)
	p.want(t, "up 1")
	q.want(t, "up 1")
	write(t, good, p, 1, healthy.id, 0, 1)
	bad.Send(1, []*wire.Request{{Kind: wire.Merge, ID: 99, Store: stuck.id}}) // it never ends, and holds nothing up
	stuck.next(t)
	for gen := range uint64(3) {
		var replied sync.WaitGroup
		replied.Add(1)
		q.expect(0, func(*wire.Reply) { replied.Done() })
		q.expect(1, func(*wire.Reply) {})
		bad.Send(gen+1, append(stuck.largeReads()[:3], &wire.Request{Kind: wire.Flush, ID: 3, Store: stuck.id}))
		write(t, good, p, 1, healthy.id, 0, 50)
		if len(stuck.came) != 2 { // the flush would fit, but must not overtake
			t.Fatalf("%d requests are at the stuck store", len(stuck.came))
		}
		first, second := stuck.next(t), stuck.next(t)
		first.sink.Replies([]*wire.Reply{{Kind: wire.Read, ID: first.id}})
		if write(t, good, p, 1, healthy.id, 0, 1); len(p.events)+len(q.events) > 0 {
			t.Fatalf("%d events on the healthy link, and %d on the other, which still awaits a reply", len(p.events), len(q.events))
		}
		wait(t, &replied)
		second.sink.Replies([]*wire.Reply{{Kind: wire.Read, ID: second.id}})
		q.want(t, fmt.Sprint("down ", gen+1, ": the server closed the channel"))
		q.want(t, fmt.Sprint("up ", gen+2))
	}
}

// Release 1.2.0 closes each new channel of a hung store at once, so none lasts long enough for a timeout.
func TestStoreWhoseChannelsAreAllRefusedIsLost(t *testing.T) {
	noLeak(t)
	addr, peers := listenByHand(t)
	pool := &client.Pool{}
	_, other := dialIn(t, pool, addr) // keeps the connection open
	server := next(t, peers)
	server.write(wire.AppendReply(nil, &wire.Reply{Kind: wire.Hello, ID: server.read().ID, Flags: wire.FlagChannels}))
	other.want(t, "up 1")
	l, p := dialIn(t, pool, addr)
	for gen := uint64(1); !strings.HasPrefix(p.want(t, ""), "lost: "); gen++ {
		if gen == 40 {
			t.Fatal("the store is never reported as lost")
		}
		l.Send(gen, []*wire.Request{{Kind: wire.Seal}})
		server.write(wire.AppendReply(nil, &wire.Reply{Kind: wire.Hello, ID: server.read().ID, Status: status.Unavailable}))
		p.want(t, "down ")
	}
}

// busyStore is a hungStore whose disk works. It reports each look at that disk.
type busyStore struct {
	*hungStore
	oldest time.Duration
	looked chan struct{}
}

func (s busyStore) OldestOperation() time.Duration {
	s.looked <- struct{}{}
	return s.oldest
}

// The wait outlasts the timeouts of the client's pings, and of the data that fills its socket.
func TestBusyStoreMakesItsLinkWaitAtTheMemoryLimit(t *testing.T) {
	for name, c := range map[string]struct {
		oldest time.Duration
		shared bool
	}{"long queue": {time.Millisecond, true}, "sync": {450 * time.Millisecond, true}, "long sync and no other store": {20 * time.Second, false}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			busy, other := busyStore{newHungStore(), c.oldest, make(chan struct{}, 1000)}, newMemStore(false)
			addr, pool := serveWithLittleMemory(t, busy, other), &client.Pool{}
			l, p := dialIn(t, pool, addr)
			if p.want(t, "up 1"); c.shared {
				l, p := dialIn(t, pool, addr)
				p.want(t, "up 1")
				write(t, l, p, 1, other.id, 0, 1)
			}
			const writes, blocks = 15, 256
			var replied sync.WaitGroup
			for id := range uint64(writes) {
				replied.Add(1)
				p.expect(id, func(*wire.Reply) { replied.Done() })
				l.Send(1, []*wire.Request{{Kind: wire.Write, ID: id, Store: busy.id, Count: blocks, Sums: make([]uint32, blocks), Data: make([]byte, blocks*ids.BlockSize)}})
			}
			for range 20 {
				select {
				case <-busy.looked:
				case event := <-p.events:
					t.Fatal(event)
				}
			}
			if len(busy.came) != 2 {
				t.Errorf("%d requests are at the store, and 2 fit", len(busy.came))
			}
			for range writes {
				r := busy.next(t)
				r.sink.Replies([]*wire.Reply{{Kind: wire.Write, ID: r.id}})
			}
			wait(t, &replied)
		})
	}
}

// A store fences the requests of an earlier link by their sink, and their replies do not reach the next.
func TestNewLinkIsANewConnectionToItsStore(t *testing.T) {
	noLeak(t)
	st := newHungStore()
	n, pool := startNode(t, "127.0.0.1:0", st), &client.Pool{}
	_, other := dialIn(t, pool, n.addr) // keeps the connection open
	other.want(t, "up 1")
	ask := func(l client.Link, id uint64) hungRequest {
		l.Send(1, []*wire.Request{{Kind: wire.Seal, ID: id, Store: st.id}})
		return st.next(t)
	}
	first, p := dialIn(t, pool, n.addr)
	p.want(t, "up 1")
	old, alsoOld := ask(first, 7), ask(first, 8)
	first.Close()
	second, q := dialIn(t, pool, n.addr)
	q.want(t, "up 1")
	var wg sync.WaitGroup
	var got atomic.Uint64
	wg.Add(1)
	q.expect(7, func(r *wire.Reply) { got.Store(r.Count64); wg.Done() })
	current := ask(second, 7)
	if old.sink != alsoOld.sink || old.sink == current.sink || n.srv.Conns() != 1 {
		t.Fatalf("the sinks are %v, %v and %v, over %d connections", old.sink, alsoOld.sink, current.sink, n.srv.Conns())
	}
	old.sink.Replies([]*wire.Reply{{Kind: wire.Seal, ID: old.id, Count64: 1}})
	current.sink.Replies([]*wire.Reply{{Kind: wire.Seal, ID: current.id, Count64: 2}})
	if wait(t, &wg); got.Load() != 2 || len(p.events)+len(q.events)+len(other.events) > 0 {
		t.Fatalf("got reply %d, or an event", got.Load())
	}
}

func TestServerWithoutChannelsGetsAConnectionPerLink(t *testing.T) {
	noLeak(t)
	addr, peers := listenByHand(t)
	pool := &client.Pool{}
	a, p := dialIn(t, pool, addr)
	b, q := dialIn(t, pool, addr)
	servers := []*peer{next(t, peers), nil}
	servers[0].greet(0)
	servers[1] = next(t, peers)
	servers[1].greet(0)
	p.want(t, "up 1")
	q.want(t, "up 1")
	a.Send(1, []*wire.Request{{Kind: wire.Flush, ID: 1 << 40}})
	b.Send(1, []*wire.Request{{Kind: wire.Flush, ID: 2 << 40}})
	if sum := servers[0].read().ID + servers[1].read().ID; sum != 3<<40 {
		t.Fatalf("the IDs add up to %#x", sum)
	}
}

func TestLinkWithMoreGrantsGetsANewConnection(t *testing.T) {
	noLeak(t)
	n, pool := startNode(t, "127.0.0.1:0"), &client.Pool{}
	for _, c := range []struct{ layer, conns int }{{2, 1}, {1, 1}, {3, 2}, {3, 2}} {
		_, p := dialIn(t, pool, n.addr, &pb.Grant{VolumeId: 1, Layer: uint32(c.layer)})
		if p.want(t, "up 1"); n.srv.Conns() != c.conns {
			t.Fatalf("a grant for layer %d leads to %d connections, want %d", c.layer, n.srv.Conns(), c.conns)
		}
	}
}
