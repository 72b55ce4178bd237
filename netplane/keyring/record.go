package keyring

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/binary"
	"io"
	"slices"

	"github.com/cairnstore/cairn/proto/status"
)

// A record is length (4 bytes, little endian, authenticated), ciphertext, tag. TLS has
// records of 16 KiB at most, and no way to write without waiting: the data path seals
// what it writes at once as one record instead, with keys of the TLS handshake.
//
//	nonce: the record's number, which is not sent; a record that is missing, repeated or
//	from the other direction does not open
const (
	RecordHead  = 4
	RecordTail  = 16
	maxRecord   = 4 << 20
	perKey      = 1 << 20 // records; then both sides derive the next key (RFC 8446, 5.5)
	firstBuffer = 64 << 10
)

// half is one direction of a connection.
type half struct {
	secret []byte
	aead   cipher.AEAD
	count  uint64
	nonce  [12]byte
}

func newHalf(secret []byte) *half {
	h := &half{secret: secret}
	h.rekey("first")
	return h
}

func (h *half) rekey(label string) {
	next, err := hkdf.Expand(sha256.New, h.secret, label, 32)
	if err != nil {
		panic("hkdf: " + err.Error()) // the length is fine
	}
	b, err := aes.NewCipher(next)
	if err == nil {
		h.aead, err = cipher.NewGCM(b)
	}
	if err != nil {
		panic("aes: " + err.Error()) // so is the key's
	}
	h.secret = next
}

// number returns the next record's nonce.
func (h *half) number() []byte {
	if h.count > 0 && h.count%perKey == 0 {
		h.rekey("next")
	}
	binary.LittleEndian.PutUint64(h.nonce[:], h.count)
	h.count++
	return h.nonce[:]
}

// Sealer makes records of what one side sends.
type Sealer struct{ half }

// Seal makes a record in place: b begins with RecordHead bytes of room, and has
// RecordTail bytes of capacity behind its end. It is called once for each record, in the
// order in which they are sent.
func (s *Sealer) Seal(b []byte) []byte {
	b = slices.Grow(b, RecordTail)
	return s.SealInto(b, b[RecordHead:])
}

// SealInto is Seal for a text that stays as it is: the record is made in b, which has the
// capacity for it.
func (s *Sealer) SealInto(b, text []byte) []byte {
	binary.LittleEndian.PutUint32(b, uint32(len(text)+RecordTail))
	return b[:RecordHead+len(s.aead.Seal(b[RecordHead:RecordHead], s.number(), text, b[:RecordHead]))]
}

// Opener reads what the other side has sealed.
type Opener struct {
	half
	src        io.Reader
	buf        []byte
	begin, end int    // of buf: read and not opened
	rest       []byte // of buf: opened and not given out
}

// Read implements io.Reader. It waits for one record at most.
func (o *Opener) Read(p []byte) (int, error) {
	if len(o.rest) > 0 {
		n := copy(p, o.rest)
		o.rest = o.rest[n:]
		return n, nil
	}
	n := 0
	for {
		size, err := o.whole()
		if err != nil {
			return n, err
		}
		if size == 0 {
			if n > 0 {
				return n, nil
			}
			if err := o.fill(); err != nil {
				return 0, err
			}
			continue
		}
		text := size - RecordHead - RecordTail
		if n > 0 && text > len(p)-n {
			return n, nil
		}
		head, sealed := o.buf[o.begin:o.begin+RecordHead], o.buf[o.begin+RecordHead:o.begin+size]
		into := sealed
		if text <= len(p)-n {
			into = p[n:]
		}
		open, err := o.aead.Open(into[:0], o.number(), sealed, head)
		if err != nil {
			return n, status.Errorf(status.Corrupt, "what came over the connection is not what its other end has sent")
		}
		o.begin += size
		if text > len(p)-n {
			n = copy(p, open)
			o.rest = open[n:]
			return n, nil
		}
		n += text
	}
}

// whole returns the size of the first record if all of it is here, or 0.
func (o *Opener) whole() (int, error) {
	b := o.buf[o.begin:o.end]
	if len(b) < RecordHead {
		return 0, nil
	}
	n := int(binary.LittleEndian.Uint32(b))
	if n <= RecordTail || n > maxRecord {
		return 0, status.Errorf(status.Corrupt, "a record of %d bytes", n)
	}
	if len(b) < RecordHead+n {
		return 0, nil
	}
	return RecordHead + n, nil
}

// fill waits for more bytes, with room for the record that has begun.
func (o *Opener) fill() error {
	need := firstBuffer
	if b := o.buf[o.begin:o.end]; len(b) >= RecordHead {
		need = max(need, RecordHead+int(binary.LittleEndian.Uint32(b)))
	}
	if len(o.buf) < need {
		grown := make([]byte, need)
		o.end = copy(grown, o.buf[o.begin:o.end])
		o.buf, o.begin = grown, 0
	} else if o.begin > 0 {
		o.end = copy(o.buf, o.buf[o.begin:o.end])
		o.begin = 0
	}
	n, err := o.src.Read(o.buf[o.end:])
	o.end += n
	switch {
	case n > 0:
		return nil // an error comes again
	case err == io.EOF && o.end > 0:
		return io.ErrUnexpectedEOF
	case err == nil:
		return io.ErrNoProgress
	}
	return err
}
