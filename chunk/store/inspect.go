// This file implements offline, read-only inspection of a store's disk.

package store

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Report describes the content of a store's disk and lists any damage. Sizes are in 4 KiB blocks
// unless their name says bytes.
type Report struct {
	ID              string          `json:"id"`
	Cluster         string          `json:"cluster"`
	ClusterUUID     string          `json:"clusterId,omitempty"`
	FormatVersion   int             `json:"formatVersion"`
	Incarnation     uint64          `json:"incarnation"`
	Openings        uint32          `json:"life"`
	BootID          string          `json:"bootId"`
	SizeBytes       int64           `json:"sizeBytes"`
	SegmentBytes    int64           `json:"segmentBytes"`
	Superblocks     []string        `json:"superblocks"` // "ok", or what is wrong with the copy
	Clean           bool            `json:"cleanlyClosed"`
	LastLSN         uint64          `json:"lastLsn"`
	DurableLSN      uint64          `json:"durableLsn"` // the log must be complete up to here
	Checkpoints     []CheckpointRef `json:"checkpoints"`
	Segments        []SegmentReport `json:"segments"` // in use, in log order
	FreeSegments    int             `json:"freeSegments"`
	StaleSegments   int             `json:"staleSegments"` // free segments that still hold old data
	IndexSegments   int             `json:"indexSegments"` // that hold the index, or did so last
	Volumes         []VolumeReport  `json:"volumes"`
	Drops           int             `json:"rememberedDrops"`
	KnownGaps       int             `json:"knownGaps"` // previously reported damage
	BlocksVerified  uint64          `json:"blocksVerified"`
	BatchesVerified uint64          `json:"batchesVerified"`
	Damage          []string        `json:"damage"` // empty if the store is intact

}

// CheckpointRef is a checkpoint that the log refers to.
type CheckpointRef struct {
	From  uint64 `json:"fromLsn"`
	Pages uint64 `json:"pages"` // that an old format keeps outside this disk
}

// SegmentReport is one segment in use.
type SegmentReport struct {
	Number  uint32         `json:"number"`
	Gen     uint64         `json:"firstLsn"`
	Last    uint64         `json:"lastLsn"`
	Opening uint32         `json:"life"`
	Used    uint32         `json:"usedBlocks"`
	Live    uint32         `json:"liveBlocks"`
	Saved   uint32         `json:"savedBytes"`      // by compressing some of those
	Marks   uint64         `json:"tombstoneBlocks"` // live tombstones, holes and poisoned blocks
	Batches int            `json:"batches"`
	Records map[string]int `json:"records"` // by kind

}

// VolumeReport describes the store's data for one volume.
type VolumeReport struct {
	ID      uint64        `json:"id"`
	Epoch   uint32        `json:"epoch"`
	Durable string        `json:"floor"`
	High    string        `json:"highestVersion"`
	Intact  bool          `json:"intact"` // nothing accepted was lost since the durable version
	Live    uint64        `json:"liveBlocks"`
	Chunks  []ChunkReport `json:"chunks"`
}

// ChunkReport is one layer of one chunk.
type ChunkReport struct {
	ID     uint64 `json:"id"`
	Layer  uint32 `json:"layer"`
	Data   uint32 `json:"dataBlocks"`
	Zero   uint32 `json:"zeroBlocks"`
	Poison uint32 `json:"poisonBlocks"`
}

const maxDamage = 1000

// Inspect reads a store's whole disk without modifying it. progress, if not nil, receives the
// number of used segments read so far. An error means that the disk holds no store, or one that
// cannot be opened. The report is then partial.
func Inspect(d disk.Disk, progress func(done, of int)) (*Report, error) {
	rep := &Report{FormatVersion: formatOldest, SizeBytes: d.Size(), Checkpoints: []CheckpointRef{}, Segments: []SegmentReport{}, Volumes: []VolumeReport{}, Damage: []string{}}
	p, _, err := readSuper(d)
	rep.superblocks(d)
	if err != nil {
		return rep, err
	}
	rep.ID, rep.Cluster, rep.FormatVersion, rep.SegmentBytes = p.ID.String(), p.Cluster, int(p.format), offset(p.segBlocks)
	if label, err := ReadLabel(d); err == nil { // the ID is optional, and is rewritten at each start
		rep.ClusterUUID = label.ClusterUUID
	}
	if err := p.fits(d); err != nil {
		return rep, err
	}
	s, c, err := recoverReadOnly(d, p)
	if err != nil {
		return rep, err
	}
	if c.damage != "" {
		rep.damage("%s: their records are lost", c.damage)
	}
	rep.log(s, c)
	if err := rep.segments(s, c, progress); err != nil {
		return rep, err
	}
	return rep, rep.volumes(s)
}

// recoverReadOnly replays a store's log as after a power loss, without writing.
func recoverReadOnly(d disk.Disk, p *super) (*Store, *recovery, error) {
	return recoverReadOnlyWith(d, p, (*Store).findUses, (*Store).replayAll)
}

func recoverReadOnlyWith(d disk.Disk, p *super, findUses func(*Store, *window) []use, restoreIndex func(*Store, *recovery) error) (*Store, *recovery, error) {
	s := newStore(Config{Disk: readOnly{d}, BootID: "inspection"}, *p)
	c := &recovery{w: newWindow(s.disk), cut: 1<<64 - 1}
	c.uses = findUses(s, &c.w)
	if err := s.survey(c); err != nil {
		return nil, nil, cmp.Or(c.w.err, err)
	}
	err := restoreIndex(s, c)
	s.checkUnreadableEnd(c)
	return s, c, cmp.Or(c.w.err, err)
}

// Peek performs read requests on the disk of a store that is not running, without modifying it.
// Each request's Into receives the blocks decompressed, but neither verified nor decrypted.
func Peek(d disk.Disk, reads []*wire.Request) error {
	p, _, err := readSuper(d)
	if err != nil {
		return err
	}
	s, c, err := recoverReadOnly(d, p)
	if err != nil {
		return err
	}
	defer c.w.release()
	for _, q := range reads {
		r := &read{chunk: q.Chunk, layer: q.Layer, chain: q.Chain, block: q.Block, ents: make([]entry, q.Count), depth: make([]uint16, q.Count)}
		if err := s.resolve(s.vols[q.Volume], r); err != nil {
			return err
		}
		if err := s.findPlaces(s.vols[q.Volume], r); err != nil {
			return err
		}
		clear(q.Into)
		for i, e := range r.ents {
			if e.kind != kindData {
				continue
			}
			block := q.Into[i*blockBytes:][:blockBytes]
			off, size := s.onDisk(e.loc, r.place(i))
			if err := disk.ReadAt(d, block[:size], off); err != nil {
				return err
			}
			if isCompressed(e.loc) {
				Decompress(block, block[:size])
			}
		}
	}
	return nil
}

// readOnly wraps a disk and rejects everything but reads.
type readOnly struct{ disk.Disk }

func (r readOnly) Submit(op *disk.Op) {
	if op.Kind != disk.Read {
		op.Done(status.Errorf(status.Permission, "an inspection does not %s", op.Kind))
		return
	}
	r.Disk.Submit(op)
}

func (r *Report) damage(format string, args ...any) {
	switch n := len(r.Damage); {
	case n < maxDamage:
		r.Damage = append(r.Damage, fmt.Sprintf(format, args...))
	case n == maxDamage:
		r.Damage = append(r.Damage, fmt.Sprintf("more than %d damaged items: the rest are not listed", maxDamage))
	}
}

// superblocks checks both copies of the superblock.
func (r *Report) superblocks(d disk.Disk) {
	b := make([]byte, blockBytes)
	for i := range int64(2) {
		err := errors.New("the disk is too small")
		if d.Size() >= 2*blockBytes {
			err = disk.ReadAt(d, b, i*blockBytes)
		}
		if err == nil {
			_, err = decodeSuper(b)
		}
		if err == nil {
			r.Superblocks = append(r.Superblocks, "ok")
			continue
		}
		r.Superblocks = append(r.Superblocks, err.Error())
		r.damage("superblock copy %d: %s", i+1, err)
	}
}

// log reports the state of the log as recovery found it.
func (r *Report) log(s *Store, c *recovery) {
	r.Incarnation, r.Openings, r.BootID, r.Clean = uint64(s.incarnation), c.opening, withoutStage(c.head.boot), c.closed
	r.LastLSN, r.DurableLSN, r.Drops, r.KnownGaps = c.cut-1, c.bound, len(s.drops), len(c.head.gaps)
	for _, root := range c.roots {
		r.Checkpoints = append(r.Checkpoints, CheckpointRef{From: root.from, Pages: root.oldPages})
	}
	for _, g := range s.segs {
		if g.state == segFree && g.wasIndex {
			r.IndexSegments++
		} else if g.state == segFree {
			r.FreeSegments++
			if g.stale {
				r.StaleSegments++
			}
		}
	}
}

// segments reads every segment in use and verifies its checksums.
func (r *Report) segments(s *Store, c *recovery, progress func(done, of int)) error {
	for i, u := range c.chain {
		g := u.seg
		sr := SegmentReport{Number: g.n, Gen: g.gen, Last: g.last, Opening: g.opening, Used: g.tail, Live: g.live, Saved: g.saved, Marks: g.marks, Records: map[string]int{}}
		err := s.scan(&c.w, use{seg: g, gen: u.gen, opening: u.opening, last: u.last, headed: true}, func(h *batchHead, _ uint32, b []byte) error {
			if h.lsn >= c.cut {
				return errDone
			}
			sr.Batches++
			r.BatchesVerified++
			return r.batch(s, c, &sr, g, bytes.Clone(b), h)
		})
		if err != nil && err != errDone {
			return err
		}
		r.Segments = append(r.Segments, sr)
		if progress != nil {
			progress(i+1, len(c.chain))
		}
	}
	return nil
}

// batch counts the records of a batch and verifies its live data.
func (r *Report) batch(s *Store, c *recovery, sr *SegmentReport, g *segment, head []byte, h *batchHead) error {
	return eachRecord(head, h, func(rec *record, data uint32) error {
		sr.Records[rec.kind.String()]++
		if rec.kind != kindData {
			return nil
		}
		for i := range rec.count {
			loc := s.locationOf(h, rec, data) + uint64(i)
			k := badKey{ids.VolumeID(rec.volume), ids.ChunkID(rec.chunk), ids.LayerID(rec.layer), ids.Block(rec.block + i)}
			ch := s.chunkOf(k.v, k.c, k.l)
			if ch == nil {
				continue
			}
			if e, err := s.idx.get(ch, k.b); err != nil || e.loc != loc || e.kind != kindData {
				if err != nil {
					return err
				}
				continue // no longer live
			}
			intact := false
			if rec.compressed() {
				intact = s.decodes(&c.w, head, h, rec, i)
			} else {
				intact = c.w.expect(loc, s.locate(g, s.super.segBlocks), func(b []byte) bool { return rec.holds(i, b) }) != nil
			}
			switch first, end := s.diskBlocks(loc, rec.place(i)); {
			case c.w.err != nil:
				return c.w.err
			case c.w.unreadable[first] || c.w.unreadable[end-1]:
				r.damage("volume %d, chunk %d, layer %d, block %d: the disk cannot read it (segment %d)", k.v, k.c, k.l, k.b, g.n)
			case !intact:
				r.damage("volume %d, chunk %d, layer %d, block %d: its checksum is wrong (segment %d)", k.v, k.c, k.l, k.b, g.n)
			default:
				r.BlocksVerified++
			}
		}
		return nil
	})
}

// decodes reports whether block i of a compressed record is intact, and yields the data that was written.
func (s *Store) decodes(w *window, head []byte, h *batchHead, r *record, i uint32) bool {
	loc, p := s.locationOf(h, r, 0), r.place(i)
	first, end := s.diskBlocks(loc, p)
	last := s.locate(s.segOf(loc), s.super.segBlocks)
	expands := func(read func(at uint64) []byte) bool {
		var covering []byte
		for at := first; at < end; at++ {
			covering = append(covering, read(at)...)
		}
		return len(covering) == int(offset(end-first)) &&
			expand(ids.VolumeID(r.volume), r.entry(i), covering[:blockBytes], covering[p.offset()%blockBytes:][:p.size()])
	}
	return expands(func(at uint64) []byte { return w.block(at, last) }) || expands(func(at uint64) []byte {
		return w.expect(at, last, func(b []byte) bool { return holdsDiskBlock(head, h, uint32(at-h.at-1), b) })
	})
}

// volumes reports the content of the index.
func (r *Report) volumes(s *Store) error {
	for _, id := range slices.Sorted(maps.Keys(s.vols)) {
		v := s.vols[id]
		vr := VolumeReport{ID: uint64(id), Epoch: uint32(v.epoch), Durable: v.durable.String(), High: v.high.String(), Intact: v.intact, Live: v.live, Chunks: []ChunkReport{}}
		for _, ch := range v.unlabelled() {
			cr := ChunkReport{ID: uint64(ch.id), Layer: uint32(ch.layer)}
			_, err := s.eachEntry(ch, 0, maxChunkBlocks, 0, func(e wire.Entry) bool {
				switch e.Kind {
				case wire.EntryData:
					cr.Data++
				case wire.EntryZero:
					cr.Zero++
				case wire.EntryPoison:
					cr.Poison++
				}
				return true
			})
			if err != nil {
				return err
			}
			vr.Chunks = append(vr.Chunks, cr)
		}
		r.Volumes = append(r.Volumes, vr)
	}
	return nil
}

// String returns the kind's name as used in the format description.
func (k kind) String() string {
	names := map[kind]string{kindHole: "hole", kindData: "data", kindZero: "zero", kindPoison: "poison", kindDrop: "drop", kindVolume: "volume",
		kindFree: "free", kindClean: "clean", kindHead: "head", kindSegments: "segments", kindVolumes: "volumes", kindDrops: "drops",
		kindGaps: "gaps", kindRoot: "root", kindLayers: "layers", kindLayerTable: "layer table", kindLongLayers: "long layers", kindSums: "sums"}
	if n, ok := names[k]; ok {
		return n
	}
	return fmt.Sprintf("kind %d", uint8(k))
}
