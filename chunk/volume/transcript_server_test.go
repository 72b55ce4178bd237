package volume_test

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// server is a chunk server with one real store on an in-memory disk.
type server struct {
	s      *stage
	name   string
	id     ids.StoreID
	disk   *disk.Mem
	store  *store.Store // nil: the process is not running
	frozen bool
	boots  int
	runs   uint64
	held   []func() // requests that arrived while it was frozen
	conns  []*conn
	tamper func(*wire.Reply) // may be nil
}

func newServer(s *stage, i int) *server {
	n := &server{s: s, name: fmt.Sprint("store-", i+1), id: ids.StoreID{byte(i + 1)}, disk: disk.NewMem(16 << 20)}
	if err := store.Make(n.disk, store.Format{ID: n.id, Incarnation: 1, Cluster: "story", SegmentBytes: 64 * ids.BlockSize}); err != nil {
		s.t.Fatal(err)
	}
	n.start()
	return n
}

func (n *server) start() {
	n.runs++
	st, err := store.Open(store.Config{Disk: n.disk, BootID: fmt.Sprint("boot-", n.boots), Cluster: "story", Run: n.runs})
	if err == nil && n.s.confirms {
		err = st.Confirm()
	}
	if err != nil {
		n.s.t.Fatal(err)
	}
	n.store = st
}

// stop simulates kill -9, which closes the server's connections.
func (n *server) stop() {
	n.store = nil
	for _, c := range n.conns {
		n.s.after(hop, func() { c.end("reset") })
	}
	n.conns = nil
}

func (s *stage) freeze(names []string, on bool) {
	for _, name := range names {
		n := s.server(name)
		held := n.held
		n.frozen, n.held = on, nil
		for _, arrive := range held {
			s.after(0, arrive)
		}
	}
}

// arrive delivers a request to the store.
func (n *server) arrive(c *conn, q *wire.Request) {
	switch {
	case n.frozen:
		n.held = append(n.held, func() { n.arrive(c, q) })
	case n.store != nil && slices.Contains(n.conns, c):
		if q.Kind == wire.Ping {
			c.Replies([]*wire.Reply{{Kind: q.Kind, ID: q.ID}})
			return
		}
		n.s.traffic.requests[q.Kind]++
		n.s.traffic.bytes += len(wire.AppendRequest(nil, q)) + len(q.Data)
		n.store.Submit([]*wire.Request{q}, c)
	}
}

// conn is one connection from a gateway to a store.
type conn struct {
	g       *gateway
	n       *server
	replica int
	gen     uint64
	asked   map[uint64]*line // outstanding requests
	ended   bool
}

// Replies implements wire.Sink.
func (c *conn) Replies(rs []*wire.Reply) {
	for _, r := range rs {
		c.g.s.traffic.bytes += len(wire.AppendReply(nil, r)) + len(r.Data)
		r := *r
		if c.n.tamper != nil {
			c.n.tamper(&r)
		}
		r.Data = slices.Clone(r.Data)
		c.g.s.after(hop, func() {
			if c.ended {
				return
			}
			c.g.s.answered(c, &r)
			c.g.step(&volume.Replies{Replica: c.replica, Gen: c.gen, Replies: []*wire.Reply{&r}})
		})
	}
}

func (c *conn) end(why string) {
	if !c.ended {
		c.ended = true
		c.g.step(&volume.Down{Replica: c.replica, Gen: c.gen, Why: why})
		c.g.dial(c.replica)
	}
}
