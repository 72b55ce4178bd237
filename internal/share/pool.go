package share

import (
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/cairnstore/cairn/proto/status"
)

// Limit bounds one resource. Except for an administrator, an owner also gets no more while it holds
// as many as remain free, so the last units go to those who have few.
type Limit struct {
	What  string // plural noun for errors
	Total int
	Each  int // for one owner of class Ordinary
}

// advice ends the text of every refusal.
const advice = ": retry later, or do less at a time"

// IsRefusal reports whether an error's text, which may come from another daemon, is a refusal by
// this package.
func IsRefusal(text string) bool { return strings.HasSuffix(text, advice) }

// Pool counts the units of one resource that each owner holds. The zero value is ready for use.
type Pool struct {
	mu      sync.Mutex // guards all below
	held    map[Owner]int
	used    [2]int // indexed by Owner.budget
	waiting []*waiter
}

type waiter struct {
	owner   Owner
	limit   Limit
	granted chan struct{}
}

func (o Owner) budget() int {
	if o.Class >= Host {
		return 1
	}
	return 0
}

// grant gives o a unit if it may have one. p.mu must be held.
func (p *Pool) grant(o Owner, l Limit) bool {
	held, free := p.held[o], l.Total-p.used[o.budget()]
	if free <= 0 || o.Class != Admin && held >= free || o.Class == Ordinary && held >= l.Each {
		return false
	}
	if p.held == nil {
		p.held = map[Owner]int{}
	}
	p.held[o]++
	p.used[o.budget()]++
	return true
}

// refusal explains why o gets no unit. p.mu must be held.
func (p *Pool) refusal(o Owner, l Limit) error {
	if held := p.held[o]; held > 0 {
		return status.Errorf(status.Unavailable, "%s already has its share of %s (%d)%s", o.Name, l.What, held, advice)
	}
	return status.Errorf(status.Unavailable, "the limit of %d %s has been reached%s", l.Total, l.What, advice)
}

// Take gives o a unit, or fails at once. release may be called more than once.
func (p *Pool) Take(o Owner, l Limit) (release func(), err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.grant(o, l) {
		return nil, p.refusal(o, l)
	}
	return p.releaser(o), nil
}

// Wait is like Take, but waits for a unit until ctx ends. An owner at its share delays nobody else.
// The caller must bound the number of waiters, usually with another Pool.
func (p *Pool) Wait(ctx context.Context, o Owner, l Limit) (release func(), err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.grant(o, l) {
		return p.releaser(o), nil
	}
	w := &waiter{o, l, make(chan struct{})}
	p.waiting = append(p.waiting, w)
	p.mu.Unlock()
	select {
	case <-w.granted:
	case <-ctx.Done():
	}
	p.mu.Lock()
	if i := slices.Index(p.waiting, w); i >= 0 {
		p.waiting = slices.Delete(p.waiting, i, i+1)
		return nil, p.refusal(o, l)
	}
	return p.releaser(o), nil
}

func (p *Pool) releaser(o Owner) func() {
	return sync.OnceFunc(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.used[o.budget()]--
		if p.held[o]--; p.held[o] == 0 {
			delete(p.held, o)
		}
		still := p.waiting[:0]
		for _, w := range p.waiting {
			if p.grant(w.owner, w.limit) {
				close(w.granted)
			} else {
				still = append(still, w)
			}
		}
		clear(p.waiting[len(still):])
		p.waiting = still
	})
}
