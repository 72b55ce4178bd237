package store

import (
	"cmp"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// This file divides a disk into segments. Every head lists the segments in use, which would take a fifth of a
// 32 TiB disk with small ones. A saturated store makes writes wait for the compaction of a segment, so a
// disk of up to 16 TiB gets large ones only if it is to be filled further.

const (
	// MaxBytes is the size of the largest store.
	MaxBytes      = 64 << 40
	maxSmallBytes = 16 << 40 // likewise with small segments

	fullerFromBytes   = 512 << 30 // from here on, a new store has the reserves for MaxFillPercent
	largeFromBytes    = 4 << 40   // above it, heads would take over 2.4 % of small segments
	smallSegmentBytes = 64 << 20
	largeSegmentBytes = 255 << 20 // a head has 16 bits for the used blocks of a segment
)

// super validates f and computes the superblock for d.
func (f *Format) super(d disk.Disk) (*super, error) {
	if f.ID.IsZero() || f.Incarnation == 0 || len(f.Cluster) > maxCluster {
		return nil, status.Errorf(status.Invalid, "a store needs an id, an incarnation and a cluster name of at most %d bytes", maxCluster)
	}
	p := &super{format: formatIndex, ID: f.ID, Incarnation: f.Incarnation, Cluster: f.Cluster}
	space, seg := d.Size()-logStart*blockBytes, f.SegmentBytes
	if d.Size() >= fullerFromBytes {
		p.fill = MaxFillPercent
	}
	switch {
	case d.Size() > maxSmallBytes || d.Size() > largeFromBytes && seg == 0 && cmp.Or(f.Fill.Percent, int(p.fill)) > DefaultFillPercent:
		seg = largeSegmentBytes
	case seg > smallSegmentBytes:
		return nil, status.Errorf(status.Invalid, "a segment has at most 64 MiB, not %d bytes", seg)
	case seg == 0:
		for seg = smallSegmentBytes; seg > 1<<20 && space/seg < 256; {
			seg /= 2
		}
	}
	if d.Size() > MaxBytes {
		return nil, status.Errorf(status.TooBig, "a store of %d bytes is over the limit of %s", d.Size(), ids.FormatSize(MaxBytes))
	}
	if seg%blockBytes != 0 || seg < minSegBlocks*blockBytes || space/seg < minSegments {
		return nil, status.Errorf(status.Invalid, "a disk of %d bytes cannot hold a store with segments of %d bytes: it needs at least %d segments, of %d KiB to 64 MiB each",
			d.Size(), seg, minSegments, minSegBlocks*blockBytes>>10)
	}
	p.segBlocks, p.segments = uint32(seg/blockBytes), uint32(space/seg)
	if f.Eras {
		p.format = formatEras
	}
	return p, nil
}

// maxBytes returns the largest size that the store's segments allow.
func (p *super) maxBytes() int64 {
	if offset(p.segBlocks) > smallSegmentBytes {
		return MaxBytes
	}
	return maxSmallBytes
}

// segmentStart returns the first disk block of segment n.
func (p *super) segmentStart(n uint32) uint64 { return logStart + uint64(n)*uint64(p.segBlocks) }

// blocks returns the number of disk blocks that the store uses.
func (p *super) blocks() uint64 { return p.segmentStart(p.segments) }
