// This file lets Offline read an imperfect copy of a disk: one that is too short, or has zeros where the
// original was unreadable.

package store

import (
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
)

const (
	likelyStarts    = 2    // the first empty segments, where an Open starts its head
	successorBlocks = 1280 // more than the largest batch
)

// findUsesInCopy is findUses, and also looks for a newest segment whose head has become zeros. A running host
// would learn of that from Config.Reached.
func (s *Store) findUsesInCopy(w *window) []use {
	uses := s.findUses(w)
	end := s.endOf(w, uses)
	empty := slices.DeleteFunc(slices.Clone(s.segs), func(g *segment) bool { return g.stale })
	for i, g := range empty {
		if i >= likelyStarts && i < len(empty)-1 && !end.overflowed || w.err != nil || len(uses) == 0 {
			continue
		}
		if found := s.search(w, g, min(successorBlocks, s.super.segBlocks)); found != nil && found[0].gen > end.lsn {
			return append(uses, found...)
		}
	}
	return uses
}

// padded extends a disk with zeros, for reading.
type padded struct {
	disk.Disk
	size int64
}

func (p padded) Size() int64 { return p.size }

func (p padded) Submit(op *disk.Op) {
	part := &disk.Op{Kind: op.Kind, Direct: op.Direct, Off: op.Off, Done: op.Done}
	left := p.Disk.Size() - op.Off
	for _, b := range op.Bufs {
		if clear(b); left > 0 {
			part.Bufs = append(part.Bufs, b[:min(left, int64(len(b)))])
		}
		left -= int64(len(b))
	}
	if part.Bufs == nil {
		op.Done(nil)
		return
	}
	p.Disk.Submit(part)
}
