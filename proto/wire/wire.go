// Package wire is the data protocol between a gateway and a chunk server:
// framed binary requests and replies over one byte stream.
//
// Duty: message types, their bytes, their limits, and the block checksum that
// travels end to end. Layer: F0. It opens no sockets (netplane/link does) and
// decides nothing (chunk/volume and chunk/store do).
//
// # Frame
//
//	 0       4     5     6       8               16         20         24        28        32
//	+-------+-----+-----+-------+---------------+----------+----------+---------+---------+
//	| magic | ver | kind| flags | id            | body len | data len | body crc| head crc|
//	+-------+-----+-----+-------+---------------+----------+----------+---------+---------+
//	| body (body len bytes: fixed part, then sums / digests / entries / detail)            |
//	| data (data len bytes: whole blocks)                                                  |
//
// All integers are little endian. The header checksum is last so that a length
// is never believed before its checksum was; the body has its own; data is
// covered by the block checksums in the body, made once at the gateway and
// kept with the block for ever (BlockSum), so it has none of its own here.
//
// # Versions
//
//	1  this layout; a chain behind the entries came later, and older servers
//	   refuse frames with one; so did tags (FlagTags)
//
// # Tags
//
// A block that its gateway has encrypted has a tag, which proves the ciphertext
// to who has the key. Stores have no key: they keep the tag beside the checksum,
// which covers it (SealedSum), and give both back. The body has a request's tags
// behind its sums, and that of each entry behind the entries' fixed part:
//
//	sums (4 × n) | tags (16 × n) | entries ((32 + 16) × m) | chain or detail
//
// The reply to Seal says whether the store keeps tags: it has FlagTags then. A
// store that does not say so is never sent one; it would take the frame for
// garbage and close the connection. Frames without tags are as they were before
// there were any.
package wire

import (
	"hash/crc32"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Version is the protocol version spoken here.
const Version = 1

// HeaderBytes is the size of a frame header.
const HeaderBytes = 32

// Limits of one frame, checked before anything is allocated.
const (
	MaxBody    = 2 << 20 // bytes
	MaxData    = 4 << 20 // bytes
	MaxEntries = MaxBody/entryBytes - 8
	// MaxTaggedBody is MaxBody for a frame with tags: as many entries fit.
	MaxTaggedBody = MaxBody / entryBytes * (entryBytes + tagBytes)
	// MaxGenerations bounds the digests of a list of a volume's chunks: two for each.
	MaxGenerations = MaxBody / 16
	// MaxIO is the largest read or write of one frame, in blocks.
	MaxIO = MaxData / ids.BlockSize
	// MaxLayers bounds the layers of a volume, and so of a read's chain.
	MaxLayers = 60
)

// Kind is what a frame asks for. A reply has its request's kind.
type Kind uint8

// The requests. "Fenced" below means: refused with status.Fenced when
// Request.Epoch is below the epoch the store has sealed for the volume.
const (
	// Hello opens a connection: Version = highest protocol version,
	// Data = cluster id. Nothing else is served before it.
	Hello Kind = 1
	// Ping asks for an empty reply.
	Ping Kind = 2
	// Write stores Count blocks from Block on, at Version, with Sums and Data.
	// A block whose stored version is higher stays as it is. Fenced. Encrypted
	// blocks come with Tags.
	// Answered when accepted: it survives a kill of the process, not yet a
	// power loss. Durable, here as in Zero and Install, is the chunk's index + 1
	// (0: not told): the store keeps it for a restore of the metadata.
	Write Kind = 3
	// Zero makes Count blocks from Block on read as zeros at Version
	// (tombstones; TRIM and WRITE_ZEROES). Otherwise like Write.
	Zero Kind = 4
	// Flush makes everything this store answered earlier durable, and logs
	// Durable for the volume. Fenced. Reply.Count64, here as for Seal, Settle and
	// Merge, is the position up to which the store's log is now durable (0: not told).
	Flush Kind = 5
	// Read returns Count blocks from Block on, each from the first of Layer and
	// the layers of Chain that has an entry for it (a tombstone is one); blocks
	// none has read as zeros. NotFound if one of the layers is gone, or is being
	// merged into one that does not stand before it. With FlagEntries the reply
	// says layer, version, kind, checksum and tag of each block (holes included);
	// without it a read of a block that has a tag is refused (Permission).
	// Fenced, unless FlagFrozen.
	Read Kind = 6
	// Seal raises the volume's epoch to Epoch, durably, and answers after all
	// earlier appends are finished: Reply.Version = highest version held,
	// Durable = the highest of Flush and Settle, Incarnation, FlagIntact = nothing accepted
	// since Durable was lost. Fenced when Epoch is below the sealed epoch; equal
	// is accepted (idempotent), unless Count, which numbers the connections of
	// the epoch's writer, is below that of a seal that came before: Unavailable.
	// Version and Limit are 16 random bytes that name the writer (0: not told). An
	// epoch that was sealed for another writer is Fenced for this one, with the same
	// Reply.Epoch: metadata has given it out twice. FlagTags in the reply: the store
	// keeps the tags of encrypted blocks. Reply.Runs names the store's runs.
	Seal Kind = 7
	// Newer lists entries of the volume with version > Version, in order of
	// (chunk, layer, block) from (Chunk, Layer, Block) on, at most Count of
	// them (0: as many as fit). FlagMore: ask again after the last. Fenced.
	Newer Kind = 8
	// Digest returns one digest per DigestBlocks blocks of Chunk (Count = blocks
	// of the chunk) over the entries with version < Limit. Fenced.
	Digest Kind = 9
	// List returns the entries of Chunk in [Block, Block+Count). Fenced, unless
	// FlagFrozen; then with Chunk = 0 it returns in Digests the volume's chunks,
	// each followed by the generation of the copy here (an older server: none).
	List Kind = 10
	// Install gives blocks of Chunk exactly the state of Entries (data, zero or
	// hole; Data holds the blocks of EntryData in order) wherever the stored
	// version is below Limit, even if that means an older version or a hole.
	// Fenced.
	Install Kind = 11
	// Drop forgets Chunk, or with Chunk = 0 the whole volume, for good. A chunk
	// may be brought back with other content, when a copy of it moves here again.
	// Epoch must be at or above the sealed epoch.
	Drop Kind = 12
	// Stat returns the epoch the volume is sealed at in Reply.Epoch (an older
	// server: 0) and its live blocks in Reply.Count64 (all volumes and the store's
	// totals have their own calls in chunk/store). Fenced.
	Stat Kind = 13
	// Settle tells a store that the volume's in-sync members were made equal and
	// durable under Epoch up to Durable: from here on it is intact again. Durable
	// when answered. Fenced.
	Settle Kind = 14
	// Layers tells what layers of the volume there are: Layer is the highest id
	// ever given, Entries name the layers that live (Layer; Kind = EntryZero: it
	// is being merged into Block; Sum = its id less its parent's, or 0). Any other up
	// to Layer is dropped permanently.
	// Layers only ever go, so it may come from anybody, late and again: not fenced.
	Layers Kind = 15
	// Merge gives Chunk's entries of Layer to the layer it is being merged into,
	// wherever that has none, at their versions. Durable in the order of the log.
	// Answered when Layer holds nothing of Chunk any more. Fenced.
	Merge Kind = 16
	// Damaged lists blocks of the volume that the store has found it cannot read,
	// at most Count (0: all). A good copy replaces them: Install with FlagRepair.
	// Fenced.
	Damaged   Kind = 17
	kindCount Kind = 18
)

// Frame flags.
const (
	FlagReply   uint16 = 1 << 0 // this frame is a reply
	FlagEntries uint16 = 1 << 1 // Read: return entries too
	FlagMore    uint16 = 1 << 2 // Newer reply: the list was cut
	FlagIntact  uint16 = 1 << 3 // Seal reply: nothing accepted was lost
	FlagRepair  uint16 = 1 << 4 // Install: rewrite a bad block at its own version
	// FlagFrozen says, of a Read or List, that nothing is written to its layers
	// any more: it needs no seal and is not fenced. Reply.Incarnation tells whose
	// data it is, and of a Read Reply.Count64 which generation of the copy it is from: a
	// number that no later copy of the chunk has here while the connection lasts
	// (an older server: 0). NotFound, with Count64 = 1, if the store has nothing of
	// the chunk.
	FlagFrozen uint16 = 1 << 5
	// FlagRaw says, of a Read without a chain, that the layer's own entries are
	// wanted, even while it is being merged: for copying between replicas.
	FlagRaw uint16 = 1 << 6
	// FlagNoData says, of a Read with FlagEntries, that the entries are all that
	// is wanted: no data is read or sent, and a block without a good copy is no
	// error. A store that does not know it sends the data too.
	FlagNoData uint16 = 1 << 7
	// FlagBackfill says, of a Digest or List, that the copy asked is being made:
	// a chunk that was dropped here is empty then. Of any other copy that is
	// NotFound: it has moved away, and says nothing of what the chunk holds.
	FlagBackfill uint16 = 1 << 8
	// FlagTags says that a tag stands beside each sum of a Write, and in each entry
	// of a frame that has entries. Who encodes a frame with a tag sets it. Of a Seal's
	// reply: see there.
	FlagTags uint16 = 1 << 9
	// FlagPlaced says, of a Write, that its writer looked for room before it gave it a
	// version: a full store takes it beyond its capacity, because a write that was sent
	// cannot be taken back. An older store does not know it, and answers NoSpace.
	FlagPlaced uint16 = 1 << 11
	// FlagRoom covers the Room of a store, in each of its replies.
	FlagRoom uint16 = 7 << 12
)

// Room is what data a store has room for. Writers go by it before they give a write
// its version; Zero, Drop and Merge always have room.
type Room uint16

// The kinds of room, each less than the one before.
const (
	RoomUnknown  Room = 0       // an older store: it answers NoSpace when it is full
	RoomNew      Room = 1 << 12 // for everything
	RoomShadow   Room = 2 << 12 // for blocks that some layer of the volume has data of
	RoomInPlace  Room = 3 << 12 // for blocks that the layer which is written has data of
	RoomNoWrites Room = 4 << 12 // for none: not even what is there can be written over
)

// Room returns what the store that sent the reply has room for.
func (r *Reply) Room() Room { return Room(r.Flags & FlagRoom) }

// DigestBlocks is the range of one digest: 4 MiB.
const DigestBlocks = 1024

// EntryKind is the state of a block.
type EntryKind uint8

// The states of a block.
const (
	EntryHole   EntryKind = 0 // never written
	EntryData   EntryKind = 1
	EntryZero   EntryKind = 2 // tombstone: trimmed or zeroed at Version
	EntryPoison EntryKind = 3 // no good copy left; reads fail until overwritten
)

// Tag is the authentication tag (AES-GCM) of an encrypted block. Zero: the block
// is plain.
type Tag [tagBytes]byte

// Entry is the state of one block of one chunk.
type Entry struct {
	Chunk   ids.ChunkID
	Version ids.Version
	Layer   ids.LayerID
	Block   ids.Block
	Sum     uint32 // SealedSum of an EntryData
	Kind    EntryKind
	Tag     Tag // of an EntryData that is encrypted; zero: none
}

// Request is one request. Which fields count depends on Kind.
type Request struct {
	Kind    Kind
	Flags   uint16
	ID      uint64 // chosen by the sender; unique on its connection while in flight
	Store   ids.StoreID
	Volume  ids.VolumeID
	Chunk   ids.ChunkID
	Layer   ids.LayerID
	Epoch   ids.Epoch
	Block   ids.Block
	Count   uint32 // blocks or entries
	Version ids.Version
	Durable ids.Version
	Limit   ids.Version
	Sums    []uint32 // Write: one per block
	Tags    []Tag    // Write: one per block, or none
	Entries []Entry  // Install, Layers
	// Chain is where a Read goes on for what Layer does not have: newest first,
	// descending ids. Not copied: it must not change while the request is out.
	Chain []ids.LayerID
	Data  []byte // Write, Install: whole blocks; owned by the receiver until it replies

	// Into, if long enough, receives a Read's data, and Reply.Data is a slice
	// of it. It does not travel.
	Into []byte
}

// Reply answers the request with the same ID.
type Reply struct {
	Kind        Kind
	Flags       uint16
	Status      status.Kind
	ID          uint64
	Epoch       ids.Epoch // Fenced, Stat: the sealed epoch
	Block       ids.Block // Corrupt, Poison: the first bad block
	Count64     uint64
	Version     ids.Version
	Durable     ids.Version
	Incarnation ids.Incarnation
	Took        uint64 // µs from the request's arrival at the chunk server to this reply; 0: not told
	Digests     []uint64
	Entries     []Entry
	Detail      string // one sentence when Status is not OK
	Data        []byte // Read: Count blocks
}

// Err returns the reply's status as an error; nil when OK.
func (r *Reply) Err() error { return status.New(r.Status, r.Detail) }

// Runs is what the reply to a Seal says of the store's runs, the named stretches of its log
// (chunk/store). An older store says nothing: all is 0.
type Runs struct {
	Current     uint64
	Previous    uint64
	PreviousEnd uint64 // position at which the store found the previous run to end
}

// SetRuns puts them into the reply to a Seal, as its digests.
func (r *Reply) SetRuns(x Runs) { r.Digests = []uint64{x.Current, x.Previous, x.PreviousEnd} }

// Runs reads them.
func (r *Reply) Runs() Runs {
	if len(r.Digests) < 3 {
		return Runs{}
	}
	return Runs{r.Digests[0], r.Digests[1], r.Digests[2]}
}

// Sink takes replies, in batches, in any order, from any goroutine, possibly
// before the Submit that caused them has returned. It must not block.
type Sink interface {
	Replies(rs []*Reply)
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Checksum returns the CRC-32C (Castagnoli) of b.
func Checksum(b []byte) uint32 { return crc32.Checksum(b, castagnoli) }

// BlockSum returns the end-to-end checksum of one block: CRC-32C over the data
// (BlockSize bytes) followed by its identity, so that a block at the wrong
// place, or of the wrong time, fails too.
func BlockSum(v ids.VolumeID, c ids.ChunkID, l ids.LayerID, b ids.Block, ver ids.Version, data []byte) uint32 {
	sum := crc32.Checksum(data, castagnoli)
	sum = sumWord(sum, uint64(v))
	sum = sumWord(sum, uint64(c))
	sum = sumWord(sum, uint64(ver))
	return sumWord(sum, uint64(l)|uint64(b)<<32)
}

// SealedSum is BlockSum over ciphertext, followed by the tag. Of a plain block,
// whose tag is zero, it is BlockSum.
func SealedSum(v ids.VolumeID, c ids.ChunkID, l ids.LayerID, b ids.Block, ver ids.Version, data []byte, tag Tag) uint32 {
	sum := BlockSum(v, c, l, b, ver, data)
	if tag == (Tag{}) {
		return sum
	}
	return sumWord(sumWord(sum, le.Uint64(tag[:])), le.Uint64(tag[8:]))
}

// sliced[i] is the CRC-32C of each byte with i bytes of zeros behind it.
var sliced = func() (t [8]crc32.Table) {
	t[0] = *castagnoli
	for b := range t[0] {
		for i := 1; i < len(t); i++ {
			t[i][b] = t[0][byte(t[i-1][b])] ^ t[i-1][b]>>8
		}
	}
	return t
}()

// sumWord is crc32.Update by the eight bytes of x, little endian. That function would
// need them on the heap: an allocation for each block, several times on its way.
// (Slicing by 8, after Kounavis and Berry, "A Systematic Approach to Building High
// Performance Software-based CRC Generators", 2005.)
func sumWord(sum uint32, x uint64) uint32 {
	x ^= uint64(^sum)
	return ^(sliced[7][byte(x)] ^ sliced[6][byte(x>>8)] ^ sliced[5][byte(x>>16)] ^ sliced[4][byte(x>>24)] ^
		sliced[3][byte(x>>32)] ^ sliced[2][byte(x>>40)] ^ sliced[1][byte(x>>48)] ^ sliced[0][x>>56])
}

// EntryDigest hashes one entry for Digest replies, which are the wrapping sum
// of these over a range: order-free. (splitmix64 steps, after Steele, Lea and
// Flood, "Fast splittable pseudorandom number generators", 2014.)
func EntryDigest(e Entry) uint64 {
	h := mix(uint64(e.Version) + 0x9e3779b97f4a7c15)
	h = mix(h ^ uint64(e.Layer)<<32 ^ uint64(e.Block))
	return mix(h ^ uint64(e.Sum)<<8 ^ uint64(e.Kind))
}

func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// String returns the kind's name.
func (k Kind) String() string {
	names := [...]string{"?", "hello", "ping", "write", "zero", "flush", "read", "seal", "newer", "digest",
		"list", "install", "drop", "stat", "settle", "layers", "merge", "damaged"}
	if int(k) < len(names) {
		return names[k]
	}
	return "?"
}
