// This file restores the index when the store is opened: from a checkpoint and the log after it, or from
// the whole log.

package store

import (
	"math"
	"slices"

	"github.com/cairnstore/cairn/proto/status"
)

// restoreIndex takes steps 3 and 4 of recovery. It returns errCheckpoint if c.root has turned out to be unusable.
func (s *Store) restoreIndex(c *recovery) error {
	for _, u := range c.chain {
		u.seg.gen = u.gen
	}
	x := &s.idx
	x.own = s.super.format >= formatIndex
	switch c.chooseRoot(s.cfg.Pages != nil); {
	case c.root != nil && c.root.own:
		return s.restoreOwn(c)
	case c.root != nil:
		return s.restoreExternal(c)
	case x.own:
		return s.rebuildIndex(c)
	case s.cfg.Pages != nil:
		x.external = newExternalIndex(s)
		if err := s.cfg.Pages.Wipe(); err != nil {
			return status.Errorf(status.IO, "empty the index's pages: %w", err)
		}
	}
	if err := s.replay(c); err != nil {
		return err
	}
	return s.forget(math.MaxInt)
}

func (s *Store) restoreOwn(c *recovery) error {
	if err := s.loadCheckpoint(*c.root); err != nil {
		return err
	}
	if err := s.replayAfter(c); err != nil {
		return err
	}
	return s.forgetReadmitted()
}

// chooseRoot selects the newest checkpoint that has not been tried. Only an external index keeps several.
func (c *recovery) chooseRoot(external bool) {
	if c.tried >= len(c.roots) {
		return
	}
	if newest := c.roots[0]; newest.own && c.tried == 0 && newest.manifest.size > 0 || !newest.own && external {
		c.root = &c.roots[c.tried]
		c.from = c.root.from
	}
}

// replayAfter replays the log after the checkpoint. If that has lost records, an entry of the checkpoint may
// point into a segment that was freed, and nothing replaces it. So no checkpoint is used then.
func (s *Store) replayAfter(c *recovery) error {
	if s.roots = slices.Clone(c.roots[c.tried:]); c.root.own {
		s.roots = s.roots[:1]
	}
	if err := s.replay(c); err != nil || c.damage == "" {
		return err
	}
	c.tried = len(c.roots)
	return errCheckpoint
}

// forgetReadmitted removes the dropped chunks from the index that have returned. Compaction could not tell
// their records from the new ones. The others are left to Step.
func (s *Store) forgetReadmitted() error {
	var later []*chunk
	for _, c := range s.leaving {
		if !s.back[dropKey{c.v.id, c.id}] && s.chunkOf(c.v.id, c.id, c.layer) == nil {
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
