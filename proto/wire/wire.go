// Package wire defines the data protocol between a gateway and a chunk server: framed binary
// requests and replies over one byte stream.
//
// It contains the message types, their encoding and limits, and the end-to-end block checksum. It
// opens no sockets (netplane/link does) and makes no protocol decisions (chunk/volume and
// chunk/store do).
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
// All integers are little endian. The header ends with its checksum, and no length is trusted
// before that is verified. The body has its own checksum. The data needs none, because it is
// covered by the block checksums in the body, which the gateway computes once and which stay with
// the block permanently (BlockSum).
//
// # Versions
//
// Version 1 is this layout. A store sets FlagTags, FlagUnreadable, FlagDurable and FlagRanges in each
// reply to Seal, because gateways of release 1.2.0 use those features only then.
//
// # Tags
//
// An encrypted block has a tag that authenticates the ciphertext to a holder of the key. Stores
// have no keys. They keep the tag next to the checksum, which covers it (SealedSum), and return
// both. In the body, a request's tags follow its sums, and an entry's tag follows the entry's fixed
// part:
//
//	sums (4 × n) | tags (16 × n) | entries ((32 + 16) × m) | chain or detail
//
// # Compressed blocks
//
// A block whose entry has a Size takes only that much of the data, which is padded to whole blocks at its end.
// Such blocks exist only in clusters without release 1.2.0, and appear only in an Install and in the reply to a Read
// with FlagCompressed.
package wire

import (
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Version is the protocol version that this package implements.
const Version = 1

// HeaderBytes is the size of a frame header.
const HeaderBytes = 32

// Limits of one frame, checked before anything is allocated.
const (
	MaxBody    = 2 << 20 // bytes
	MaxData    = 4 << 20 // bytes
	MaxEntries = MaxBody/entryBytes - 8
	// MaxTaggedBody is MaxBody for a frame with tags, sized to hold the same number of entries.
	MaxTaggedBody = MaxBody / entryBytes * (entryBytes + tagBytes)
	// MaxGenerations is the maximum number of digests in a list of a volume's chunks, which has two
	// per chunk.
	MaxGenerations = MaxBody / 16
	// MaxIO is the largest read or write of one frame, in blocks.
	MaxIO = MaxData / ids.BlockSize
	// MaxLayers is the maximum number of layers in a volume, and thus in a read's chain.
	MaxLayers = 1200
	// FewLayers is MaxLayers of the first two releases. The metadata lets a volume exceed it only
	// if no host runs one of them.
	FewLayers = 60
)

// Kind is the type of a request. A reply has the kind of its request.
type Kind uint8

// The requests. "Fenced" below means that the request is refused with status.Fenced if
// Request.Epoch is below the epoch that the store has sealed for the volume.
const (
	// Hello opens a connection: Version = highest protocol version,
	// Data = cluster id. Nothing else is served before it.
	Hello Kind = 1
	// Ping asks for an empty reply.
	Ping Kind = 2
	// Write stores Count blocks starting at Block, at Version, with Sums and Data, plus Tags if
	// they are encrypted. A block with a higher stored version is left unchanged. Fenced.
	//
	// The reply means accepted: the write survives a kill of the process, but not yet a power loss.
	// In Write, Zero and Install, Durable carries the chunk's index + 1 (0: not sent), which the
	// store keeps for a metadata restore.
	Write Kind = 3
	// Zero makes Count blocks from Block on read as zeros at Version
	// (tombstones; TRIM and WRITE_ZEROES). Otherwise like Write.
	Zero Kind = 4
	// Flush makes everything that the store has acknowledged durable, and logs Durable for the
	// volume. Fenced. For Flush, Seal, Settle, Merge and MergeDown, Reply.Count64 is the position up
	// to which the store's log is now durable (0: not reported).
	Flush Kind = 5
	// Read returns Count blocks starting at Block. Each comes from the first layer, of Layer and
	// then Chain, that has an entry for it (a tombstone counts); blocks without any entry read as
	// zeros. The reply is NotFound if one of the layers is gone, or is being merged into a layer
	// that does not precede it in the chain. With FlagEntries the reply includes the layer,
	// version, kind, checksum and tag of each block, including holes. Without it, a read of a block
	// that has a tag is refused (Permission). Fenced, unless FlagFrozen.
	Read Kind = 6
	// Seal durably raises the volume's epoch to Epoch, and replies after all earlier appends have
	// finished. It is Fenced if Epoch is below the sealed epoch. An equal epoch is accepted
	// (idempotent), unless Count, which numbers the connections of the epoch's writer, is below
	// that of an earlier seal; the reply is then Unavailable. Version and Limit are 16 random bytes
	// that identify the writer (0: not sent). An epoch that was sealed for another writer is Fenced
	// with the same Reply.Epoch, which means that metadata has issued it twice.
	//
	// In the reply, Version is the highest version held, and Durable the highest logged by Flush or
	// Settle. FlagIntact means that nothing accepted since Durable was lost, and FlagTags that the
	// store keeps the tags of encrypted blocks. The reply also carries Incarnation and Reply.Runs.
	Seal Kind = 7
	// Newer lists the volume's entries with a version above Version, in (chunk, layer, block) order
	// starting at (Chunk, Layer, Block). It returns at most Count entries (0: as many as fit). If
	// the reply has FlagMore, continue after the last entry. Fenced.
	Newer Kind = 8
	// Digest returns one digest per DigestBlocks blocks of Chunk (Count = blocks
	// of the chunk) over the entries with version < Limit. Fenced.
	Digest Kind = 9
	// List returns the entries of Chunk in [Block, Block+Count), by layer and block, or TooBig if
	// they exceed MaxEntries. It may omit the layers below Layer. Fenced, unless FlagFrozen. With
	// FlagFrozen and Chunk = 0, it returns in Digests the volume's chunks, each followed by the
	// generation of this store's replica.
	List Kind = 10
	// Install gives blocks of Chunk exactly the state of Entries (data, zero or
	// hole; Data holds the blocks of EntryData in order) wherever the stored
	// version is below Limit, even if that means an older version or a hole.
	// Fenced.
	Install Kind = 11
	// Drop permanently removes Chunk, or the whole volume if Chunk is 0. A chunk may return with
	// different content when a replica of it moves to this store again. Epoch must be at or above
	// the sealed epoch.
	Drop Kind = 12
	// Stat returns the epoch the volume is sealed at in Reply.Epoch, and its live blocks in Reply.Count64
	// (all volumes and the store's totals have their own calls in chunk/store). With FlagEntries,
	// Reply.Digests holds the numbers of data blocks in Layer and in layer Block, and about how many of the
	// first the second hides. Otherwise, with a Chunk, it holds that chunk's data blocks in all layers. Fenced.
	Stat Kind = 13
	// Settle notifies a store that the volume's in-sync members were made identical and durable up
	// to Durable, under Epoch. From then on the store is intact again. It is durable when answered.
	// Fenced.
	Settle Kind = 14
	// Layers announces which layers of the volume exist. Layer is the highest id ever assigned, and
	// Entries list the live layers: Entry.Layer is the id, Kind EntryZero means that it is being
	// merged into layer Block, and Sum is its id minus its parent's, or 0. Every other layer up to
	// Layer is dropped permanently. Layers only ever disappear, so the request is safe from any
	// sender, late or repeated. Not fenced.
	Layers Kind = 15
	// Merge moves Chunk's entries in Layer, with their versions, to the layer that it is being
	// merged into, wherever that layer has none. It becomes durable in log order. The reply comes
	// when Layer holds nothing of Chunk any more. Fenced.
	Merge Kind = 16
	// Damaged lists up to Count (0: all) blocks of the volume that the store has found unreadable.
	// Install with FlagRepair replaces them from a good replica. Fenced.
	Damaged Kind = 17
	// MergeDown is Merge in the other direction. Layer is being merged into the frozen layer Block,
	// and Chunk's entries in that layer replace those in Layer. The reply comes when layer Block
	// holds nothing of Chunk any more. Fenced.
	MergeDown Kind = 18
	// Chunks returns in Reply.Digests the ids of the volume's chunks, from id Limit on, that may have an
	// entry above Version, or, if that is 0, that have an entry in Layer. If the reply has FlagMore,
	// continue at Reply.Count64. Fenced.
	Chunks    Kind = 19
	kindCount Kind = 20
)

// Frame flags.
const (
	FlagReply   uint16 = 1 << 0 // this frame is a reply
	FlagEntries uint16 = 1 << 1 // Read: return entries too; Stat: return the sizes of two layers
	FlagMore    uint16 = 1 << 2 // Newer, List or Chunks reply: the list was truncated
	FlagIntact  uint16 = 1 << 3 // Seal reply: nothing accepted was lost
	FlagRepair  uint16 = 1 << 4 // Install: rewrite a bad block at its own version
	// FlagYielding marks the reply to a Write or Install that may have been delayed in favour of another
	// volume. Its latency says nothing about the store's health.
	FlagYielding = FlagMore
	// FlagUnreadable marks a Corrupt reply to a Read that the disk has failed. The data may be intact.
	FlagUnreadable = FlagRepair
	// FlagCompressed makes a Read with FlagEntries return compressed blocks as they are stored. With FlagNoData,
	// the entries have sizes only if the store has no room for those blocks to grow.
	FlagCompressed = FlagRepair
	// FlagDirect makes a Read bypass all caches, to show that the disk has the data.
	FlagDirect = FlagIntact
	// FlagDurable makes a Write or Zero also a Flush, with the durable version in Limit. The reply has the flag
	// and the log position. Release 1.2.0 ignores it in a Zero.
	FlagDurable = FlagRaw
	// FlagNoSync makes a Flush only deliver the durable version.
	FlagNoSync = FlagNoData
	// FlagFrozen marks a Read or List of immutable layers, which needs no seal and is not fenced.
	// Reply.Incarnation identifies the store's contents. For a Read, Reply.Count64 is the replica's
	// generation: a number that no later replica of the chunk on this store has while the
	// connection lasts. If the store has nothing of the chunk, the reply is
	// NotFound with Count64 = 1.
	FlagFrozen uint16 = 1 << 5
	// FlagRaw makes a Read without a chain return the layer's own entries, even while the layer is
	// being merged. It is used for copying between replicas.
	FlagRaw uint16 = 1 << 6
	// FlagNoData makes a Read with FlagEntries return only the entries. No data is read or sent,
	// and an unreadable block is not an error.
	FlagNoData uint16 = 1 << 7
	// FlagBackfill marks a Digest or List of a replica that is being built, so that a chunk that
	// was dropped on this store counts as empty. Without the flag the reply is NotFound: the
	// replica has moved away and reveals nothing about the chunk's contents. If Version is not 0,
	// the flag applies only to a drop at a lower position in the store's log, so that a delayed
	// request cannot undo a drop that its sender did not know. The NotFound has that position in Version.
	FlagBackfill uint16 = 1 << 8
	// FlagTags means that each sum of a Write, and each entry in the frame, has a tag. The encoder
	// sets it for any frame that contains a tag. For its meaning in a Seal reply, see Seal.
	FlagTags uint16 = 1 << 9
	// FlagChainSlot means that the chain of a Read is kept in a slot of the connection (see Chains).
	// It exists only in frames.
	FlagChainSlot uint16 = 1 << 10
	// FlagPlaced marks a Write whose writer checked for space before assigning the version. A full
	// store accepts it beyond its capacity, because a write that was sent cannot be withdrawn.
	FlagPlaced uint16 = 1 << 11
	// FlagRoom is the mask of the Room value that a store reports in every reply.
	FlagRoom uint16 = 7 << 12
	// FlagSparse makes a Read with FlagEntries return no data if all its blocks are holes.
	FlagSparse uint16 = 1 << 15
	// FlagRanges lets the reply to a Newer or List contain ranges (Entry.More). If such a List has a
	// Limit, and more entries than that, the reply has FlagMore and no entries.
	FlagRanges = FlagSparse
	// FlagChannels, in a Hello and its reply, divides the connection into channels. The upper 32 bits of
	// a request's ID name its channel, which leads to one store and has its own window. To that store,
	// each channel is a separate connection. The server ends a channel by answering a request with a
	// Hello reply, and ignores the channel's later requests. Servers that predate the flag ignore it.
	FlagChannels = FlagMore
)

// Room is the kind of data for which a store has free space. Writers check it before they assign a
// write its version. Zero, Drop and merges always have space.
type Room uint16

// The levels of free space, each lower than the one before.
const (
	RoomUnknown  Room = 0       // the reply does not come from a store
	RoomNew      Room = 1 << 12 // space for everything
	RoomShadow   Room = 2 << 12 // space for blocks that have data in some layer of the volume
	RoomInPlace  Room = 3 << 12 // space for blocks that have data in the layer being written
	RoomNoWrites Room = 4 << 12 // no space, not even for overwrites

	// RoomThick is RoomShadow for a thick volume, and RoomInPlace for others.
	RoomThick Room = 5 << 12
)

// For returns the level that applies to a volume.
func (r Room) For(thick bool) Room {
	switch {
	case r != RoomThick:
		return r
	case thick:
		return RoomShadow
	}
	return RoomInPlace
}

// Room returns the free space level of the store that sent the reply.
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
	EntryPoison EntryKind = 3 // no intact replica is left; reads fail until the block is overwritten
)

// Tag is the AES-GCM authentication tag of an encrypted block. It is zero for an unencrypted block.
type Tag [tagBytes]byte

// Entry is the state of one block of one chunk, or of a range of its blocks.
type Entry struct {
	Chunk   ids.ChunkID
	Version ids.Version
	Layer   ids.LayerID
	Block   ids.Block
	Sum     uint32 // SealedSum of an EntryData
	Kind    EntryKind
	Tag     Tag    // of an EntryData that is encrypted; zero: none
	Size    uint8  // of an EntryData that is compressed, in CompressedUnit; zero: it is not
	More    uint16 // following blocks with the same state; only for EntryZero and EntryHole (see FlagRanges)
}

// Request is one request. Kind determines which fields are used.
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
	// Chain lists the layers that a Read consults for blocks that Layer lacks, newest first
	// (descending ids). Connections and stores recognize a chain by its address, so its elements must
	// never change.
	Chain []ids.LayerID
	Data  []byte // Write, Install: whole blocks; owned by the receiver until it replies

	// Into, if long enough, receives a Read's data, and Reply.Data is then a slice of it. It is not
	// sent over the network.
	Into []byte
	// Loan guards Into, or the Data of a Write. For a Write, the sender promises that it has computed Sums
	// from this very memory, and that nothing can change it before Recall. A store then need not verify them.
	// It is not sent over the network.
	Loan *Loan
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
	Took        uint64 // µs from the request's arrival at the chunk server to this reply; 0: not reported
	Digests     []uint64
	Entries     []Entry
	Detail      string // one sentence when Status is not OK
	Data        []byte // Read: Count blocks
	// Pooled means that the receiver may recycle Data when it is done with it. It is not sent over the network.
	Pooled bool
}

// Err returns the reply's status as an error; nil when OK.
func (r *Reply) Err() error { return status.New(r.Status, r.Detail) }

// Runs describes, in a Seal reply, the store's runs: the named stretches of its log (see
// chunk/store).
type Runs struct {
	Current     uint64
	Previous    uint64
	PreviousEnd uint64 // position at which the store found the previous run to end
}

// SetRuns stores x in the digests of a Seal reply.
func (r *Reply) SetRuns(x Runs) { r.Digests = []uint64{x.Current, x.Previous, x.PreviousEnd} }

// Runs returns the runs in a Seal reply.
func (r *Reply) Runs() Runs {
	if len(r.Digests) < 3 {
		return Runs{}
	}
	return Runs{r.Digests[0], r.Digests[1], r.Digests[2]}
}

// Sink receives replies in batches, in any order, on any goroutine, and possibly before the Submit
// that caused them has returned. It must not block. It owns the replies, but not the slice.
type Sink interface {
	Replies(rs []*Reply)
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
		"list", "install", "drop", "stat", "settle", "layers", "merge", "damaged", "merge-down", "chunks"}
	if int(k) < len(names) {
		return names[k]
	}
	return "?"
}
