package store

import (
	"slices"

	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file limits the size of a store's tables, and estimates it from what the metadata knows. Every
// segment begins with the tables, so a store whose tables outgrew a segment could neither write nor
// open. They are meant to fit into half a segment. Segments may take half of that (maxSegments), and
// volumes, their layers and dropped chunks share the rest.

// The sizes of a head, in sixteenths of a segment, above which the store refuses to add to it.
const (
	headForVolumes = 8  // new volumes
	headForLayers  = 9  // new layers; they hold data even while they are not listed
	headForCleanup = 10 // merges and drops, which need entries before they free any
	headMost       = 15 // no request leads here, even if the store then grows to maxSegments
)

// A head always has room for reservedDrops. More may take 1/dropsPart of a segment, if the other tables
// leave that free.
const (
	reservedDrops = 4096
	dropsPart     = 32
)

var errTableFull = status.Errorf(status.NoSpace, "the store's table of volumes and snapshots is full: delete volumes or snapshots, or add a store")

// tableAdmits reports whether the tables have room for what a request adds. v may be nil.
func (s *Store) tableAdmits(v *vol, q *wire.Request) bool {
	switch k := (dropKey{q.Volume, q.Chunk}); q.Kind {
	case wire.Write, wire.Zero, wire.Install, wire.Flush, wire.Seal, wire.Settle:
		return v != nil || s.tableMayGrow(headForVolumes)
	case wire.Layers:
		return v == nil || s.tableMayGrow(headForLayers) || s.admitsLayers(v, q)
	case wire.Drop: // that of a volume takes the place of the volume's entry
		return v != nil && q.Chunk == 0 || s.drops[k] > 0 || s.headWithin(headForCleanup)
	case wire.Digest, wire.List: // see readmit
		return q.Flags&wire.FlagBackfill == 0 || s.drops[k] == 0 || s.back[k] || s.headWithin(headForCleanup)
	}
	return true
}

// admitsLayers decides on a list of layers when there is no room for new layers.
func (s *Store) admitsLayers(v *vol, q *wire.Request) bool {
	after := &vol{marks: v.marks, lastLayer: v.lastLayer}
	if !after.takeLayers(q.Layer, marksOf(q.Entries)) || after.layerEntries() <= v.layerEntries() {
		return true
	}
	merges := slices.ContainsFunc(after.marks, func(m layerMark) bool { return m.into != 0 })
	drops := slices.ContainsFunc(v.marks, func(m layerMark) bool { return after.layerDropped(m.id) })
	return (merges || drops) && s.headWithin(headForCleanup)
}

// tableMayGrow reports whether a head is within a limit, and leaves room for the store's data.
func (s *Store) tableMayGrow(sixteenths uint32) bool {
	limit := s.dataLimit()
	return s.headWithin(sixteenths) && (limit == s.capacity || s.occupied() < limit)
}

// dataLimit returns how many live blocks the store takes. That is its capacity, unless the
// tables and the index take so much that compaction would be left with less than an eighth of the
// rest. Writes would then wait for ever.
func (s *Store) dataLimit() uint64 {
	if entries := len(s.segs) + len(s.vols) + s.layerEntries(); entries != s.limit.entries || len(s.area.segs) != s.limit.indexSegments {
		s.computeLimit(entries)
	}
	return s.limit.blocks
}

// knownLimit caches dataLimit, which each write needs several times. setCapacity clears it.
type knownLimit struct {
	entries       int // of the tables
	indexSegments int
	blocks        uint64
}

func (s *Store) computeLimit(entries int) {
	fits := s.super.dataBlocks(headBlocksFor(entries), uint32(len(s.area.segs))) * 7 / 8
	s.limit = knownLimit{entries, len(s.area.segs), min(s.capacity, max(fits, s.overwriteReserve()))}
}

// headWithin reports whether a head is within a limit. Drops are forgotten in time, so they count only
// towards headForCleanup.
func (s *Store) headWithin(sixteenths uint32) bool {
	lasting := headBlocksFor(len(s.segs) + len(s.vols) + s.layerEntries())
	return lasting*16 <= s.super.segBlocks*sixteenths && s.headBlocks()*16 <= s.super.segBlocks*headForCleanup
}

// tooManyDrops reports whether compaction has to pick the oldest segment, however full it is. A drop must
// be remembered as long as an older segment exists.
func (s *Store) tooManyDrops() bool {
	return len(s.drops) > reservedDrops &&
		(headBlocksFor(len(s.drops)+len(s.back)) > s.super.segBlocks/dropsPart || s.headBlocks()*16 > s.super.segBlocks*headForVolumes)
}

// TableRoom returns how many table entries the volumes of a store with this capacity can have at
// least. It is too high for a store that was created with less than 4 GiB and has grown since.
func TableRoom(capacityBytes uint64) int {
	seg := uint64(16 << 20) // of a thin store; other large stores have larger ones
	for seg > 1<<20 && capacityBytes/seg < 256 {
		seg /= 2
	}
	p := super{segBlocks: uint32(seg / blockBytes)}
	return int(p.maxSegments()) - reservedDrops
}

// TableEntries returns how many table entries a volume with this number of layers needs at most.
func TableEntries(layers int) int {
	if layers > wire.FewLayers {
		return 2 + layers/4 // packed: one byte for most layers, and about four for a deleted one
	}
	return 1 + max(layers, 1)
}
