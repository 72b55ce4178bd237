// This file finds the pieces in which the target of a restore differs from the backup.

package backup

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
)

// differences returns the pieces of a range that the target lacks, and clears those that the backup lacks.
func (s *restoreRun) differences(plan restorePlan, begin, end uint64) (differing []piece, err error) {
	end = max(begin, min(end, s.x.SizeBytes))
	differing = slices.Clone(within(plan.want, end, math.MaxUint64)) // damage, which reading them reports
	for span := begin; span < end; span += PieceBytes {
		spanEnd := min(span+PieceBytes, end)
		have := within(plan.have, span, spanEnd)
		if plan.zero&spanBit(span) != 0 {
			have = nil
		} else if plan.unknown&spanBit(span) != 0 {
			if have, err = s.readTarget(span, spanEnd); err != nil {
				return nil, err
			}
		}
		for _, p := range within(plan.want, span, spanEnd) {
			if old := within(have, p.off, p.off+1); len(old) > 0 && s.sameContent(old[0], p) {
				s.Step(int64(p.size))
			} else {
				differing = append(differing, p)
			}
		}
		if err := s.clearExtra(have, plan.want); err != nil {
			return nil, err
		}
	}
	return differing, nil
}

// readTarget returns the pieces that a MiB of the target holds.
func (s *restoreRun) readTarget(begin, end uint64) (have []piece, err error) {
	err = withBuffer(func(buf []byte) error {
		if n, err := s.There.ReadAt(buf[:end-begin], int64(begin)); uint64(n) < end-begin || err != nil && err != io.EOF {
			return fmt.Errorf("cannot read the target of the restore at byte %d: %w", begin, cmp.Or(err, io.ErrUnexpectedEOF))
		}
		for off := begin; off < end; off += s.x.pieceBytes() {
			p := s.x.newPiece("", off)
			if data := buf[off-begin:][:p.size]; !isZero(data) {
				p.name = s.r.nameOf(data)
				have = append(have, p)
			}
		}
		return nil
	})
	return have, err
}

// sameContent recognizes the usual salts of a loose piece.
func (s *restoreRun) sameContent(old, p piece) bool {
	for salt := uint32(1); salt < 4 && p.pack == ""; salt++ {
		if s.r.salted(old.name, salt) == p.name {
			return true
		}
	}
	return old.name == p.name
}

// clearExtra clears the pieces of have at whose offset want has none.
func (s *restoreRun) clearExtra(have, want []piece) error {
	extra := slices.DeleteFunc(slices.Clone(have), func(p piece) bool { return s.Zero == nil || len(within(want, p.off, p.off+1)) > 0 })
	for len(extra) > 0 {
		begin, end := extra[0].off, extra[0].off
		for len(extra) > 0 && extra[0].off == end {
			end, extra = end+s.x.pieceBytes(), extra[1:]
		}
		if err := s.Zero(begin, min(end, s.x.SizeBytes)-begin); err != nil {
			return err
		}
	}
	return nil
}
