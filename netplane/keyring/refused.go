package keyring

import (
	"crypto/tls"
	"errors"
	"net"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// TLS does not say why it refuses. So both ends note it: the one that refuses for `cairn
// status`, the other one for its own error.

// So many refusals are remembered, and for so long.
const (
	maxRefusals  = 32
	refusalsKept = 10 * time.Minute
)

type refusal struct {
	who string // as Refusals has it
	at  time.Time
}

// OnRefused has f called when somebody who connects is refused. It must not wait.
func (r *Ring) OnRefused(f func(from net.Addr, who Peer, why error)) { r.refused.Store(&f) }

// Refused tells of somebody who had connected, and was refused then. Connections that
// failed by themselves are nobody's refusal.
func (r *Ring) Refused(from net.Addr, who Peer, why error) {
	if r == nil || !errors.Is(why, status.Permission) {
		return
	}
	last := refusal{who.Name, time.Now()}
	if last.who == "" {
		last.who = hostOf(from)
	}
	r.mu.Lock()
	r.refusals = append(slices.DeleteFunc(r.refusals, func(x refusal) bool { return x.who == last.who }), last)
	r.refusals = r.refusals[max(0, len(r.refusals)-maxRefusals):]
	r.mu.Unlock()
	if f := r.refused.Load(); f != nil {
		(*f)(from, who, why)
	}
}

// Refusals lists who was refused lately: by the name that its key had, or else by its IP address.
func (r *Ring) Refusals() (who []string) {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, x := range r.refusals {
		if time.Since(x.at) < refusalsKept {
			who = append(who, x.who)
		}
	}
	return who
}

// ShutOut reports whether a metadata node has refused this ring's key. That is for good.
func (r *Ring) ShutOut() bool {
	if r == nil {
		return false
	}
	k := r.shutOut.Load()
	return k != nil && *k == r.own.Load().key
}

// badCertificate is how a server of TLS 1.3 refuses a key. The client hears it at its first read.
const badCertificate tls.AlertError = 42

// toNode is a connection to a metadata node, opened with a key.
type toNode struct {
	net.Conn
	r    *Ring
	key  Key
	addr string // as it was dialled
}

// Read implements net.Conn.
func (c *toNode) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if op, is := errors.AsType[*net.OpError](err); is && op.Op == "remote error" && op.Err.Error() == badCertificate.Error() { // Go hides its type
		c.r.shutOut.Store(&c.key)
		c.r.noteHandshake(c.addr, ErrRefusedHere)
	}
	return n, err
}
