// This file loads a checkpoint from Config.Pages. Its pages may reflect any part of the log after it, so
// nothing can be counted until both are known. The replay therefore comes first and only collects deltas.
// Then each page is read, validated and counted together with its deltas.

package store

import "strings"

// summaryPrefix begins the keys of the summaries, with which release 42b81ef5 avoids reading the pages. They
// are deleted, because they would be outdated.
const summaryPrefix = "\x00\x00\x00\x00\x00\x00\x00\x00"

// restoreExternal loads c.root and replays the log after it.
func (s *Store) restoreExternal(c *recovery) error {
	x, e := &s.idx, newExternalIndex(s)
	own := x.own
	x.external, x.own = e, false
	s.replayTo = func(c *chunk, n uint32, w pageChange) error {
		i, r := x.addPage(c, n)
		x.put(r, i, &w, blockSet{})
		return nil
	}
	defer func() { s.replayTo = nil }()
	if err := s.replayAfter(c); err != nil {
		return err
	}
	for _, ch := range s.leaving {
		for len(ch.regions) > 0 {
			x.removeRegion(ch.regions[0])
		}
	}
	s.leaving = nil
	l := externalLoader{s: s, from: c.from}
	top, err := s.cfg.Pages.Load(c.root.at, "", l.add)
	if err != nil || l.count != c.root.count || l.sum != c.root.sum || !l.countNewPages() {
		return errCheckpoint
	}
	if e.at, e.loadedAt = max(top, c.root.at), c.root.at; own {
		s.beginMove()
	}
	return nil
}

// externalLoader accumulates the pages of a checkpoint.
type externalLoader struct {
	s          *Store
	from       uint64
	count, sum uint64
	lastMark   uint64
}

// add is the callback of Pages.Load. Newer versions were left by an earlier process, and are overwritten or
// deleted before the next root.
func (l *externalLoader) add(sp SavedPage, newer bool) error {
	s, x := l.s, &l.s.idx
	k, ok := parseKey(sp.Key)
	if sp.Page == nil || strings.HasPrefix(string(sp.Key), summaryPrefix) {
		x.external.queue(sp.Key, nil)
		return nil
	}
	p := &page{}
	top, intact := p.decodeExternal(sp.Key, sp.Page, s.super.blocks())
	if !ok || !intact {
		return errCheckpoint
	}
	hash := pageHash(s.super.mark(), sp.Key, sp.Page)
	if l.count, l.sum = l.count+1, l.sum+hash; s.dropped(k.volume, k.chunk, l.from) || s.vol(k.volume).layerDropped(k.layer) {
		x.external.queue(sp.Key, nil)
		return nil
	}
	c := s.vol(k.volume).chunk(k.chunk, k.layer, true)
	i, r := x.addPage(c, k.n)
	ext := r.externally()
	if ext.saved&pageBit(k.n) != 0 {
		return errCheckpoint
	}
	if x.external.setHash(ext, k.n, hash); newer {
		ext.dirty, ext.superseded = ext.dirty|pageBit(k.n), ext.superseded|pageBit(k.n)
		x.enqueue(r)
	}
	if b := c.baseAt(i); b != (base{}) { // the log has replaced the whole page
		p = &page{one: b.one()}
	}
	x.setBase(c, i, p.asBase())
	c.pages[i].top, r.baseTop = max(c.pages[i].top, top), max(r.baseTop, top)
	c.v.high, c.v.tagged = max(c.v.high, top), c.v.tagged || p.tags != nil
	if !l.countPage(r, i, p) {
		return errCheckpoint
	}
	if !p.uniform() && x.memory()+p.size() <= x.limit {
		cached := x.addStub(r, k.n)
		x.held -= cached.size()
		cached.stub, cached.slots, cached.extents, cached.tags = false, p.slots, p.extents, p.tags
		x.held += cached.size()
		x.relist(cached)
	}
	return nil
}

// countNewPages counts the pages that only the log has.
func (l *externalLoader) countNewPages() bool {
	for _, c := range l.s.allChunks() {
		for i := range c.pages {
			if r := c.regionAt(i); r.externally().saved&pageBit(uint32(c.pages[i].n)) == 0 && !l.countPage(r, i, &page{one: c.baseAt(i).one()}) {
				return false
			}
		}
	}
	return true
}

// countPage applies the deltas to p, the base of the page at position i, and counts its entries. It fails if
// they do not fit the log. The original number of records behind its marks is unknown, so neighbouring marks
// in the same batch count as one record.
func (l *externalLoader) countPage(r *region, i int, p *page) bool {
	s, step := l.s, uint32(1)
	if r.overlay(p, uint32(r.c.pages[i].n)); p.uniform() {
		step = pageBlocks
	}
	for j := uint32(0); j < pageBlocks; j += step {
		e := p.at(j)
		if e.loc == 0 {
			continue
		}
		if s.segOf(e.loc).gen == 0 || e.kind == kindData && s.counted(e.loc) {
			return false
		}
		if s.count(e, step); e.kind == kindData {
			s.countData(r.c, i, 1)
		} else if e.loc != l.lastMark {
			l.lastMark = e.loc
			s.segOf(e.loc).markRecords++
		}
	}
	return true
}
