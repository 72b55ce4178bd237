// This file restores the index when the store is opened: from a checkpoint and the log after it, or from
// the whole log.

package store

// restoreIndex takes steps 3 and 4 of recovery. It returns errCheckpoint if c.root has turned out to be unusable.
func (s *Store) restoreIndex(c *recovery) error {
	for _, u := range c.chain {
		u.seg.gen = u.gen
	}
	if c.chooseRoot(); c.root == nil {
		return s.rebuildIndex(c)
	}
	if err := s.loadCheckpoint(*c.root); err != nil {
		return err
	}
	s.roots = []root{*c.root}
	if err := s.replay(c); err != nil {
		return err
	}
	// If the log has lost records, an entry of the checkpoint may point into a segment that was freed, and
	// nothing replaces it.
	if c.damage != "" {
		return errCheckpoint
	}
	return s.forgetAtOnce()
}

// chooseRoot selects the newest checkpoint, if it may be usable.
func (c *recovery) chooseRoot() {
	if !c.rebuild && len(c.roots) > 0 && c.roots[0].manifest.size > 0 {
		c.root, c.from = &c.roots[0], c.roots[0].from
	}
}

// forgetAtOnce removes the dropped chunks from the index that have returned. Compaction could not tell
// their records from the new ones. The others are left to Step, unless they could make the store look full.
func (s *Store) forgetAtOnce() error {
	var later []*chunk
	crowded := s.occupied()+s.overwriteReserve() > s.capacity/4*3
	for _, c := range s.leaving {
		if !crowded && !s.back[dropKey{c.v.id, c.id}] && s.chunkOf(c.v.id, c.id, c.layer) == nil {
			later = append(later, c)
			continue
		}
		for len(c.regions) > 0 {
			if err := s.forgetRegion(c.regions[0]); err != nil {
				return err
			}
		}
	}
	s.leaving = later
	return nil
}
