// This file implements Link for a store in the same process.

package client

import (
	"sync"

	"github.com/cairnstore/cairn/chunk/internal/buffers"
	"github.com/cairnstore/cairn/proto/wire"
)

// Submitter is a store in this process.
type Submitter interface {
	Submit(reqs []*wire.Request, sink wire.Sink)
}

// localGen is the only connection of a local link.
const localGen = 1

type local struct {
	s Submitter
	h Handler

	mu     sync.Mutex // guards the fields below
	idle   *sync.Cond
	closed bool
	inside int // calls to the store or the handler that have not returned
}

var (
	_ Link      = (*local)(nil)
	_ wire.Sink = (*local)(nil)
)

// Local returns a Link to the in-process store s. Up(1) is called before Local returns. Replies is
// called on whichever goroutine the store replies from, possibly inside Send. Nothing is copied:
// the store owns Request.Data until Submit returns, and Request.Into is honored.
func Local(s Submitter, h Handler) Link {
	l := &local{s: s, h: h}
	l.idle = sync.NewCond(&l.mu)
	h.Up(localGen)
	return l
}

// Discard recycles a reply and its data. It is for the last receiver, once it needs neither.
func Discard(r *wire.Reply) {
	if r.Pooled {
		buffers.Put(r.Data)
	}
	r.Recycle()
}

// enter registers a call that Close must wait for. It returns false after Close.
func (l *local) enter() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return false
	}
	l.inside++
	return true
}

func (l *local) leave() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.inside--; l.inside == 0 && l.closed {
		l.idle.Broadcast()
	}
}

// Send implements Link.
func (l *local) Send(gen uint64, reqs []*wire.Request) {
	if gen != localGen || !l.enter() {
		return
	}
	defer l.leave()
	l.s.Submit(reqs, l)
}

// Replies implements wire.Sink. Replies that arrive after Close are dropped.
func (l *local) Replies(rs []*wire.Reply) {
	if !l.enter() {
		return
	}
	defer l.leave()
	l.h.Replies(localGen, rs)
}

// Close implements Link.
func (l *local) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	for l.inside > 0 {
		l.idle.Wait()
	}
}
