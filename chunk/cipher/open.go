package cipher

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// This file builds a volume's Ring when a gateway attaches the volume:
//
//  1. The header is read.
//  2. The vault unwraps its keys, which authenticate the header. A new volume has none, so its
//     first writer generates one. From here on the volume can be read.
//  3. Damaged or outdated header blocks are rewritten. This writer's row is added and made
//     durable. Only then may any data be encrypted.
//
// Each step blocks until it is done. After any error the sequence may be retried with the same row.

// Access reads and writes the header of the volume (origin 0), and reads those of its parents.
type Access interface {
	ReadHeader(origin int, off uint64, b []byte) error
	// WriteHeader returns when the bytes are durable.
	WriteHeader(off uint64, b []byte) error
}

// Vault wraps and unwraps volume keys with a named wrapping key.
type Vault interface {
	Wrap(name string, key []byte) ([]byte, error)
	Unwrap(name string, wrapped []byte) ([]byte, error)
}

// Opener opens the headers that an attached volume needs.
type Opener struct {
	Access Access
	Vault  Vault
	Random func([]byte)
	Bytes  uint64 // space for a header: the size of a chunk

	// What the metadata says about the volume or origin that is opened next.
	Plain    bool   // it may have blocks from before it was encrypted
	KeyCheck []byte // its header is authenticated; see Ring.KeyCheck

	// Readable, if not nil, is called by Own before it writes, with a ring that lacks the writer's
	// row.
	Readable func(*Ring)
}

// NewRow returns a row with a random salt for a writer that starts at version from.
func (o *Opener) NewRow(from ids.Version) *Row {
	r := &Row{From: from}
	o.Random(r.Salt[:])
	return r
}

// Own adds row to the volume's own header and returns the volume's ring. wrappedBy names the
// wrapping key to use if the volume has no keys yet.
func (o *Opener) Own(volume ids.VolumeID, wrappedBy string, row *Row) (*Ring, error) {
	s, err := o.open(volume, 0)
	if err != nil {
		return nil, err
	}
	if len(s.header.Keys) == 0 { // the volume is empty or entirely unencrypted
		if o.Plain {
			s.header.PlainBelow = row.From
		}
		if err := s.addKey(wrappedBy); err != nil {
			return nil, err
		}
	}
	if o.Readable != nil {
		ring, err := s.ring()
		if err != nil {
			return nil, err
		}
		o.Readable(ring)
	}
	return s.commit(row)
}

// Origin returns the ring of one of the volume's parents. A snapshot that was taken before
// encryption was enabled, or before the first attach, has no header.
func (o *Opener) Origin(volume ids.VolumeID, origin int) (*Ring, error) {
	s, err := o.open(volume, origin)
	if err != nil {
		return nil, err
	}
	if len(s.keys) == 0 {
		s.header.PlainBelow = ids.MaxVersion
	}
	return s.ring()
}

// unwrap unwraps the keys of a header. For a key that is wrapped several times, one wrapping key is
// enough.
func (o *Opener) unwrap(h *Header) (map[uint32][]byte, error) {
	keys, refused := map[uint32][]byte{}, error(nil)
	for _, k := range h.Keys {
		if keys[k.Number] != nil {
			continue
		}
		secret, err := o.Vault.Unwrap(k.By, k.Data)
		if err == nil {
			keys[k.Number] = secret
		}
		refused = cmp.Or(refused, err)
	}
	for _, k := range h.Keys {
		if keys[k.Number] == nil {
			return nil, refused
		}
	}
	return keys, h.unchain(keys)
}

// Look returns the volume's own header, or nil if there is none. It does not unwrap the keys, so the
// result is not authenticated.
func (o *Opener) Look() (*Header, error) { return o.read(0) }

// read reads a header. It returns nil if there is none.
func (o *Opener) read(origin int) (*Header, error) { return o.blocks(origin).header() }

// session holds a header and its unwrapped keys, for a writer while it modifies the header.
type session struct {
	opener *Opener
	volume ids.VolumeID
	blocks *headerBlocks
	header *Header
	keys   map[uint32][]byte
}

// open reads a header, unwraps its keys and authenticates it. A missing header is treated as one
// without keys.
func (o *Opener) open(volume ids.VolumeID, origin int) (_ *session, err error) {
	s := &session{opener: o, volume: volume, blocks: o.blocks(origin)}
	if s.header, err = s.blocks.header(); err != nil {
		return nil, err
	}
	if s.header == nil {
		s.header = &Header{Version: 1}
	}
	if s.keys, err = o.unwrap(s.header); err != nil {
		return nil, err
	}
	return s, s.authenticate()
}

func (s *session) ring() (*Ring, error) {
	r, err := NewRing(s.volume, s.header, s.keys)
	switch {
	case err != nil:
	case !s.opener.Plain && !s.header.WasPlain: // only the store says so
		r.plain = 0
	case r.plain.Counter() > 0:
		// After an interrupted rekey, older releases kept writing unencrypted until the epoch
		// ended.
		r.plain = ids.MakeVersion(r.plain.Epoch(), ids.MaxCounter)
	}
	return r, err
}

// addKey generates a new key and wraps all keys with the named wrapping key. It writes nothing.
func (s *session) addKey(wrappedBy string) error {
	h, n := s.header, s.header.Last()+1
	s.keys[n] = make([]byte, KeyBytes)
	s.opener.Random(s.keys[n])
	h.Keys = nil
	for i := n; i > 0; i-- {
		wrapped, err := s.opener.Vault.Wrap(wrappedBy, s.keys[i])
		if err != nil {
			return err
		}
		h.Keys = slices.Insert(h.Keys, 0, Wrapped{Number: i, By: wrappedBy, Data: wrapped})
		if err := h.checkKeysFit(); err != nil && i == n {
			return err
		} else if err != nil || h.Version == chained {
			h.chain(s.keys)
			break
		}
	}
	return nil
}

// commit writes the header with a writer's row in it, and returns the ring. After an error it
// may be called again with the same row.
func (s *session) commit(row *Row) (*Ring, error) {
	h := s.header
	if err := s.add(row); err != nil {
		return nil, err
	}
	keys, err := s.signedKeys()
	if err != nil {
		return nil, err
	}
	if !s.blocks.has(0, keys) { // links, then keys, then the row
		if err := s.blocks.putRows(h.table[:len(h.table)-1]); err != nil {
			return nil, err
		}
	}
	if err := s.blocks.putKeys(keys); err != nil {
		return nil, err
	}
	h.spare = nil
	if err := s.blocks.putRows(h.table); err != nil {
		return nil, err
	}
	ring, err := s.ring()
	if err == nil && h.MAC != nil {
		ring.check = s.keyCheck(h.Last())
	}
	return ring, err
}

// add adds a writer's row for the newest key.
func (s *session) add(row *Row) error {
	h := s.header
	for _, r := range h.Rows {
		if r.From == row.From && r.Salt == row.Salt { // added by an earlier attempt
			row.Key = r.Key
			return nil
		}
		if r.From >= row.From {
			return status.Errorf(status.Fenced, "another writer has written at epoch %d", r.From.Epoch())
		}
	}
	if err := s.checkRoom(); err != nil {
		return err
	}
	row.Key = h.Last()
	h.Rows, h.table = append(h.Rows, *row), append(h.table, *row)
	return nil
}

// checkRoom fails if the header has no space for another row.
func (s *session) checkRoom() error {
	if rowAt(len(s.header.table))+rowBytes > s.opener.Bytes {
		return status.Errorf(status.TooBig, "the volume's encryption header is full after %d attachments: copy the data to a new volume", len(s.header.Rows))
	}
	return nil
}
