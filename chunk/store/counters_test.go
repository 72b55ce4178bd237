package store

import (
	"fmt"
	"math"
	"slices"
)

// blocking calls f while the index fetches its pages at once, as in recovery. No fetch may be in flight.
func blocking(s *Store, f func()) {
	was := s.disk
	switch d := was.(type) {
	case hide:
		s.disk = d.d.Mem
	case *lateIndex:
		s.disk = d.Mem
	}
	s.idx.serving = false
	f()
	s.disk, s.idx.serving = was, true
}

// figures fetches all pages, and compares the store's counters with their entries.
func figures(s *Store) (why string) {
	blocking(s, func() {
		if err := s.forget(math.MaxInt); err != nil {
			why = err.Error()
		} else if why = wrongCounts(s); why == "" {
			why = wrongIndexSizes(s)
		}
	})
	return why
}

func wrongCounts(s *Store) string {
	live, marks := make([]uint32, len(s.segs)), make([]uint64, len(s.segs))
	total, saved, allSaved := uint64(0), make([]uint32, len(s.segs)), uint64(0)
	for _, v := range s.vols {
		mine := uint64(0)
		for _, c := range v.order {
			before := mine
			for i, at := range c.pages {
				p, err := s.idx.pageAt(c, i)
				if err != nil {
					return err.Error()
				}
				data := uint8(0)
				for j := range uint32(pageBlocks) {
					switch e := p.at(j); {
					case e.loc == 0 && e != entry{}:
						return fmt.Sprintf("the entry %+v has no location", e)
					case e.loc == 0:
					case e.version > v.high || e.version > at.top:
						return "a block is above the highest version of its page or volume"
					case e.kind != kindData:
						marks[s.segOf(e.loc).n]++
					case !s.counted(e.loc):
						return fmt.Sprintf("the live block at %d has no bit", e.loc)
					default:
						live[s.segOf(e.loc).n]++
						saved[s.segOf(e.loc).n] += p.place(j).saves()
						data++
					}
				}
				if filled, _ := p.filled(); data != at.data || filled != s.idx.filledAt(c, i) {
					return fmt.Sprintf("page %d has %d data blocks, not %d, or other holes", at.n, data, at.data)
				}
				mine += uint64(data)
			}
			if mine-before != uint64(c.live) {
				return fmt.Sprintf("chunk %d has %d live blocks, not %d", c.id, mine-before, c.live)
			}
		}
		if mine != v.live {
			return fmt.Sprintf("volume %d has %d live blocks, not %d", v.id, mine, v.live)
		}
		total += mine
	}
	for i, g := range s.segs {
		if g.live != live[i] || g.marks != marks[i] || uint64(live[i])+marks[i] > 0 && g.state != segOpen && g.state != segClosed {
			return fmt.Sprintf("segment %d in state %d has %d live blocks and %d marks, not %d and %d", i, g.state, live[i], marks[i], g.live, g.marks)
		}
		if allSaved += uint64(saved[i]); g.saved != saved[i] {
			return fmt.Sprintf("segment %d saves %d bytes, not %d", i, saved[i], g.saved)
		}
	}
	if allSaved != s.saved || s.occupied() > s.live {
		return fmt.Sprintf("the store saves %d bytes, not %d, or occupies more than it stores", allSaved, s.saved)
	}
	if total != s.live {
		return fmt.Sprintf("%d live blocks, not %d", total, s.live)
	}
	return ""
}

func wrongIndexSizes(s *Store) string {
	type sizes struct{ held, deltas, existing, stored, blobs, unsettled int64 }
	x := &s.idx
	got, want := sizes{x.held, x.deltaMemory, x.existing, x.stored, 0, int64(x.unsettled)}, sizes{}
	for _, g := range s.area.segs {
		got.blobs += g.area.pageBytes
	}
	for _, c := range s.allChunks() {
		for _, p := range c.pages {
			want.existing, want.stored = want.existing+1, want.stored+int64(min(p.form, 1))
		}
		for _, r := range c.regions {
			if r.needsMerge() && !r.merging && !slices.Contains(x.changed, r) {
				return "a region with changes would never be merged"
			}
			want.deltas, want.blobs = want.deltas+r.deltaMemory(), want.blobs+int64(r.blob.size)
			for _, p := range r.cached {
				want.held += p.size()
			}
		}
	}
	if got != want {
		return fmt.Sprintf("the index has %+v, not %+v", want, got)
	}
	return ""
}
