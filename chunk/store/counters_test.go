package store

import "fmt"

// figures recomputes the store's segment counters.
func figures(s *Store) string {
	if err := s.forgetAll(); err != nil {
		return err.Error()
	}
	live, marks := make([]uint32, len(s.segs)), make([]uint32, len(s.segs))
	total := uint64(0)
	for _, v := range s.vols {
		mine := uint64(0)
		for _, c := range v.order {
			for _, at := range c.pages {
				p, err := s.idx.page(c, uint32(at.n), false)
				if err != nil {
					return err.Error()
				}
				for i := uint32(0); p != nil && i < pageBlocks; i++ {
					e := p.at(i)
					switch {
					case e.loc == 0:
					case e.version > v.high:
						return "a block is above its volume's highest version"
					case e.kind == kindData:
						live[s.segOf(e.loc).n]++
						mine++
					default:
						marks[s.segOf(e.loc).n]++
					}
				}
			}
		}
		if mine != v.live {
			return fmt.Sprintf("volume %d has %d live blocks, not %d", v.id, mine, v.live)
		}
		total += mine
	}
	for i, g := range s.segs {
		if g.live != live[i] || g.marks != uint64(marks[i]) || (live[i]+marks[i] > 0 && (g.state == segFree || g.state == segLeaving)) {
			return fmt.Sprintf("segment %d in state %d has %d live blocks and %d marks, not %d and %d", i, g.state, live[i], marks[i], g.live, g.marks)
		}
	}
	held := int64(0)
	for _, p := range s.idx.table {
		held += p.size()
	}
	if held != s.idx.held || s.idx.evicted != 0 || s.idx.deferred != 0 {
		return fmt.Sprintf("the pages take %d bytes, not %d; %d count as evicted, and %d blocks as deferred", held, s.idx.held, s.idx.evicted, s.idx.deferred)
	}
	if total != s.live {
		return fmt.Sprintf("%d live blocks, not %d", total, s.live)
	}
	return ""
}
