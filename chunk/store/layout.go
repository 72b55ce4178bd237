package store

import (
	"bytes"
	"encoding/binary"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file defines the on-disk format of a store.
//
// The disk, in blocks of 4 KiB (all integers little endian):
//
//	 0            1            2 … 5      6 … 15   16            16+S          16+2S
//	+------------+------------+----------+--------+-------------+-------------+----
//	| superblock | its copy   | runs, id | unused | segment 0   | segment 1   | …
//	+------------+------------+----------+--------+-------------+-------------+----
//
// runs.go describes the runs, which distinguish a store from an older copy of itself. label.go
// describes the cluster ID. Block 8 holds a signature for other programs (signature.go).
//
// A segment has S blocks. It is filled with batches from the front, is never overwritten, and is
// freed as a whole.
//
//	+------+--------+--------+---------+---------+--------+---------+--------
//	| head | batch  | data 0 | data 1  | batch   | data 0 | batch   | unused
//	+------+--------+--------+---------+---------+--------+---------+--------
//
// A batch is one block of packed records, then the data blocks of those
// records in the same order. One write call carries many batches.
//
//	 0       4         8        16    24    32       40       48   52     54      56   58    60    64
//	+-------+---------+--------+-----+-----+--------+--------+----+------+-------+----+-----+-----+---------+
//	| magic | opening | store  | gen | LSN | durable| written| at |blocks|records|used|flags| crc | records |
//	+-------+---------+--------+-----+-----+--------+--------+----+------+-------+----+-----+-----+---------+
//
// LSNs number the batches of all segments without gaps. gen is the LSN of the segment's first
// batch, and opening counts how often the store has been opened. Together they distinguish this
// use of a segment from an earlier one. at is the batch's own location, so that an image of a batch
// inside user data is never mistaken for a batch. durable and written are the highest LSNs known
// to survive a power loss and a kill, respectively, when the batch was written. A missing batch
// below them is damage; above them it is a tail that was never guaranteed. The checksum covers the
// whole block.
//
// A record is 40 bytes and a payload:
//
//	 0        8       16        24      28      32      36    37    38   40
//	+--------+-------+---------+-------+-------+-------+-----+-----+----+---------+
//	| volume | chunk | version | layer | block | count |kind |flags| 0  | payload |
//	+--------+-------+---------+-------+-------+-------+-----+-----+----+---------+
//
//	kind      fields                                            payload
//	data      a run of count blocks at version; flag 1 = its    count checksums; with flag 2
//	          data did not match its checksum when it was       count tags of 16 bytes follow
//	          moved; flag 2 = there are encrypted blocks in it; with flag 4, count places and the
//	          flag 4 = its blocks are compressed                number of its first block, all u32
//	sums      ends a batch of compressed data (compressed.go)   count checksums, of its disk blocks
//	zero      a run of tombstones at version                    -
//	hole      a run of blocks set back to never written         -
//	poison    a run of blocks with no good copy left            -
//	drop      volume and chunk (0: all) are dropped;            -
//	          flag 1 = the chunk has been readmitted
//	volume    version = durable version, layer = epoch, flag 1 = intact   -
//	free      block = segment, version = its gen: freed         -
//	root      of a checkpoint, with flag 1: chunk = from,       -
//	          volume = an LSN, and version, layer and block =
//	          offset, size and checksum of its manifest
//	clean     the store was closed; nothing follows             -
//	head      volume = incarnation, chunk = batches of the      boot id (count bytes)
//	          head, block = crc of all its table entries
//	segments  part of the table of segments in use              count × 24: segment u32, opening u32, gen, last LSN u48, blocks used u16
//	volumes   part of the table of volumes                      count × 24: volume, epoch u32, flags u32, durable version
//	drops     part of the table of dropped chunks; one that     count × 24: volume, chunk, LSN
//	          was readmitted is listed twice
//	layers    layer = highest id ever issued; the live layers   count × 8: id u32, being merged into u32 (0: not)
//	          block = layer `chunk` minus its parent; 0: unknown
//	living    part of the table of all volumes' layers          count × 24: volume, id u32, into u32, highest id u32, id minus its parent u32
//	long      a list of more than 60 layers (long_list.go);     count × 24: volume, 16 bytes of the packed list
//	          outside a head, layer = all its entries and
//	          block = the first one in this record
//	gaps      part of the table of damage already reported      count × 24: gen, first LSN, last LSN
//
// The head (a segment's first batches) repeats all of the store's global state, so that an older
// segment can be freed without searching it for such records.
//
// The head repeats the roots of the kept checkpoints too, as root records.
//
// This is format 6. Format 7 adds compressed blocks, and keeps out release 1.2, which would obey reverted metadata
// (format_upgrade.go). migrate.go describes the older ones.
//
// Crash consistency: see docs/dev/formats.md.
const (
	formatOldest = 2
	formatIndex  = 6
	formatEras   = 7 // its volume records may prove a revert of the metadata, and it may have compressed blocks

	blockBytes = ids.BlockSize
	logStart   = 16 // first block of segment 0

	superMagic = "CAIRNST1"
	batchMagic = 0x54414243 // "CBAT"

	batchFixed   = 64
	recordFixed  = 40
	sumBytes     = 4  // per block, in a data record's payload
	tagBytes     = 16 // per block, with flagTags
	tableEntry   = 24
	batchRoom    = blockBytes - batchFixed
	maxRun       = (batchRoom - recordFixed) / sumBytes // blocks of the largest data record
	maxBootBytes = 64
	maxCluster   = 128

	flagHead       = 1 // batch: part of a segment's head
	flagIntact     = 1 // volume record or table entry
	flagBad        = 1 // data record: its block was already corrupt when it was moved
	flagTags       = 2 // data record: it has tags
	flagCompressed = 4 // data record: its blocks are compressed
	flagBack       = 1 // drop record: the chunk has been readmitted
	flagOwn        = 1 // root record: set from format 6 on
)

// kind is the type of a record. The first four are also the states of a block.
type kind uint8

const (
	kindHole   = kind(wire.EntryHole)
	kindData   = kind(wire.EntryData)
	kindZero   = kind(wire.EntryZero)
	kindPoison = kind(wire.EntryPoison)

	kindDrop     kind = 16
	kindVolume   kind = 17
	kindFree     kind = 18
	kindClean    kind = 19
	kindHead     kind = 20
	kindSegments kind = 21
	kindVolumes  kind = 22
	kindDrops    kind = 23
	kindGaps     kind = 24
	kindRoot     kind = 25

	kindLayers     kind = 26
	kindLayerTable kind = 27
	kindLongLayers kind = 28
	kindSums       kind = 29
)

var le = binary.LittleEndian

// super is the superblock: the store's identity and geometry.
type super struct {
	format      uint32 // formatOldest to formatEras
	ID          ids.StoreID
	Incarnation ids.Incarnation
	Cluster     string
	segBlocks   uint32
	segments    uint32
	fill        uint8 // percent, if Fill sets none; 0 for DefaultFillPercent
}

const fillOffset = 256

// encode returns one copy of the superblock:
//
//	magic 8 | version 4 | segment blocks 4 | segments 4 | id 16 | incarnation 8 | cluster length 4 | cluster … | at 256: fill 1 | crc 4
func (p *super) encode() []byte {
	b := make([]byte, 0, blockBytes)
	b = append(b, superMagic...)
	b = le.AppendUint32(b, p.format)
	b = le.AppendUint32(b, p.segBlocks)
	b = le.AppendUint32(b, p.segments)
	b = append(b, p.ID[:]...)
	b = le.AppendUint64(b, uint64(p.Incarnation))
	b = le.AppendUint32(b, uint32(len(p.Cluster)))
	b = append(b, p.Cluster...)
	b = b[:blockBytes]
	b[fillOffset] = p.fill
	le.PutUint32(b[blockBytes-4:], wire.Checksum(b[:blockBytes-4]))
	return b
}

// decodeSuper parses one copy. It returns NotFound if the block is not a superblock, and Corrupt if
// it is a damaged one.
func decodeSuper(b []byte) (*super, error) {
	if !bytes.Equal(b[:8], []byte(superMagic)) {
		return nil, status.Errorf(status.NotFound, "the disk holds no cairn store: format it first")
	}
	if le.Uint32(b[blockBytes-4:]) != wire.Checksum(b[:blockBytes-4]) {
		return nil, status.Errorf(status.Corrupt, "the superblock is damaged")
	}
	format := le.Uint32(b[8:])
	if format < formatOldest || format > formatEras {
		return nil, status.Errorf(status.Unsupported, "the store has format version %d, but this cairn supports %d to %d: use the version that wrote it", format, formatOldest, formatEras)
	}
	p := &super{format: format, segBlocks: le.Uint32(b[12:]), segments: le.Uint32(b[16:]), Incarnation: ids.Incarnation(le.Uint64(b[36:]))}
	copy(p.ID[:], b[20:36])
	p.fill = b[fillOffset]
	n := le.Uint32(b[44:])
	if n > maxCluster {
		return nil, status.Errorf(status.Corrupt, "the superblock is damaged: its cluster name has %d bytes", n)
	}
	p.Cluster = string(b[48 : 48+n])
	return p, nil
}

// mark distinguishes this store's batches from those of an earlier store on the same disk.
func (p *super) mark() uint64 { return le.Uint64(p.ID[:]) ^ le.Uint64(p.ID[8:]) }

// batchHead is the fixed part of a batch's first block.
type batchHead struct {
	opening uint32
	start   uint32 // offset of its compressed data in the segment, or 0; derived from its records
	mark    uint64
	gen     uint64
	lsn     uint64
	durable uint64
	written uint64
	at      uint64 // the batch's own disk block
	blocks  uint16 // data blocks that follow
	records uint16
	used    uint16 // bytes of records
	flags   uint8
}

// begin encodes the fields that are known when a batch is started.
func (h *batchHead) begin(b []byte) {
	le.PutUint32(b[0:], batchMagic)
	le.PutUint32(b[4:], h.opening)
	le.PutUint64(b[8:], h.mark)
	le.PutUint64(b[16:], h.gen)
	le.PutUint64(b[24:], h.lsn)
	le.PutUint32(b[48:], uint32(h.at))
	b[59] = byte(h.at >> 32)
}

// end encodes the fields that are known once its last record is added.
func (h *batchHead) end(b []byte) {
	le.PutUint16(b[52:], h.blocks)
	le.PutUint16(b[54:], h.records)
	le.PutUint16(b[56:], h.used)
	b[58] = h.flags
	clear(b[batchFixed+int(h.used) : blockBytes])
}

// finishBatch encodes the fields that are known when the batch is submitted, and the checksum.
func finishBatch(b []byte, durable, written uint64) {
	le.PutUint64(b[32:], durable)
	le.PutUint64(b[40:], written)
	le.PutUint32(b[60:], batchSum(b))
}

func batchSum(b []byte) uint32 {
	return wire.Checksum(b[:60]) ^ wire.Checksum(b[64:blockBytes])*0x9e3779b1
}

// parseBatch decodes and validates a batch's first block, including its records. Callers need no
// further length checks.
func parseBatch(b []byte) (batchHead, bool) {
	if len(b) < blockBytes || le.Uint32(b) != batchMagic || le.Uint32(b[60:]) != batchSum(b) {
		return batchHead{}, false
	}
	h := batchHead{opening: le.Uint32(b[4:]), mark: le.Uint64(b[8:]), gen: le.Uint64(b[16:]), lsn: le.Uint64(b[24:]),
		durable: le.Uint64(b[32:]), written: le.Uint64(b[40:]), at: uint64(le.Uint32(b[48:])) | uint64(b[59])<<32, blocks: le.Uint16(b[52:]),
		records: le.Uint16(b[54:]), used: le.Uint16(b[56:]), flags: b[58]}
	if int(h.used) > batchRoom || h.lsn < h.gen || h.lsn == 0 || h.durable > h.lsn || h.written > h.lsn {
		return batchHead{}, false
	}
	data, n, compressed := uint32(0), uint16(0), false
	rest := b[batchFixed : batchFixed+int(h.used)]
	for len(rest) > 0 {
		r, next, ok := parseRecord(rest)
		if !ok {
			return batchHead{}, false
		}
		if r.kind == kindData {
			data += r.count
		}
		compressed = compressed || r.compressed() || r.kind == kindSums
		rest = next
		n++
	}
	ok := n == h.records && (compressed && h.checkCompressed(b) || !compressed && data == uint32(h.blocks))
	return h, ok
}

// record is one decoded record. payload points into the batch's block.
type record struct {
	volume  uint64
	chunk   uint64
	version uint64
	layer   uint32
	block   uint32
	count   uint32
	kind    kind
	flags   uint8
	payload []byte
}

// encode writes the fixed part and returns the buffer for the payload.
func (r *record) encode(b []byte) []byte {
	le.PutUint64(b[0:], r.volume)
	le.PutUint64(b[8:], r.chunk)
	le.PutUint64(b[16:], r.version)
	le.PutUint32(b[24:], r.layer)
	le.PutUint32(b[28:], r.block)
	le.PutUint32(b[32:], r.count)
	b[36], b[37], b[38], b[39] = byte(r.kind), r.flags, 0, 0
	return b[recordFixed:]
}

// parseRecord decodes the first record of b and returns what follows it.
func parseRecord(b []byte) (r record, rest []byte, ok bool) {
	if len(b) < recordFixed {
		return r, nil, false
	}
	r = record{volume: le.Uint64(b), chunk: le.Uint64(b[8:]), version: le.Uint64(b[16:]), layer: le.Uint32(b[24:]),
		block: le.Uint32(b[28:]), count: le.Uint32(b[32:]), kind: kind(b[36]), flags: b[37]}
	if r.count > maxChunkBlocks {
		return r, nil, false
	}
	size := 0
	switch r.kind {
	case kindData:
		size = r.payloadSize()
	case kindSums:
		size = sumBytes * int(r.count)
	case kindHead:
		size = int(r.count)
		if size > maxBootBytes {
			return r, nil, false
		}
	case kindSegments, kindVolumes, kindDrops, kindGaps, kindLayerTable, kindLongLayers:
		size = tableEntry * int(r.count)
	case kindLayers:
		size = markBytes * int(r.count)
	case kindHole, kindZero, kindPoison, kindDrop, kindVolume, kindFree, kindClean, kindRoot:
	default:
		return r, nil, false
	}
	if r.kind <= kindPoison && (r.count == 0 || uint64(r.block)+uint64(r.count) > maxChunkBlocks || r.volume == 0 || r.chunk == 0) {
		return r, nil, false
	}
	b = b[recordFixed:]
	if size > len(b) {
		return r, nil, false
	}
	r.payload = b[:size]
	return r, b[size:], true
}

// tagged reports whether a record has tags.
func (r *record) tagged() bool { return r.kind == kindData && r.flags&flagTags != 0 }

// perBlock returns an uncompressed data record's payload size per block.
func (r *record) perBlock() int {
	if r.tagged() {
		return sumBytes + tagBytes
	}
	return sumBytes
}

// payloadSize returns the payload size of a record that describes blocks.
func (r *record) payloadSize() int {
	if r.kind != kindData {
		return 0
	}
	if r.compressed() {
		return (sumBytes+placeBytes)*int(r.count) + numberBytes
	}
	return r.perBlock() * int(r.count)
}

func (r *record) sum(i uint32) uint32 { return le.Uint32(r.payload[sumBytes*i:]) }

// tag returns the tag of block i, which is zero if the block is unencrypted.
func (r *record) tag(i uint32) (t wire.Tag) {
	if r.tagged() {
		copy(t[:], r.payload[sumBytes*r.count+tagBytes*i:])
	}
	return t
}

// entry describes block i of a data record.
func (r *record) entry(i uint32) wire.Entry {
	return wire.Entry{Chunk: ids.ChunkID(r.chunk), Layer: ids.LayerID(r.layer), Block: ids.Block(r.block + i), Version: ids.Version(r.version),
		Kind: wire.EntryData, Sum: r.sum(i), Tag: r.tag(i), Size: r.place(i).units()}
}

// holds reports whether data matches the checksum of the record's block i.
func (r *record) holds(i uint32, data []byte) bool {
	if r.kind == kindSums {
		return wire.Checksum(data) == r.sum(i)
	}
	e := r.entry(i)
	return e.Holds(ids.VolumeID(r.volume), data)
}

// coversDisk reports whether the record's checksums are those of whole disk blocks.
func (r *record) coversDisk() bool {
	return r.kind == kindSums || r.kind == kindData && !r.compressed()
}

// holdsDiskBlock reports whether data is the right content for disk block n after a batch's first one.
func holdsDiskBlock(b []byte, h *batchHead, n uint32, data []byte) (intact bool) {
	err := eachRecord(b, h, func(r *record, first uint32) error {
		intact = intact || r.coversDisk() && n-first < r.count && r.holds(n-first, data)
		return nil
	})
	return intact && err == nil
}

// eachRecord calls f for each record of a parsed batch, with the index of the record's first data
// block within the batch. That is 0 in a batch of compressed data.
func eachRecord(b []byte, h *batchHead, f func(r *record, data uint32) error) error {
	rest, data := b[batchFixed:batchFixed+int(h.used)], uint32(0)
	for len(rest) > 0 {
		r, next, ok := parseRecord(rest)
		if !ok {
			return status.Errorf(status.Internal, "a checked batch does not decode")
		}
		if err := f(&r, data); err != nil {
			return err
		}
		if r.kind == kindData && !r.compressed() {
			data += r.count
		}
		rest = next
	}
	return nil
}
