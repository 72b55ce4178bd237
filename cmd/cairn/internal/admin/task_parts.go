// This file adds up the progress of a task that works on several volumes in turn.

package admin

import "iter"

// InParts yields the indexes of n parts. In a worker, a progress display that is started for one part
// includes the bytes of the others, which size estimates.
func (s *Session) InParts(n int, size func(i int) int64) iter.Seq[int] {
	return func(yield func(int) bool) {
		sizes := make([]uint64, n)
		var before, after uint64
		if s.TaskRun != nil && n > 1 {
			for i := range sizes {
				sizes[i] = uint64(size(i))
				after += sizes[i]
				s.TaskRun.Heartbeat()
			}
		}
		defer s.setOtherParts(0, 0)
		for i, size := range sizes {
			after -= size
			if s.setOtherParts(before, after); !yield(i) {
				return
			}
			before += size
		}
	}
}

func (s *Session) setOtherParts(before, after uint64) {
	if r := s.TaskRun; r != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.before, r.after = before, after
	}
}
