// This file decides which members of a restored volume are in sync.
//
// An attach compares in-sync replicas only above their durable version. So a member may be in sync
// only if, for each of its chunks, it has every flushed write. Its own durable version does not prove
// that: a store goes on receiving flushes after one of its replicas has left the chunk map, and that
// replica stays until garbage collection.

package survey

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
)

// findInSync lists the members that are in sync. A member that is outdated in one chunk and needed
// for another stays in sync, and loses the outdated replica.
func (s *survey) findInSync(chunks []*chunk) {
	in := map[*Store]bool{}
	for _, st := range s.Stores {
		in[st] = !st.Silent && s.mayBeInSync(st)
	}
	current := map[*chunk][]*Store{}
	recovering := map[*Store]bool{} // `volume recover` needs its replica of some chunk
	for _, c := range chunks {
		current[c] = s.currentStores(c)
		for _, st := range c.stores {
			in[st] = in[st] && slices.Contains(current[c], st)
			recovering[st] = recovering[st] || len(current[c]) == 0
		}
	}
	served := func(c *chunk) bool { return c.servedBy(current[c], in) }
	for _, c := range chunks {
		if !served(c) {
			for _, st := range current[c] {
				in[st] = !recovering[st]
			}
		}
	}
	excludeUnserved(chunks, served, in)
	dropped := 0
	for _, c := range chunks {
		dropped += len(c.stores)
		c.stores = slices.DeleteFunc(c.stores, func(st *Store) bool { return in[st] && !st.Silent && !slices.Contains(current[c], st) })
		dropped -= len(c.stores)
	}
	if dropped > 0 {
		s.note("chunk replicas that may be outdated are not used, and will be rebuilt: %d", dropped)
	}
	for _, st := range s.Stores {
		if in[st] {
			s.Found.InSync = append(s.Found.InSync, st.ID[:])
		} else if s.member(st).GetInSync() && slices.ContainsFunc(chunks, func(c *chunk) bool { return slices.Contains(c.stores, st) }) {
			s.note("its replica on store %s of host %s is outdated or unreachable, and will be resynchronized", st.ID.Short(), st.Host)
		}
	}
	if slices.ContainsFunc(chunks, func(c *chunk) bool { return len(c.stores) > 0 && !served(c) }) {
		s.note("none of the replicas with its newest data is known to be intact, so it is unavailable: start all hosts, then run `cairn volume recover %s`", s.Volume.Name)
	}
}

// excludeUnserved takes all stores of the chunks that need a recovery out of sync, which may add other
// chunks to those. A recovery would otherwise copy an in-sync replica over the others.
func excludeUnserved(chunks []*chunk, served func(*chunk) bool, in map[*Store]bool) {
	for again := true; again; {
		again = false
		for _, c := range chunks {
			if served(c) {
				continue
			}
			for _, st := range c.stores {
				if in[st] && !st.Silent { // a recovery waits for a silent store only if it is in sync
					again, in[st] = true, false
				}
			}
		}
	}
}

// servedBy reports whether the in-sync stores have all flushed writes of c. Where its current replicas
// differ, that takes the one whose store has seen the latest flush.
func (c *chunk) servedBy(current []*Store, inSync map[*Store]bool) bool {
	return slices.ContainsFunc(current, func(st *Store) bool {
		return inSync[st] && !slices.ContainsFunc(current, func(other *Store) bool {
			return other.Has.GetDurable() > st.Has.GetDurable() && c.digestOn(other) != c.digestOn(st)
		})
	})
}

// mayBeInSync returns false for a member that was out of sync in the backup and has not resynced
// since, and for one that may have lost data. Only in-sync members receive flushes.
func (s *survey) mayBeInSync(st *Store) bool {
	m, durable := s.member(st), st.Has.GetDurable()
	if m == nil || m.InSync {
		return true
	}
	return m.Incarnation == st.Incarnation && !m.Older && !s.stillLate(st) && (ids.Version(durable).Epoch() > s.BackupEpoch || m.Floor > 0 && durable > m.Floor)
}

// stillLate reports whether the volume has gone on without a member that may have flushed writes which it lacks, and that
// has not resynced since.
func (s *survey) stillLate(st *Store) bool {
	l, durable := s.member(st).GetLate(), st.Has.GetDurable()
	return l != nil && !l.Discarded && !s.member(st).InSync && (ids.Version(durable).Epoch() < ids.Epoch(l.Epoch) || durable <= l.Diverged)
}

// currentStores returns those stores of a chunk that have all its flushed writes.
func (s *survey) currentStores(c *chunk) (current []*Store) {
	if c.undecided {
		return nil
	}
	if len(c.replicas) == 0 {
		responds := slices.ContainsFunc(c.stores, func(st *Store) bool { return !st.Silent })
		return slices.DeleteFunc(slices.Clone(c.stores), func(st *Store) bool { return !s.mayBeInSync(st) || st.Silent && responds })
	}
	placed := slices.DeleteFunc(slices.Clone(c.replicas), func(r *replica) bool { return !slices.Contains(c.stores, r.store) })
	var best *replica
	for _, r := range placed {
		if !s.mayBeInSync(r.store) || slices.ContainsFunc(placed, r.outdatedBy) {
			continue
		}
		if best = cmp.Or(best, r); r.reconcilableWith(best) {
			current = append(current, r.store)
		}
	}
	return current
}
