// This file exposes the log position, by which a rolled-back store is detected, and renews the
// store's incarnation.

package store

import (
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Position describes how far a store's log has advanced. It never decreases from one Open to the
// next, so a store with a lower position is an older copy of itself.
type Position struct {
	Opening   uint32 // number of opens; logged before any request is answered
	Recovered uint64 // highest LSN found by the last Open
	Durable   uint64 // highest LSN that survives a power loss
	Written   uint64 // highest LSN that survives a kill; Durable ≤ Written

}

// Position returns the current log position.
func (s *Store) Position() Position {
	s.mu.Lock()
	defer s.mu.Unlock()
	return Position{Opening: s.opening, Recovered: s.recovered, Durable: s.reach(s.durable), Written: s.written}
}

// reach returns how far the next Open will recover the log once it is durable up to lsn. The head
// written by this Open does not count on its own, because it may follow a gap that only the next
// batch explains.
func (s *Store) reach(lsn uint64) uint64 {
	if lsn <= s.headed {
		return s.recovered
	}
	return lsn
}

// Renew durably gives the store a new incarnation, higher than both its current one and known. Its
// data must then be compared with its peers before it is trusted. Call Renew on a store that may be
// an older copy of itself, before it serves requests.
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
