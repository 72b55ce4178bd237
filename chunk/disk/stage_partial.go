// This file lets a Stage keep a Log write that is still being built.

package disk

// PartialWriter is a Disk that can make the start of its next Log write survive a kill.
type PartialWriter interface {
	// KeepPartial reports whether the next process will get b and note from FinishPartial, unless the write
	// is submitted first. b must be from Stage.Buffer. It may grow, and the caller may change what it
	// can restore from note. Reads, syncs and the disk do not see a partial write.
	KeepPartial(off int64, b []byte, note uint32) bool
}

var _ PartialWriter = (*Stage)(nil)

// KeepPartial implements PartialWriter.
func (s *Stage) KeepPartial(off int64, b []byte, note uint32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	at, ok := s.position(b)
	if !ok || !s.active || s.failed != nil {
		return false
	}
	d := &s.mem.partial
	if d.state.Load() == 0 {
		d.off.Store(off)
		d.at.Store(at)
	}
	d.state.Store(uint64(len(b))<<32 | uint64(note))
	return true
}

// FinishPartial turns the partial write of an earlier process into its newest leftover, after finish has made it
// valid. If this process dies meanwhile, the next one calls finish again.
func (s *Stage) FinishPartial(finish func(b []byte, note uint32)) {
	off, at, bytes, note := s.mem.partial.load()
	if bytes == 0 {
		return
	}
	o, _, n := s.mem.extent(s.mem.next.Load() - 1)
	if submitted := s.mem.count() > 0 && o <= off && off < o+n; !submitted {
		finish(s.mem.ring[at:at+bytes], note)
		s.mem.add(off, at, bytes)
	}
	s.mem.partial.state.Store(0)
}

var _ PartialWriter = (*Faulty)(nil)

// KeepPartial implements PartialWriter, unless some rule is about writes.
func (f *Faulty) KeepPartial(off int64, b []byte, note uint32) bool {
	d, ok := f.under.(PartialWriter)
	return ok && !f.hasRuleFor(Write) && d.KeepPartial(off, b, note)
}
