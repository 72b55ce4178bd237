// This file lets an attach go on without members that it has sealed, but whose disks then hang or fail
// reads. They are excluded like unreachable ones.

package volume

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/wire"
)

// flushedSuffices reports whether the only in-sync replicas that a chunk lacks are sick ones that have
// lost power, and one remains. They could add only writes that were never flushed.
func (e *Engine) flushedSuffices(l *layout) bool {
	return len(e.attach.sick) > 0 && l.attachesWithout(e.attach.sick)
}

// attachesWithout reports whether a chunk's other replicas have every write that must survive.
func (l *layout) attachesWithout(sick []*replica) bool {
	some, all := false, true
	for pos, r := range l.replicas {
		switch {
		case l.backfills[pos] != nil || !r.inSync:
		case slices.Contains(sick, r):
			all = all && r.sealed && !r.intact
		case !r.readable():
			all = false
		case r.intact:
			return true
		default:
			some = true
		}
	}
	return some && all
}

// dispensable reports whether the attach can go on without some of its sealed members.
func (e *Engine) dispensable(sick ...*replica) bool {
	return slices.ContainsFunc(e.replicas, func(r *replica) bool { return r.readable() && !slices.Contains(sick, r) }) &&
		!slices.ContainsFunc(e.layoutsInUse(), func(l *layout) bool { return l.inSync() && !l.attachesWithout(sick) }) &&
		!e.aloneHaveFlushed(sick)
}

// aloneHaveFlushed reports whether some members have listed a flushed write that no other has yet. The
// others may have been restored from older images.
func (e *Engine) aloneHaveFlushed(sick []*replica) bool {
	a := e.attach
	if a.phase != attachList && a.phase != attachCopy {
		return false
	}
	other := func(n uint16) bool { return n > 0 && !slices.Contains(sick, e.replicas[n-1]) }
	for set := range a.flushedOn {
		if !slices.ContainsFunc(set[:], other) {
			return true
		}
	}
	return !a.surveyed && slices.ContainsFunc(a.cursors, func(u *cursor) bool { // entries that are not compared yet
		return slices.Contains(sick, u.r) && slices.ContainsFunc(u.entries, func(en wire.Entry) bool { return en.Version <= u.r.durable })
	})
}

// noteFlushed takes the states of a block by position. For each that was flushed, it records which members
// have that state or a newer one.
func (a *reconciliation) noteFlushed(c *chunk, has []wire.Entry) {
	for pos, en := range has {
		if en.Version == 0 || en.Version > c.replicas[pos].durable {
			continue
		}
		var set layoutKey
		for i, r := range c.replicas {
			if has[i].Version >= en.Version {
				set[i] = uint16(r.index + 1)
			}
		}
		a.flushedOn[set] = true
	}
}

// goOnWithout restarts the attach without dispensable members.
func (e *Engine) goOnWithout(why string, sick ...*replica) {
	a := e.attach
	a.phase, a.sick = attachSeal, append(a.sick, sick...)
	for _, r := range sick {
		e.exclude(r, why)
	}
}

const attachDoublings = 3

// attachStalled handles a member that does not answer. A new connection may help, but not twice: a
// repeated seal succeeds without the disk. A member that the attach waits for gets twice as long on each
// new connection, because each restarts the attach, which an overloaded host would never finish.
func (e *Engine) attachStalled(r *replica, waited time.Duration, why string) {
	switch a := e.attach; {
	case a.phase <= attachExclude || e.mayWaitFor(r):
		if waited < e.cfg.Stall<<min(a.timeouts[r], attachDoublings) {
			return
		}
		a.timeouts[r]++
	case slices.Contains(a.bounced, r):
		e.goOnWithout(why, r)
		return
	default:
		a.bounced = append(a.bounced, r)
	}
	e.bounce(r, why)
}
