package share

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// rates are the calls per second of one owner, by class. Administrators have no limit, because they
// could stop the cluster anyway.
var rates = [...]int{Ordinary: 200, Operator: 5000, Host: 5000, Admin: 0}

const (
	burst   = 5 * time.Second  // an owner that has rested may make this much worth of calls at once
	maxWait = 10 * time.Second // a call that would wait longer is refused
	maxDebt = time.Second      // the most that Charge delays the next call; less than a client's timeout
)

// Pacer limits the rate of each owner's calls. The zero value is ready for use.
type Pacer struct {
	mu      sync.Mutex          // guards all below
	due     map[Owner]time.Time // when the owner's last call was scheduled
	sweepAt int                 // the size of due at which rested owners are dropped
}

// Wait delays a call while its owner exceeds its rate. For an ordinary owner the call counts weight
// times. A call that could not start before ctx's deadline is refused at once, and does not count.
func (p *Pacer) Wait(ctx context.Context, o Owner, weight int) error {
	if rates[o.Class] == 0 {
		return nil
	}
	if o.Class != Ordinary {
		weight = 1
	}
	p.mu.Lock()
	now, most := time.Now(), maxWait
	if deadline, has := ctx.Deadline(); has {
		most = max(0, min(most, deadline.Sub(now)*3/4)) // the call itself needs the rest
	}
	due := p.last(o, now).Add(o.cost(weight))
	wait := due.Sub(now)
	if wait <= most {
		p.due[o] = due
	}
	p.mu.Unlock()
	switch {
	case wait <= 0:
		return nil
	case wait > most:
		return status.Errorf(status.Unavailable, "%s exceeds its limit of %d calls per second%s", o.Name, rates[o.Class], advice)
	}
	return linux.Sleep(ctx, wait)
}

// Charge counts work that has been done for an ordinary owner, and so delays its next calls.
func (p *Pacer) Charge(o Owner, weight int) {
	if o.Class != Ordinary || weight <= 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	last := p.last(o, now)
	p.due[o] = last.Add(max(0, min(o.cost(weight), now.Add(maxDebt).Sub(last))))
}

func (o Owner) cost(weight int) time.Duration {
	return time.Duration(weight) * time.Second / time.Duration(rates[o.Class])
}

// last returns the time after which o's next call is scheduled. p.mu must be held.
func (p *Pacer) last(o Owner, now time.Time) time.Time {
	rested := now.Add(-burst)
	if p.due == nil {
		p.due = map[Owner]time.Time{}
	}
	if len(p.due) > p.sweepAt {
		maps.DeleteFunc(p.due, func(_ Owner, t time.Time) bool { return t.Before(rested) })
		p.sweepAt = 2*len(p.due) + 64
	}
	if t := p.due[o]; t.After(rested) {
		return t
	}
	return rested
}
