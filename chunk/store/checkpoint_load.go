// This file loads the index from a checkpoint when the store is opened.

package store

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// restore loads the newest intact checkpoint. If there is none, both the index and Pages start
// empty.
func (s *Store) restore(c *recovery) error {
	if s.idx.pages == nil {
		return nil
	}
	for i, r := range c.roots {
		quick := i == 0 && (c.sameBoot || c.closed) && r.count >= uint64(s.cfg.SummaryPages)
		if quick && s.tryLoad(s.loadSummaries, r) || s.tryLoad(s.load, r) {
			c.from, s.roots = r.from, slices.Clone(c.roots[i:])
			return nil
		}
	}
	if err := s.idx.pages.Wipe(); err != nil {
		return status.Errorf(status.IO, "empty the index's pages: %w", err)
	}
	return nil
}

// tryLoad reports whether load succeeds, and leaves the index empty otherwise.
func (s *Store) tryLoad(load func(root) error, r root) bool {
	if load(r) == nil {
		return true
	}
	s.vols, s.listed = map[ids.VolumeID]*vol{}, listedLayers{}
	s.resetIndex()
	s.live = 0
	for _, g := range s.segs {
		g.live, g.marks, g.markRecords = 0, 0, 0
	}
	return false
}

// load fills the index from a checkpoint's pages. Newer page versions were left by an earlier process,
// and are overwritten or deleted before the next root. So are all summaries, which it does not validate.
func (s *Store) load(r root) error {
	x := &s.idx
	var count, sum uint64
	var lastMark uint64
	top, err := x.pages.Load(r.at, "", func(sp SavedPage, newer bool) error {
		if k, ok := parseSummaryKey(sp.Key); ok {
			if x.summarized = true; k.kind == chunkRecord {
				x.markStale(k)
			}
			return nil
		}
		k, ok := parseKey(sp.Key)
		if !ok {
			return errPage
		}
		if sp.Page == nil {
			x.deletions = append(x.deletions, deletion{key: sp.Key})
			return nil
		}
		v := s.vol(k.volume)
		p := &page{c: v.chunk(k.chunk, k.layer, true), n: k.n, known: true, clean: true, hash: pageHash(x.mark, sp.Key, sp.Page)}
		if err := p.decode(sp.Key, sp.Page, x.blocks); err != nil {
			return err
		}
		i, twice := p.c.find(k.n)
		if twice {
			return errPage
		}
		p.saved = p.packed()
		x.add(i, p)
		v.high, v.tagged = max(v.high, p.top), v.tagged || p.tags != nil
		count++
		sum += p.hash
		s.countPage(p, &lastMark)
		if newer {
			x.changed(p)
		} else if x.over() {
			x.evict(p)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if count != r.count || sum != r.sum {
		return errPage
	}
	x.at, x.count, x.sum = max(top, r.at), count, sum
	if x.summarized {
		s.startSummaries()
	}
	return s.shrink()
}

// countPage adds a loaded page to the usage counters. The original number of records behind its
// marks is unknown, so neighbouring marks in the same batch count as one record.
func (s *Store) countPage(p *page, lastMark *uint64) {
	step := uint32(1)
	if p.uniform() {
		step = pageBlocks
	}
	for i := uint32(0); i < pageBlocks; i += step {
		e := p.at(i)
		if e.loc == 0 {
			continue
		}
		if s.count(e, step); e.kind == kindData {
			s.countLive(p.c, 1)
		} else if e.loc != *lastMark {
			*lastMark = e.loc
			s.segOf(e.loc).markRecords++
		}
	}
}

// shrink brings the index below its memory limit during recovery, when nothing else runs. Pages
// that cannot be saved stay in memory.
func (s *Store) shrink() error {
	x := &s.idx
	x.trim(x.round())
	for x.over() && x.broken == nil && len(x.queue)+len(x.deletions) > 0 {
		if err := x.fetchNow(x.queue[:min(len(x.queue), saveBatch)]); err != nil {
			return err
		}
		batch := x.take(saveBatch)
		done := make(chan error, 1)
		x.pages.Save(x.at, batch, func(err error) { done <- err })
		x.saved(<-done)
		x.trim(x.round())
	}
	return nil
}
