// Package cipher encrypts the blocks of a volume, and reads and writes the header that
// holds the volume's keys.
//
// Duty: from a volume's keys to the key of each of its writers, and from there to
// ciphertext and tag of a block; the bytes of the header. Layer: F1. It does no I/O:
// chunk/volume moves the header like any data, and chunk/vault opens the keys in it.
//
// # Keys
//
//	wrapping key (a file, a key service)      chunk/vault
//	   └ opens the volume's keys              header, blocks 0 and 1
//	        └ HKDF-SHA-256 with 32 random     header, a row for each writer
//	          bytes that each writer draws
//	             └ AES-256-GCM of its blocks
//
// The nonce is the block's version and its place in the chunk, and takes no room: one
// writer gives a version once. A key of the volume's own for all writers would not do: a
// copied cluster beside its original, or metadata put back from a backup, gives versions
// again, and one nonce used twice under one key gives both plaintexts and the means to
// forge tags. The volume and the chunk are authenticated too. The layer is not: merging
// changes it, without a key.
package cipher

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// KeyBytes is the size of every key here.
const KeyBytes = 32

const tagBytes = len(wire.Tag{})

// Ring has what encrypts and decrypts the blocks of one volume. It is not safe for
// concurrent use: its buffers keep a block free of allocations.
type Ring struct {
	volume ids.VolumeID
	keys   map[uint32][]byte // by number
	plain  ids.Version       // blocks below it may be plain
	rows   []Row             // by rising From
	aeads  []cipher.AEAD     // of each row; nil: not made yet
	by     []string          // see WrappedBy
	at     int               // the row that was used last

	nonce [12]byte
	about [16]byte
	buf   [ids.BlockSize + tagBytes]byte
}

// NewRing returns the ring of a volume whose keys are open. The rows may be in any order.
func NewRing(volume ids.VolumeID, h *Header, keys map[uint32][]byte) (*Ring, error) {
	r := &Ring{volume: volume, keys: keys, plain: h.PlainBelow, by: h.WrappedBy()}
	for _, row := range h.Rows {
		if err := r.Add(row); err != nil {
			return nil, err
		}
	}
	return r, nil
}

// Add enters a writer's row. Two rows that begin at one version have two writers.
func (r *Ring) Add(row Row) error {
	if len(r.keys[row.Key]) != KeyBytes {
		return status.Errorf(status.Corrupt, "the header of volume %d has a writer with key %d, and no such key", r.volume, row.Key)
	}
	i, twice := slices.BinarySearchFunc(r.rows, row.From, func(o Row, v ids.Version) int {
		switch {
		case o.From < v:
			return -1
		case o.From > v:
			return 1
		}
		return 0
	})
	if twice {
		return status.Errorf(status.Fenced, "the header of volume %d has another writer from version %v on", r.volume, row.From)
	}
	r.rows, r.aeads = slices.Insert(r.rows, i, row), slices.Insert(r.aeads, i, nil)
	return nil
}

// Clone returns a ring with the same keys, for somebody else.
func (r *Ring) Clone() *Ring {
	return &Ring{volume: r.volume, keys: r.keys, plain: r.plain, by: r.by, rows: slices.Clone(r.rows), aeads: make([]cipher.AEAD, len(r.rows))}
}

// WrappedBy is Header.WrappedBy of the header that the ring was made of.
func (r *Ring) WrappedBy() []string { return r.by }

// KeyFrom is the version from which the newest key is in use. Older blocks have an older key,
// or none.
func (r *Ring) KeyFrom() (from ids.Version) {
	for i := len(r.rows) - 1; i >= 0 && r.rows[i].Key == r.rows[len(r.rows)-1].Key; i-- {
		from = r.rows[i].From
	}
	return from
}

// aead returns the cipher of a version; nil if no writer of it is known.
func (r *Ring) aead(v ids.Version) cipher.AEAD {
	if r.at >= len(r.rows) || v < r.rows[r.at].From || r.at+1 < len(r.rows) && v >= r.rows[r.at+1].From {
		i, _ := slices.BinarySearchFunc(r.rows, v, func(o Row, v ids.Version) int {
			if o.From <= v {
				return -1
			}
			return 1
		})
		if i == 0 {
			return nil
		}
		r.at = i - 1
	}
	return r.aeadOf(r.at, v)
}

// aeadOf returns the cipher of row i; nil unless that is a row of the version's epoch.
func (r *Ring) aeadOf(i int, v ids.Version) cipher.AEAD {
	if i < 0 || r.rows[i].From.Epoch() != v.Epoch() {
		return nil
	}
	if r.aeads[i] == nil {
		r.aeads[i] = r.rows[i].aead(r.volume, r.keys[r.rows[i].Key])
	}
	return r.aeads[i]
}

// aead derives a writer's key.
func (w *Row) aead(volume ids.VolumeID, key []byte) cipher.AEAD {
	info := binary.BigEndian.AppendUint64([]byte("cairn blocks 1 "), uint64(volume))
	info = binary.BigEndian.AppendUint64(info, uint64(w.From))
	k, err := hkdf.Key(sha256.New, key, w.Salt[:], string(info), KeyBytes)
	if err != nil {
		panic(err) // of a length that SHA-256 cannot give
	}
	return newAEAD(k)
}

// newAEAD returns AES-256-GCM with a key of KeyBytes.
func newAEAD(key []byte) cipher.AEAD {
	b, err := aes.NewCipher(key)
	if err == nil {
		var a cipher.AEAD
		if a, err = cipher.NewGCM(b); err == nil {
			return a
		}
	}
	panic(err) // of a wrong length
}

// name sets nonce and additional data for a block.
func (r *Ring) name(c ids.ChunkID, b ids.Block, v ids.Version) {
	binary.BigEndian.PutUint64(r.nonce[0:], uint64(v))
	binary.BigEndian.PutUint32(r.nonce[8:], uint32(b))
	binary.BigEndian.PutUint64(r.about[0:], uint64(r.volume))
	binary.BigEndian.PutUint64(r.about[8:], uint64(c))
}

// SealedBytes is the room that Seal needs for so many blocks: a tag more than they have.
func SealedBytes(blocks int) int { return blocks*ids.BlockSize + tagBytes }

// Seal encrypts consecutive whole blocks of a chunk, from first on, into dst, which has
// SealedBytes, and fills a tag for each. Nothing else may ever be sealed at this version.
// false: the writer of the version has no row.
func (r *Ring) Seal(dst []byte, tags []wire.Tag, c ids.ChunkID, first ids.Block, v ids.Version, data []byte) bool {
	a := r.aead(v)
	if a == nil {
		return false
	}
	for i := range tags {
		at := i * ids.BlockSize
		r.name(c, first+ids.Block(i), v)
		a.Seal(dst[at:at], r.nonce[:], data[at:at+ids.BlockSize], r.about[:])
		copy(tags[i][:], dst[at+ids.BlockSize:]) // the next block takes its place
	}
	return true
}

// Open decrypts one block in place. false: it is not what the volume's writer wrote there,
// and b is spoilt.
func (r *Ring) Open(c ids.ChunkID, at ids.Block, v ids.Version, tag *wire.Tag, b []byte) bool {
	if *tag == (wire.Tag{}) {
		return v < r.plain
	}
	a := r.aead(v)
	if a == nil {
		return false
	}
	copy(r.buf[copy(r.buf[:], b[:ids.BlockSize]):], tag[:])
	r.name(c, at, v)
	// After an interrupted rekey, an older program went on with an earlier row of its epoch.
	for i := r.at; a != nil; a = r.aeadOf(i, v) {
		if _, err := a.Open(b[:0], r.nonce[:], r.buf[:], r.about[:]); err == nil {
			return true
		}
		i--
	}
	return false
}

// Knows reports whether the writer of a version has a row.
func (r *Ring) Knows(v ids.Version) bool { return r.aead(v) != nil }

// Sound reports whether the block that Open has just refused is what its store was given:
// its checksum is right.
func (r *Ring) Sound(volume ids.VolumeID, e *wire.Entry) bool {
	return e.Tag != wire.Tag{} && wire.SealedSum(volume, e.Chunk, e.Layer, e.Block, e.Version, r.buf[:ids.BlockSize], e.Tag) == e.Sum
}
