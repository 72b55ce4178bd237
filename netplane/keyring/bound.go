package keyring

import (
	"context"
	"net"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// Bounds of what strangers can make a daemon hold. Handshakes cost the most: each address
// has a few at a time, and its others wait for these, so that a flood from one does not
// delay the rest. Neither those who wait nor those whom nobody knows take all the room.
const (
	maxConns      = 16_384   // of all its sockets together
	maxHandshakes = 16       // of one address
	maxWaiting    = 4096     // of one address, with those
	maxStrangers  = 256      // connections with a key that is not in the list: one may want to join
	strangerBytes = 32 << 10 // what each of those may send
)

// strange reports whether a connection's key is one that nobody knows.
func (r *Ring) strange(c *accepted) bool {
	p := r.now(c.peer)
	return p.Name == "" && !p.Anybody
}

// addStranger makes room for such a connection by ending the oldest one. r.mu is held.
func (r *Ring) addStranger(c *accepted) {
	if len(r.strangers) == maxStrangers {
		if old := r.strangers[0]; r.strange(old) {
			_ = old.raw.Close() // it may have ended long ago
		}
		r.strangers = slices.Delete(r.strangers, 0, 1)
	}
	r.strangers, c.stranger = append(r.strangers, c), true
}

// Read implements net.Conn. gRPC takes a whole request in before anybody looks at its caller.
func (c *accepted) Read(b []byte) (int, error) {
	if c.stranger && c.read > strangerBytes {
		if c.stranger = c.r.strange(c); c.stranger {
			return 0, status.Errorf(status.TooBig, "somebody with an unknown key has sent more than %d bytes", strangerBytes)
		}
	}
	n, err := c.Conn.Read(b)
	c.read += int64(n)
	return n, err
}

// Who is paced may make the calls of paceBurst at once. One that would wait longer than
// paceWait is refused.
const (
	paceBurst = 5 * time.Second
	paceWait  = 10 * time.Second
)

// Pace holds a call back while its caller's name makes more than so many a second at this daemon.
func Pace(ctx context.Context, rate int) error {
	a, ok := authOf(ctx)
	if !ok || a.r == nil {
		return nil
	}
	return a.r.pace(ctx, a.r.now(a.peer).Name, rate)
}

func (r *Ring) pace(ctx context.Context, name string, rate int) error {
	r.mu.Lock()
	now := time.Now()
	due := now.Add(-paceBurst)
	if last := r.paced[name]; last.After(due) {
		due = last
	}
	due = due.Add(time.Second / time.Duration(rate))
	wait := due.Sub(now)
	if wait <= paceWait {
		r.paced[name] = due
	}
	r.mu.Unlock()
	switch {
	case wait <= 0:
		return nil
	case wait > paceWait:
		return status.Errorf(status.Unavailable, "%s makes more than %d calls a second: ask again", name, rate)
	}
	return linux.Sleep(ctx, wait)
}

// gate has the handshakes of one address.
type gate struct {
	slots chan struct{}
	users int // under way or waiting
}

// enter waits for a handshake's turn, and returns what ends it.
func (r *Ring) enter(from net.Addr) (leave func(), err error) {
	host := hostOf(from)
	r.mu.Lock()
	if len(r.conns)+r.entering >= maxConns {
		r.mu.Unlock()
		return nil, status.Errorf(status.TooBig, "%d connections are open, as many as are allowed", maxConns)
	}
	g := r.gates[host]
	if g == nil {
		g = &gate{slots: make(chan struct{}, maxHandshakes)}
		r.gates[host] = g
	}
	if g.users >= maxWaiting {
		r.mu.Unlock()
		return nil, status.Errorf(status.TooBig, "%d others from %s wait for their handshake", maxWaiting, host)
	}
	g.users++
	r.entering++
	r.mu.Unlock()
	done := func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.entering--
		if g.users--; g.users == 0 {
			delete(r.gates, host)
		}
	}
	t := time.NewTimer(handshakeWait)
	defer t.Stop()
	select {
	case g.slots <- struct{}{}:
		return func() { <-g.slots; done() }, nil
	case <-t.C:
		done()
		return nil, status.Errorf(status.TooBig, "%d others from %s have not finished their handshake", maxHandshakes, host)
	}
}

func hostOf(a net.Addr) string {
	if host, _, err := net.SplitHostPort(a.String()); err == nil {
		return host
	}
	return a.String()
}
