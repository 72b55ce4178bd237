// Package cipher encrypts the blocks of a volume, and reads and writes the header that holds the
// volume's keys.
//
// A [Ring] derives each writer's key from the volume's keys and uses it to encrypt and decrypt
// blocks. An [Opener] builds the Ring from the [Header]. The package does no I/O itself:
// chunk/volume stores the header like any other data, and chunk/vault unwraps the keys in it.
//
// # Keys
//
//	wrapping key (a file, a key service)      chunk/vault
//	   └ unwraps the volume's keys            header, blocks 0 and 1
//	        └ HKDF-SHA-256 with a random      header, one row per writer
//	          32-byte salt per writer
//	             └ AES-256-GCM of its blocks
//
// The nonce is the block's version and its position in the chunk, so it needs no storage: a writer
// uses each version once. One key for all writers of a volume would be unsafe. A copy of a cluster
// running next to its original, or metadata restored from a backup, reissues versions, and reusing
// a nonce under one key reveals both plaintexts and allows forging tags. The volume and chunk IDs
// are authenticated too. The layer is not, because merging changes it without access to the key.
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

// KeyBytes is the size of every key in this package.
const KeyBytes = 32

const tagBytes = len(wire.Tag{})

// Ring holds the keys that encrypt and decrypt the blocks of one volume. It is not safe for
// concurrent use, because it reuses buffers to avoid allocating for each block.
type Ring struct {
	volume ids.VolumeID
	keys   map[uint32][]byte // by number
	plain  ids.Version       // blocks below this version may be unencrypted
	rows   []Row             // sorted by From
	aeads  []cipher.AEAD     // one per row, created on first use
	by     []string          // see WrappedBy
	check  []byte            // see KeyCheck
	at     int               // most recently used row

	blockName
	buf [ids.BlockSize + tagBytes]byte
}

// NewRing returns the ring of a volume, given its unwrapped keys. The rows may be in any order.
func NewRing(volume ids.VolumeID, h *Header, keys map[uint32][]byte) (*Ring, error) {
	r := &Ring{volume: volume, keys: keys, plain: h.PlainBelow, by: h.WrappedBy()}
	for _, row := range h.Rows {
		if err := r.Add(row); err != nil {
			return nil, err
		}
	}
	return r, nil
}

// Add adds a writer's row. A second row with the same starting version means a second writer, and
// is rejected.
func (r *Ring) Add(row Row) error {
	if len(r.keys[row.Key]) != KeyBytes {
		return status.Errorf(status.Corrupt, "the header of volume %d refers to encryption key %d, which does not exist", r.volume, row.Key)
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

// Clone returns a ring with the same keys, for use by another goroutine.
func (r *Ring) Clone() *Ring {
	return &Ring{volume: r.volume, keys: r.keys, plain: r.plain, by: r.by, check: r.check, rows: slices.Clone(r.rows), aeads: make([]cipher.AEAD, len(r.rows))}
}

// WrappedBy returns Header.WrappedBy of the header that the ring was built from.
func (r *Ring) WrappedBy() []string { return r.by }

// KeyCheck returns the value for Opener.KeyCheck that the header passes from now on. It is nil
// unless the ring's writer has made an authenticated header durable.
func (r *Ring) KeyCheck() []byte { return r.check }

// TakesPlain reports whether Open accepts any block without a tag.
func (r *Ring) TakesPlain() bool { return r.plain > 0 }

// KeyFrom returns the first version that uses the newest key. Older blocks use an older key or are
// unencrypted.
func (r *Ring) KeyFrom() (from ids.Version) {
	for i := len(r.rows) - 1; i >= 0 && r.rows[i].Key == r.rows[len(r.rows)-1].Key; i-- {
		from = r.rows[i].From
	}
	return from
}

// aead returns the cipher for a version, or nil if its writer is unknown.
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

// aeadOf returns the cipher of row i, or nil if that row is not from the version's epoch.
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
		panic(err) // only for a length that SHA-256 cannot produce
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
	panic(err) // only for a wrong key length
}

// blockName is the nonce and the additional authenticated data of a block.
type blockName struct {
	nonce [12]byte
	about [16]byte
}

func (n *blockName) set(volume ids.VolumeID, c ids.ChunkID, b ids.Block, v ids.Version) {
	binary.BigEndian.PutUint64(n.nonce[0:], uint64(v))
	binary.BigEndian.PutUint32(n.nonce[8:], uint32(b))
	binary.BigEndian.PutUint64(n.about[0:], uint64(volume))
	binary.BigEndian.PutUint64(n.about[8:], uint64(c))
}

// SealedBytes returns the buffer size that Seal needs: the blocks plus one tag.
func SealedBytes(blocks int) int { return blocks*ids.BlockSize + tagBytes }

// Sealer encrypts the blocks of one version. It does not use its Ring, so it may run on another goroutine.
type Sealer struct {
	aead    cipher.AEAD
	volume  ids.VolumeID
	version ids.Version
	blockName
}

// Sealer sets up s for a version. It returns false if the version's writer has no row.
func (r *Ring) Sealer(s *Sealer, v ids.Version) bool {
	s.aead, s.volume, s.version = r.aead(v), r.volume, v
	return s.aead != nil
}

// Seal encrypts consecutive whole blocks of a chunk, starting at first, into dst, which must be
// SealedBytes long. It fills in one tag per block. No other data may ever be sealed with this version.
func (s *Sealer) Seal(dst []byte, tags []wire.Tag, c ids.ChunkID, first ids.Block, data []byte) {
	for i := range tags {
		at := i * ids.BlockSize
		s.set(s.volume, c, first+ids.Block(i), s.version)
		s.aead.Seal(dst[at:at], s.nonce[:], data[at:at+ids.BlockSize], s.about[:])
		copy(tags[i][:], dst[at+ids.BlockSize:]) // the next block overwrites the tag in dst
	}
}

// Open decrypts one block in place. It returns false if authentication fails, and b is then
// undefined.
func (r *Ring) Open(c ids.ChunkID, at ids.Block, v ids.Version, tag *wire.Tag, b []byte) bool {
	if *tag == (wire.Tag{}) {
		return v < r.plain
	}
	a := r.aead(v)
	if a == nil {
		return false
	}
	copy(r.buf[copy(r.buf[:], b[:ids.BlockSize]):], tag[:])
	r.set(r.volume, c, at, v)
	// After an interrupted rekey, older releases kept writing with an earlier row of the same
	// epoch.
	for i := r.at; a != nil; a = r.aeadOf(i, v) {
		if _, err := a.Open(b[:0], r.nonce[:], r.buf[:], r.about[:]); err == nil {
			return true
		}
		i--
	}
	return false
}

// Sound reports whether the block that Open has just rejected has a valid checksum, which means
// that the store returned exactly what it was given.
func (r *Ring) Sound(volume ids.VolumeID, e *wire.Entry) bool {
	return e.Tag != wire.Tag{} && wire.SealedSum(volume, e.Chunk, e.Layer, e.Block, e.Version, r.buf[:ids.BlockSize], e.Tag) == e.Sum
}
