package store

import (
	"time"

	"github.com/cairnstore/cairn/proto/wire"
)

// This file applies backpressure to rebuilds and resyncs. A disk accepts writes much faster than it makes
// them durable, and a guest's flush waits for the whole backlog. The reply to a large copy therefore
// waits for a sync, which limits the backlog to what the writers keep in flight.
//
// The reply promises no durability, and waits for maxCopyDelay at most. Slow syncs thus cannot starve
// a rebuild, or make the store look stalled to its writer.

const (
	largeCopyBytes = 256 << 10 // a writer that yields to an active guest sends less at a time
	maxCopyDelay   = 20 * time.Millisecond
)

// replyToChange replies to a request that has just been staged.
func (s *Store) replyToChange(c *caller, q *wire.Request, rep *wire.Reply, out *outbox) {
	if q.Kind != wire.Install || len(q.Data) < largeCopyBytes || s.cfg.Clock == nil || s.durable >= s.lsn {
		s.afterAppends(c, rep, out)
		return
	}
	until := s.time.now + maxCopyDelay
	s.syncs = append(s.syncs, syncWait{lsn: s.lsn, c: c, rep: rep, until: deadline(until)})
	s.wakeAt(until)
}

// releaseCopies replies to the copies that have waited long enough. Their sync still takes place.
func (s *Store) releaseCopies(out *outbox) {
	for i, w := range s.syncs {
		switch {
		case w.until == 0:
			continue
		case w.until.ahead(s.time.now, maxCopyDelay):
			s.wakeAt(time.Duration(w.until))
			continue
		case w.lsn <= s.written:
			out.reply(w.c, w.rep)
		default:
			s.afterAppends(w.c, w.rep, out)
		}
		s.syncs[i] = syncWait{lsn: w.lsn, then: func(*outbox) {}}
	}
}
