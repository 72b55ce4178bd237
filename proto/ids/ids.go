// Package ids defines typed identifiers for the objects of a cairn cluster, so that, for example, a
// chunk's id cannot be passed where its index is expected.
//
// It also has their text forms and the arithmetic of write versions. It neither allocates
// identifiers (meta/state does) nor encodes them for the network (proto/wire does).
package ids

import (
	"crypto/rand"
	"encoding/hex"
	"fmt"
)

// BlockSize is the unit of checksums and versions, in bytes. Each block is an atomic register.
const BlockSize = 4096

// DefaultChunkBytes is the default size of a volume's chunks.
const DefaultChunkBytes = 64 << 20

// VolumeID identifies a volume permanently; ids are never reused. 0 means no volume.
type VolumeID uint64

// ChunkID identifies a chunk permanently. It is not the chunk's index in its volume: a volume that
// shrinks and grows again gets new ids for the same indices. 0 means no chunk.
type ChunkID uint64

// ChunkIndex is a chunk's position in its volume: byte offset / chunk size.
type ChunkIndex uint32

// HeaderChunk is the index of an encrypted volume's header (chunk/cipher). The header is an
// ordinary chunk far beyond the end of the largest volume, so that it is never read as data and no
// shrink reaches it.
const HeaderChunk ChunkIndex = 1 << 31

// LayerID identifies a layer of a chunk: the writable top or an immutable snapshot. Every volume
// starts with layer 0.
type LayerID uint32

// Block is a block's position in its chunk: byte offset in the chunk / BlockSize.
type Block uint32

// Epoch is a volume's writer epoch. Only a Raft commit changes it. It is 0 for a volume that was
// never attached.
type Epoch uint32

// Incarnation distinguishes successive contents of a store with the same identity. It changes when
// the store is reformatted or restored from an image.
type Incarnation uint64

// StoreID is a store's random identity, written into its superblock.
type StoreID [16]byte

// NewStoreID returns a random identity.
func NewStoreID() StoreID {
	var id StoreID
	_, _ = rand.Read(id[:]) // crypto/rand.Read never fails
	return id
}

// String returns the 32 hexadecimal digits of the id.
func (id StoreID) String() string { return hex.EncodeToString(id[:]) }

// Short returns the first 8 hexadecimal digits, for tables.
func (id StoreID) Short() string { return hex.EncodeToString(id[:4]) }

// IsZero reports whether the id is unset.
func (id StoreID) IsZero() bool { return id == StoreID{} }

// StoreIDFromBytes reads the 16 raw bytes of an id.
func StoreIDFromBytes(b []byte) (StoreID, error) {
	var id StoreID
	if len(b) != len(id) {
		return id, fmt.Errorf("store id of %d bytes: want %d", len(b), len(id))
	}
	copy(id[:], b)
	return id, nil
}

// Version orders the writes of a volume: (writer epoch, counter), the epoch in
// the upper 24 bits, so that a newer writer's writes always win. 0 is the
// version of a block that was never written.
//
// The counter has 40 bits: 127 days at 100,000 writes a second, after which
// the gateway takes a new epoch.
type Version uint64

const counterBits = 40

// MaxCounter is the last counter of an epoch.
const MaxCounter = 1<<counterBits - 1

// MaxEpoch is the last epoch a volume can have.
const MaxEpoch = 1<<(64-counterBits) - 1

// MaxVersion is above every version that a writer can assign.
const MaxVersion = Version(1<<64 - 1)

// MakeVersion combines an epoch and a counter (≤ MaxCounter).
func MakeVersion(e Epoch, counter uint64) Version {
	return Version(uint64(e)<<counterBits | counter&MaxCounter)
}

// Epoch returns the writer epoch of v.
func (v Version) Epoch() Epoch { return Epoch(v >> counterBits) }

// Counter returns the position of v within its epoch.
func (v Version) Counter() uint64 { return uint64(v) & MaxCounter }

// String returns "epoch.counter".
func (v Version) String() string { return fmt.Sprintf("%d.%d", v.Epoch(), v.Counter()) }
