package store

import (
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Position is how far a store's log has come. Between two openings it only
// rises: a file that has less is an older copy of itself.
type Position struct {
	Opening   uint32 // counts the openings; in the log before anything is answered
	Recovered uint64 // highest LSN the last opening found
	Durable   uint64 // highest LSN that survives a power loss
	Written   uint64 // and a kill; Durable ≤ Written
}

// Position tells how far the log has come.
func (s *Store) Position() Position {
	s.mu.Lock()
	defer s.mu.Unlock()
	return Position{Opening: s.opening, Recovered: s.recovered, Durable: s.reach(s.durable), Written: s.written}
}

// reach is how far the next opening finds the log once it is durable up to lsn. The opening's
// own head may be behind a gap that only the next batch explains: alone it does not count.
func (s *Store) reach(lsn uint64) uint64 {
	if lsn <= s.headed {
		return s.recovered
	}
	return lsn
}

// Renew gives the store another incarnation, above the one it has and above
// known, durably: whatever it holds has to be compared with its peers before it
// counts. It is for a store that may be an older copy of itself, before it
// serves.
func (s *Store) Renew(known ids.Incarnation) error {
	var out outbox
	s.mu.Lock()
	if s.failed != nil || s.closed {
		defer s.mu.Unlock()
		return status.Errorf(status.Unavailable, "the store cannot take a new incarnation: it has stopped")
	}
	s.incarnation = max(s.incarnation, known) + 1
	for _, v := range s.vols {
		v.intact = false
	}
	if err := s.newSegment(); err != nil {
		s.fail(err, &out)
	}
	return s.awaitStaged(&out, func(*outbox) {})
}
