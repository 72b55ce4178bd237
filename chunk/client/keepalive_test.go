package client

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/stream"
)

// idlePeer returns n idle connections whose pings stay in their outboxes.
func idlePeer(t *testing.T, n int) peer {
	p := peer{}
	for range n {
		near, far := net.Pipe()
		c, err := newConn(near, stream.Window)
		if err != nil {
			t.Fatal(err)
		}
		c.out.Cork()
		c.waiting.Store(true)
		c.received.Store(1) // the handshake
		t.Cleanup(func() { c.fail(io.EOF); _ = far.Close() })
		p[c] = struct{}{}
	}
	return p
}

// play runs one ping interval, in which answers decides whose pings are answered. It returns the
// connections that pinged.
func (p peer) play(answers func(*conn) bool) (pinged []*conn) {
	before := map[*conn]int{}
	for c := range p {
		before[c] = c.out.Pending()
	}
	p.turn(time.Second)
	for c := range p {
		if c.out.Pending() > before[c] {
			if pinged = append(pinged, c); answers(c) {
				c.received.Add(1)
			}
		}
	}
	return pinged
}

func (p peer) ended() (n int) {
	for c := range p {
		if c.why != nil {
			n++
		}
	}
	return n
}

func all(*conn) bool  { return true }
func none(*conn) bool { return false }

func TestKeepaliveOneIdleConnectionPingsForAll(t *testing.T) {
	p, last := idlePeer(t, 300), map[*conn]int{}
	pings := 0
	for turn := 1; turn <= 10*restPings; turn++ {
		pinged := p.play(all)
		if pings += len(pinged); len(pinged) == 0 {
			t.Fatalf("nobody pings in turn %d", turn)
		}
		for _, c := range pinged {
			last[c] = turn
		}
		for c := range p {
			if turn-last[c] > restPings+1 {
				t.Fatalf("one has not pinged for %d turns", turn-last[c])
			}
		}
	}
	if pings > 10*(len(p)+restPings) || p.ended() > 0 {
		t.Errorf("%d pings, %d connections ended", pings, p.ended())
	}
}

// Many idle connections detect a silent peer in the same interval as a single one.
func TestKeepaliveSilentPeerClosesAll(t *testing.T) {
	for _, n := range []int{1, 300} {
		p := idlePeer(t, n)
		for range 7 {
			p.play(all)
		}
		for range silentPings {
			if p.play(none); p.ended() > 0 {
				t.Fatalf("%d of %d have ended too soon", p.ended(), n)
			}
		}
		if p.play(none); p.ended() != n {
			t.Errorf("%d of %d have ended", p.ended(), n)
		}
	}
}

// A silent connection among live ones is closed alone, and quickly if a reply is outstanding.
func TestKeepaliveClosesOnlySilentConnection(t *testing.T) {
	for _, awaits := range []bool{true, false} {
		p := idlePeer(t, 300)
		var dead *conn
		for dead = range p {
		}
		if awaits {
			dead.awaited.Store(1)
		}
		turns := silentPings + 1
		if !awaits {
			turns += restPings
		}
		for range turns {
			p.play(func(c *conn) bool { return c != dead })
		}
		if dead.why == nil || p.ended() != 1 {
			t.Errorf("awaits %v: it ended with %v, and %d in all", awaits, dead.why, p.ended())
		}
	}
}
