package store

import (
	"cmp"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// This file divides a disk into segments. Up to format 4, block numbers have 32 bits and segments at
// most 64 MiB. Every head lists the segments in use, which would take a fifth of a 32 TiB disk. So
// format 5 has larger segments as well as longer block numbers. A saturated store makes writes wait
// for the compaction of a segment, so a smaller disk gets that format only if it is to be filled further.

const (
	// MaxBytes is the size of the largest store, and MaxSmallBytes that without Format.Large.
	MaxBytes      = 64 << 40
	MaxSmallBytes = 16 << 40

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
	p := &super{format: formatPlain, ID: f.ID, Incarnation: f.Incarnation, Cluster: f.Cluster}
	space, seg := d.Size()-logStart*blockBytes, f.SegmentBytes
	if !f.ExternalIndex && d.Size() >= fullerFromBytes {
		p.fill = MaxFillPercent
	}
	switch {
	case f.Large && (d.Size() > MaxSmallBytes || d.Size() > largeFromBytes && seg == 0 && cmp.Or(f.Fill.Percent, int(p.fill)) > DefaultFillPercent):
		p.format, seg = formatLarge, largeSegmentBytes
	case seg == 0:
		for seg = smallSegmentBytes; seg > 1<<20 && space/seg < 256; {
			seg /= 2
		}
	}
	if d.Size() > p.maxBytes() {
		return nil, status.Errorf(status.TooBig, "a store of %d bytes is over the limit of %s", d.Size(), ids.FormatSize(uint64(p.maxBytes())))
	}
	if seg%blockBytes != 0 || seg < minSegBlocks*blockBytes || seg > offset(p.maxSegBlocks()) || space/seg < minSegments {
		return nil, status.Errorf(status.Invalid, "a disk of %d bytes cannot hold a store with segments of %d bytes: it needs at least %d segments, of %d KiB to 64 MiB each",
			d.Size(), seg, minSegments, minSegBlocks*blockBytes>>10)
	}
	p.segBlocks, p.segments = uint32(seg/blockBytes), uint32(space/seg)
	if f.Eras {
		p.format = formatEras
	} else if !f.ExternalIndex {
		p.format = formatIndex
	}
	return p, nil
}

// maxBytes returns the largest size that the store's format allows.
func (p *super) maxBytes() int64 {
	if p.format >= formatLarge {
		return MaxBytes
	}
	return MaxSmallBytes
}

func (p *super) maxSegBlocks() uint32 {
	if p.format >= formatLarge {
		return largeSegmentBytes / blockBytes
	}
	return smallSegmentBytes / blockBytes
}

// segmentStart returns the first disk block of segment n.
func (p *super) segmentStart(n uint32) uint64 { return logStart + uint64(n)*uint64(p.segBlocks) }

// blocks returns the number of disk blocks that the store uses.
func (p *super) blocks() uint64 { return p.segmentStart(p.segments) }
