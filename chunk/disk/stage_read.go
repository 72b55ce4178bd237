// This file makes reads see what a Stage has not written to the disk yet.

package disk

import "bytes"

// overlapping calls f with each staged part of a range, oldest first. The caller must hold s.mu.
func (s *Stage) overlapping(off, length int64, f func(off int64, data []byte)) {
	if !s.active {
		return
	}
	for n, next := s.mem.first.Load(), s.mem.next.Load(); n != next; n++ {
		start, data := s.mem.data(n)
		if from, to := max(off, start), min(off+length, start+int64(len(data))); from < to {
			f(from, data[from-start:to-start])
		}
	}
}

// ReadNow implements Immediate.
func (s *Stage) ReadNow(b []byte, off int64) bool {
	if staged := s.copyStaged(b, off); staged > 0 {
		return staged == len(b)
	}
	return s.now != nil && s.now.ReadNow(b, off)
}

// copyStaged fills the parts of b that are staged, and returns their length.
func (s *Stage) copyStaged(b []byte, off int64) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.overlapping(off, int64(len(b)), func(at int64, data []byte) { n += copy(b[at-off:], data) })
	return n
}

// read reads from the disk, and then replaces what was staged when the read began.
func (s *Stage) read(op *Op) {
	if op.Prompt && len(op.Bufs) == 1 && s.copyStaged(op.Bufs[0], op.Off) == len(op.Bufs[0]) {
		op.Done(nil)
		return
	}
	var staged []*Op
	s.mu.Lock()
	s.overlapping(op.Off, total(op.Bufs), func(at int64, data []byte) {
		staged = append(staged, &Op{Kind: Write, Off: at, Bufs: [][]byte{bytes.Clone(data)}})
	})
	s.mu.Unlock()
	if staged != nil {
		op = overlaid(op, staged)
	}
	s.under.Submit(op)
}

// overlaid returns a read that applies writes of one buffer each to the result of op.
func overlaid(op *Op, writes []*Op) *Op {
	read := *op
	read.Done = func(err error) {
		at := op.Off
		for _, b := range op.Bufs {
			for _, w := range writes {
				if from := max(at, w.Off); from < min(at+int64(len(b)), w.Off+total(w.Bufs)) {
					copy(b[from-at:], w.Bufs[0][from-w.Off:])
				}
			}
			at += int64(len(b))
		}
		op.Done(err)
	}
	return &read
}

// Holes implements Sparse. Nothing may be staged.
func (s *Stage) Holes() []Hole {
	if d, ok := s.under.(Sparse); ok {
		return d.Holes()
	}
	return nil
}

// Prefetch implements Prefetcher.
func (s *Stage) Prefetch(off, length int64) {
	if d, ok := s.under.(Prefetcher); ok {
		d.Prefetch(off, length)
	}
}
