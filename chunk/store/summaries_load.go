package store

import "slices"

// This file loads a checkpoint from its summaries, with every page evicted. The summaries are
// validated against the root in the log, and each page is validated against its summary when it is
// fetched. A page that is found damaged that late stops the store. So after a power loss, when a
// database is most likely to have lost something, Open reads and validates all pages instead.

// summaryLoader accumulates what the records of one checkpoint say.
type summaryLoader struct {
	s        *Store
	root     root
	pages    uint64
	sum      uint32 // of the low halves of the pages' hashes
	segments uint32 // whose counters were read
	expected uint32 // segments that the store had
	counted  uint64 // live blocks, by the segments' counters
}

// loadSummaries is like load, but reads no page.
func (s *Store) loadSummaries(r root) error {
	x, l := &s.idx, summaryLoader{s: s, root: r}
	top, err := x.pages.Load(r.at, summaryPrefix, l.add)
	if err != nil {
		return err
	}
	if l.pages != r.count || l.sum != uint32(r.sum) || l.segments == 0 || l.segments != l.expected || l.counted != s.live {
		return errPage
	}
	x.summarized, x.loadedAt = true, r.at
	x.at, x.count, x.sum = max(top, r.at), r.count, r.sum
	obsolete := map[pageKey]bool{}
	for at := r.at + 1; at <= top; at++ {
		if err := s.loadJournal(at, obsolete); err != nil {
			return err
		}
	}
	return nil
}

// add is the callback of Pages.Load.
func (l *summaryLoader) add(r SavedPage, newer bool) error {
	k, ok := parseSummaryKey(r.Key)
	if !ok {
		return errPage
	}
	if newer && k.kind == chunkRecord {
		l.s.idx.markStale(k)
	}
	if r.Page == nil || k == journalKey {
		return nil
	}
	b, err := contentOf(r)
	switch {
	case err != nil:
		return err
	case k.kind == chunkRecord:
		return l.addChunk(k, b)
	}
	return l.addSegments(k, b)
}

func (l *summaryLoader) addChunk(k summaryKey, b []byte) error {
	s := l.s
	if len(b) <= packedFixed {
		return errPage
	}
	v := s.vol(k.volume)
	c := v.chunk(k.chunk, k.layer, true)
	v.tagged = v.tagged || b[len(b)-1] != 0
	for b = b[:len(b)-1]; len(b) > 0; {
		p, rest, ok := cutPacked(b, s.idx.blocks)
		if !ok || uint32(p.n)/recordPages != k.n || uint32(p.n) >= maxChunkBlocks/pageBlocks || uint32(p.n)*pageBlocks < uint32(c.end()) {
			return errPage
		}
		s.idx.addEvicted(c, p)
		s.countLive(c, int32(p.data))
		v.high = max(v.high, p.top)
		l.pages++
		l.sum += p.ref
		b = rest
	}
	return nil
}

func (l *summaryLoader) addSegments(k summaryKey, b []byte) error {
	if len(b) < countersFixed || (len(b)-countersFixed)%counterBytes != 0 {
		return errPage
	}
	n := uint32((len(b) - countersFixed) / counterBytes)
	if le.Uint64(b) != l.root.at || k.n*recordSegments != l.segments || int(l.segments+n) > len(l.s.segs) {
		return errPage
	}
	l.expected = le.Uint32(b[8:])
	for counter := range slices.Chunk(b[countersFixed:], counterBytes) {
		g := l.s.segs[l.segments]
		g.live, g.marks, g.markRecords = le.Uint32(counter), le.Uint64(counter[4:]), le.Uint32(counter[12:])
		l.counted += uint64(g.live)
		l.segments++
	}
	return nil
}

// loadJournal queues the pages of a batch that is newer than the checkpoint to be saved again, or to be
// deleted if the checkpoint does not have them. obsolete lists those that are queued for deletion.
func (s *Store) loadJournal(at uint64, obsolete map[pageKey]bool) error {
	x := &s.idx
	r := SavedPage{Key: journalKey.encode()}
	var err error
	if r.Page, err = x.pages.Get(r.Key, at); err != nil {
		return err
	}
	b, err := contentOf(r)
	if err != nil || len(b) < 8 || le.Uint64(b) != at {
		return errPage
	}
	for key := range slices.Chunk(b[8:], keyBytes) {
		k, ok := parseKey(key)
		if !ok {
			return errPage
		}
		if p := s.unpacked(k); p != nil {
			p.superseded = true
			x.changed(p)
		} else if !obsolete[k] {
			obsolete[k] = true
			x.deletions = append(x.deletions, deletion{key: key})
		}
	}
	return nil
}

// unpacked returns a page or its stub, or nil if the index does not have it.
func (s *Store) unpacked(k pageKey) *page {
	if c := s.chunkOf(k.volume, k.chunk, k.layer); c != nil {
		if i, ok := c.find(k.n); ok {
			return s.idx.unpack(c, i)
		}
	}
	return nil
}
