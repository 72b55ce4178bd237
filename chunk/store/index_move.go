// This file moves the index from Config.Pages to the store's own disk, while the store serves:
//
//  1. The store is upgraded to format 6 (format_upgrade.go). From then on, Pages is only read.
//  2. Each region is merged into the index area.
//  3. A checkpoint is taken. Once its root is durable, the store no longer needs Pages.
//
// Crash consistency: until then, the last checkpoint in Pages stays valid. The next Open loads it, frees
// what step 2 has written, and starts that step again.

package store

import (
	"fmt"

	"github.com/cairnstore/cairn/proto/ids"
)

// MoveIndex lets the store move its index to its own disk, which older releases cannot open. Step does that
// once there is room, and Usage.IndexMove reports the progress.
func (s *Store) MoveIndex() { s.mayMove.Store(true) }

// UsesPages reports whether the store needs Config.Pages. If not, it never will again.
func (s *Store) UsesPages() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.idx.external != nil
}

// moving reports whether step 2 is in progress.
func (x *index) moving() bool {
	return x.own && x.external != nil && (len(x.rewrites) > 0 || x.merges > 0 && !x.s.journal.on)
}

func (s *Store) tickMove() {
	switch {
	case s.idx.own:
		if s.hasEras.Load() {
			s.raise.wanted = formatEras
		}
	case s.super.format >= formatIndex:
		if s.idx.merges == 0 {
			s.beginMove()
		}
	case s.mayMove.Load() && s.moveLacks() == 0:
		s.raise.wanted = formatIndex
	}
}

func (s *Store) beginMove() {
	var regions []*region
	for _, c := range s.allChunks() {
		regions = append(regions, c.regions...)
	}
	s.idx.own, s.ckpt.on, s.moveRegions = true, false, len(regions)
	s.idx.rewriteLater(regions, func(r *region) bool { return r.external != nil })
}

// moveLacks returns how many bytes would have to be freed for the index to fit, in the store or under it.
func (s *Store) moveLacks() uint64 {
	segment := uint64(offset(s.super.segBlocks))
	if s.understocked() { // a complete stock is many times the index
		lacks := uint64(s.stock()-len(s.free)) * segment
		if s.cfg.Deficit != nil {
			lacks += s.cfg.Deficit()
		}
		return lacks
	}
	perBlock := uint64(entryBytes)
	if s.super.format >= formatTags {
		perBlock += tagBytes
	}
	size := s.live*perBlock + uint64(s.idx.existing)*directoryEntryBytes
	fits := s.super.dataBlocks(s.headBlocks(), uint32(size/segment)+2) * 15 / 16
	return (s.live - min(s.live, fits)) * blockBytes
}

// moveState returns Usage.IndexMove and Usage.IndexMoveBlocked.
func (s *Store) moveState() (state string, blocked bool) {
	x := &s.idx
	switch lacks := (s.moveLacks() + 1<<20 - 1) >> 20 << 20; {
	case x.own && x.external == nil, !x.own && !s.mayMove.Load():
		return "", false
	case s.understocked() && (!x.own || !s.roomToMerge()):
		return fmt.Sprintf("needs %s of free space in the file system under the store", ids.FormatSize(lacks)), true
	case !x.own && lacks > 0:
		return fmt.Sprintf("needs %s less data in the store", ids.FormatSize(lacks)), true
	case !x.own:
		return "0 % done", false
	}
	return fmt.Sprintf("%d %% done", 99-99*min(len(x.rewrites), s.moveRegions)/max(s.moveRegions, 1)), false
}
