package cipher

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// The header of an encrypted volume is blocks of a chunk of its own (ids.HeaderChunk),
// which are not encrypted. In a chunk of 2n blocks:
//
//	block 0      {"version":1,"keys":[{"number":1,"by":"default","wrapped":"…"}]}, then zeros
//	block 1      a copy of block 0
//	block 2…     rows of 48 bytes, 85 in a block; the first without a version ends them
//	block n+2…   a copy of the rows, as long as those end before block n
//
//	row:   from (8) | key (4) | CRC-32C of the row's rest (4) | random (32)
//	link:  a row of epoch 0, which no writer has; see chain.go
//
// All integers are little endian.
//
//	version 1  block 0 has every key of the volume
//	version 2  block 0 has only the newest key, and links lead to the others
//
// A header stays at version 1 as long as its keys fit, so that older programs can open it.
// Those do not update the copy of the rows. The original is therefore authoritative, and every
// writer brings the copy up to date.
//
// Crash points: blocks are written one at a time, durably, the original before its copy. Links
// precede the key that needs them, a key precedes the row that names it, and a row precedes
// the blocks encrypted under it. So whatever is on a disk can be read with either copy of the
// header. A volume without keys has no encrypted data.

// HeaderVersion is the newest version of the header that this program reads.
const HeaderVersion = 2

const (
	rowBytes     = 48
	rowsPerBlock = ids.BlockSize / rowBytes
	// KeyBlocks is how many blocks of the header have the keys; the rows follow.
	KeyBlocks = 2
)

// Header is what an encrypted volume says of its keys.
type Header struct {
	Version    int         `json:"version"`
	Keys       []Wrapped   `json:"keys"`
	PlainBelow ids.Version `json:"plainBelow,omitempty"` // blocks of older versions may be plain

	Rows []Row `json:"-"` // of writers, oldest first

	table []Row    // Rows and links, in the order of the header
	spare []string // names of the wrapping keys in the other block of keys
}

// WrappedBy names the keys that a reader may need: first those of the block of keys in use,
// then those that only its outdated copy has. A nil header needs none.
func (h *Header) WrappedBy() (names []string) {
	if h == nil {
		return nil
	}
	for _, name := range append(h.names(), h.spare...) {
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

func (h *Header) names() (names []string) {
	for _, k := range h.Keys {
		names = append(names, k.By)
	}
	return names
}

// Wrapped is one key of a volume as its header has it. A key may be there more than once,
// wrapped in several ways.
type Wrapped struct {
	Number uint32 `json:"number"`
	By     string `json:"by"` // name of the key that wraps it
	Data   []byte `json:"wrapped"`
}

// Row is what a writer's key comes from.
type Row struct {
	From ids.Version // it counts from here to the next row, or the end of the epoch
	Key  uint32      // number of the volume's key
	Salt [32]byte
}

// Last is the number of the newest key.
func (h *Header) Last() (n uint32) {
	for _, k := range h.Keys {
		n = max(n, k.Number)
	}
	return n
}

// EncodeKeys returns the block that holds the keys.
func (h *Header) EncodeKeys() ([]byte, error) {
	b, err := json.Marshal(h)
	if err != nil {
		return nil, err
	}
	if len(b) > ids.BlockSize {
		return nil, status.Errorf(status.TooBig, "the wrapped keys of a volume take %d bytes and there is room for %d: use a key service whose wrapped keys are shorter", len(b), ids.BlockSize)
	}
	return append(b, make([]byte, ids.BlockSize-len(b))...), nil
}

// DecodeKeys reads a block of keys; nil: there is none.
func DecodeKeys(block []byte) (*Header, error) {
	b := bytes.TrimRight(block, "\x00")
	if len(b) == 0 {
		return nil, nil
	}
	h := &Header{}
	if err := json.Unmarshal(b, h); err != nil {
		return nil, status.Errorf(status.Corrupt, "the volume's keys cannot be read (%w)", err)
	}
	if h.Version < 1 || h.Version > HeaderVersion {
		return nil, status.Errorf(status.Unsupported, "the volume's keys are of version %d and this program reads version %d: upgrade this host", h.Version, HeaderVersion)
	}
	return h, nil
}

// rowAt says at which byte of the header row i stands.
func rowAt(i int) uint64 {
	return uint64((KeyBlocks+i/rowsPerBlock)*ids.BlockSize + i%rowsPerBlock*rowBytes)
}

// encodeRow returns the bytes of a row.
func encodeRow(r *Row) []byte {
	b := make([]byte, rowBytes)
	binary.LittleEndian.PutUint64(b, uint64(r.From))
	binary.LittleEndian.PutUint32(b[8:], r.Key)
	copy(b[16:], r.Salt[:])
	binary.LittleEndian.PutUint32(b[12:], rowSum(b))
	return b
}

// encodeRows returns the block of at most rowsPerBlock rows.
func encodeRows(rows []Row) []byte {
	b := make([]byte, ids.BlockSize)
	for i := range rows {
		copy(b[i*rowBytes:], encodeRow(&rows[i]))
	}
	return b
}

func rowSum(b []byte) uint32 {
	return wire.Checksum(append(append(make([]byte, 0, rowBytes), b[:12]...), b[16:rowBytes]...))
}

// decodeRows reads the rows of a block. Fewer than rowsPerBlock: they end there.
func decodeRows(block []byte) (rows []Row, err error) {
	for i := range rowsPerBlock {
		b := block[i*rowBytes : (i+1)*rowBytes]
		r := Row{From: ids.Version(binary.LittleEndian.Uint64(b)), Key: binary.LittleEndian.Uint32(b[8:])}
		if r.From == 0 {
			break
		}
		if rowSum(b) != binary.LittleEndian.Uint32(b[12:]) {
			return nil, status.Errorf(status.Corrupt, "a row of the volume's header is damaged: what its writer wrote cannot be read")
		}
		copy(r.Salt[:], b[16:])
		rows = append(rows, r)
	}
	return rows, nil
}
