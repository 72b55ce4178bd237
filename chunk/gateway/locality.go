// This file measures the share of a volume's recent reads that this host's replicas served.

package gateway

// Reads counts the blocks that replicas have returned for client reads.
type Reads struct{ Blocks, Local uint64 }

// readMarks holds the counters at the last two heat reports before which the volume was read. It is
// guarded by the volume's mu.
type readMarks struct{ older, newer Reads }

// markReads begins a new period, unless nothing was read in the last.
func (v *Volume) markReads() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if now := v.reads(); now != v.readMarks.newer {
		v.readMarks = readMarks{v.readMarks.newer, now}
	}
}

// RecentReads returns the reads of the last one or two report intervals in which there were any.
func (v *Volume) RecentReads() Reads {
	v.mu.Lock()
	defer v.mu.Unlock()
	now, since := v.reads(), v.readMarks.older
	return Reads{now.Blocks - since.Blocks, now.Local - since.Local}
}

func (v *Volume) reads() (r Reads) {
	r.Blocks, r.Local = v.engine.BlocksRead()
	return r
}
