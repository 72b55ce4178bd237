package keyring

import (
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// ended is a connection that records being closed.
type ended struct {
	net.Conn
	is   bool
	from byte
}

func (e *ended) Close() error { e.is = true; return nil }

func (e *ended) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, e.from)} }

// The number of connections with unknown keys is limited. One whose key has been added in the
// meantime stays open.
func TestUnknownKeyConnectionsAreLimited(t *testing.T) {
	node, _, _, _ := world(t, Require)
	conns := make([]*ended, maxStrangers+3)
	for i := range conns {
		conns[i] = &ended{}
		key := Key{1, byte(i), byte(i >> 8)}
		if err := node.register(&accepted{raw: conns[i], r: node, peer: Peer{Key: key}}); err != nil {
			t.Fatal(err)
		}
		if i == 0 {
			amend(t, node, func(l *pb.Trust) { l.Keys = append(l.Keys, &pb.Identity{Name: "host/new", Key: key[:]}) })
		}
	}
	if conns[0].is || !conns[1].is || !conns[2].is || slices.ContainsFunc(conns[3:], func(e *ended) bool { return e.is }) {
		t.Errorf("not the oldest two strangers were ended: %v %v %v %v", conns[0].is, conns[1].is, conns[2].is, conns[3].is)
	}
}

// A flood of unknown keys from one address does not close the connection of a host that joins.
func TestUnknownKeysEvictTheirOwnAddress(t *testing.T) {
	node, _, _, _ := world(t, Require)
	joining := &ended{from: 1}
	for i := range 2 * maxStrangers {
		c := &ended{from: 2}
		if i == 0 {
			c = joining
		}
		if err := node.register(&accepted{raw: c, r: node, peer: Peer{Key: Key{1, byte(i), byte(i >> 8)}}}); err != nil {
			t.Fatal(err)
		}
	}
	if joining.is {
		t.Error("the connection from the other address was closed")
	}
}

// Queued handshakes are limited per address.
func TestHandshakesAreLimited(t *testing.T) {
	node := ring(t)
	synctest.Test(t, func(t *testing.T) {
		from := func(i byte) net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, i)} }
		var wg sync.WaitGroup
		defer wg.Wait()
		var running atomic.Int32
		for range waitingLimit.Each {
			wg.Go(func() {
				if _, err := node.enter(from(1)); err == nil {
					running.Add(1)
				}
			})
		}
		synctest.Wait()
		began := time.Now()
		if _, err := node.enter(from(1)); !errors.Is(err, status.TooBig) || int(running.Load()) != handshakeLimit.Each {
			t.Errorf("one more of that address: %v, and %d run", err, running.Load())
		}
		if _, err := node.enter(from(2)); err != nil || time.Since(began) > 0 {
			t.Errorf("one of another address, after %v: %v", time.Since(began), err)
		}
	})
}

// The users of a tenant share one limit of connections, which leaves other tenants and hosts theirs.
func TestConnectionsAreSharedByTenant(t *testing.T) {
	node, _, _, _ := world(t, Require)
	names := []string{"tenant/acme/ann", "tenant/acme/bob", "tenant/globex/cy", "host/h9"}
	amend(t, node, func(l *pb.Trust) {
		for i, name := range names {
			key := Key{1, byte(i)}
			l.Keys = append(l.Keys, &pb.Identity{Name: name, Key: key[:]})
		}
	})
	var last *accepted
	connect := func(i byte) error {
		last = &accepted{raw: &ended{}, r: node, peer: Peer{Key: Key{1, i}}}
		return node.register(last)
	}
	for range connLimit.Each {
		if err := connect(0); err != nil {
			t.Fatal(err)
		}
	}
	anns := last
	if err := connect(1); !errors.Is(err, status.TooBig) {
		t.Errorf("another user of the tenant: %v", err)
	}
	if err := errors.Join(connect(2), connect(3)); err != nil {
		t.Errorf("another tenant and a host: %v", err)
	}
	anns.forget()
	if err := connect(1); err != nil {
		t.Errorf("after one has closed: %v", err)
	}
}

// A client with an unknown key may send only enough to join. The limit is lifted once its key is in
// the list.
func TestUnknownKeyBytesAreLimited(t *testing.T) {
	for _, joins := range []bool{false, true} {
		node, _, stranger, _ := world(t, Require)
		out, in := bothEnds(t)
		var wg sync.WaitGroup
		wg.Go(func() {
			if c, err := stranger.Dial(t.Context(), out, AnyMeta); err == nil {
				_, _ = c.Write(make([]byte, 4*strangerBytes)) // the write may be cut off
			}
		})
		c, _, err := node.Accept(in)
		if err != nil {
			t.Fatal(err)
		}
		if joins {
			amend(t, node, func(l *pb.Trust) { l.Keys = append(l.Keys, &pb.Identity{Name: "host/new", Key: stranger.Key()}) })
		}
		if n, err := io.ReadFull(c, make([]byte, 4*strangerBytes)); joins && err != nil || !joins && !errors.Is(err, status.TooBig) {
			t.Errorf("joined %v: %d bytes, %v", joins, n, err)
		}
		_ = in.Close() // unblocks the writer
		wg.Wait()
	}
}
