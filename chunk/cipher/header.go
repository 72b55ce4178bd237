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

// The header of an encrypted volume is stored unencrypted in a chunk of its own (ids.HeaderChunk).
// In a chunk of 2n blocks:
//
//	block 0      {"version":1,"keys":[{"number":1,"by":"default","wrapped":"…"}],"mac":"…"}, then zeros
//	block 1      a copy of block 0
//	block 2…     rows of 48 bytes, 85 per block, terminated by a row with version 0
//	block n+2…   a copy of the rows, as long as they end before block n
// >
//	row:   from (8) | key (4) | CRC-32C of the rest of the row (4) | random (32)
//	link:  a row of epoch 0, which no writer uses; see key_chain.go
//
// All integers are little endian.
//
//	version 1  block 0 has every key of the volume
//	version 2  block 0 has only the newest key, and links lead to the others
//
// Both are current: a header has version 1 while its keys fit. Headers of the second release lack a
// current copy of the rows. The original is therefore authoritative, and every writer updates the copy.
//
// Crash consistency: blocks are written durably, one at a time, the original before its copy. Links
// precede the key that needs them, a key precedes the row that names it, and a row precedes the
// blocks encrypted under it. All data on disk can therefore be read with either copy of the header.
// A volume without keys has no encrypted data.

// HeaderVersion is the newest version of the header that this program reads.
const HeaderVersion = 2

const (
	rowBytes     = 48
	rowsPerBlock = ids.BlockSize / rowBytes
	// KeyBlocks is the number of header blocks that hold the keys. The rows follow them.
	KeyBlocks = 2
)

// Header is the decoded encryption header of a volume.
type Header struct {
	Version    int         `json:"version"`
	Keys       []Wrapped   `json:"keys"`
	PlainBelow ids.Version `json:"plainBelow,omitempty"` // blocks of older versions may be unencrypted
	WasPlain   bool        `json:"wasPlain,omitempty"`   // the writer of the MAC knew that PlainBelow is right
	MAC        []byte      `json:"mac,omitempty"`        // see authentication.go

	Rows []Row `json:"-"` // one per writer, oldest first

	table []Row    // Rows and links, in the order of the header
	spare []string // names of the wrapping keys in the other key block
}

// WrappedBy returns the names of the wrapping keys that a reader may need: first those in the
// current key block, then those that appear only in an outdated copy. A nil header needs none.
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

// Wrapped is a wrapped volume key as stored in the header. The same key may appear several times,
// wrapped by different keys.
type Wrapped struct {
	Number uint32 `json:"number"`
	By     string `json:"by"` // name of the wrapping key
	Data   []byte `json:"wrapped"`
}

// Row holds the inputs from which one writer's key is derived.
type Row struct {
	From ids.Version // valid from here to the next row or the end of the epoch
	Key  uint32      // number of the volume's key
	Salt [32]byte
}

// Last returns the number of the newest key.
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
		return nil, status.Errorf(status.TooBig, "the volume's wrapped keys take %d bytes, but only %d are available: use a key service that produces shorter wrapped keys", len(b), ids.BlockSize)
	}
	return append(b, make([]byte, ids.BlockSize-len(b))...), nil
}

// DecodeKeys parses a key block. It returns nil if the block is empty.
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
		return nil, status.Errorf(status.Unsupported, "the volume's encryption header has version %d, but this cairn supports up to version %d: upgrade this host", h.Version, HeaderVersion)
	}
	return h, nil
}

// rowAt returns the byte offset of row i in the header.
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

// decodeRows parses the rows of a block. Fewer than rowsPerBlock rows mean that this is the last
// block.
func decodeRows(block []byte) (rows []Row, err error) {
	for i := range rowsPerBlock {
		b := block[i*rowBytes : (i+1)*rowBytes]
		r := Row{From: ids.Version(binary.LittleEndian.Uint64(b)), Key: binary.LittleEndian.Uint32(b[8:])}
		if r.From == 0 {
			break
		}
		if rowSum(b) != binary.LittleEndian.Uint32(b[12:]) {
			return nil, status.Errorf(status.Corrupt, "a row of the volume's encryption header is damaged: the data encrypted under it cannot be read")
		}
		copy(r.Salt[:], b[16:])
		rows = append(rows, r)
	}
	return rows, nil
}
