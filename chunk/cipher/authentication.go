package cipher

import (
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// This file authenticates a header, which comes from stores that may have been tampered with.
//
// The key block has a MAC under all keys of the volume. It is a JSON field that release 978e5665
// ignores, and drops when it rewrites the block, so it needs no new version. Every writer adds it.
// Rows have no MAC: a changed row yields a key that decrypts no block.
//
// A MAC alone could be removed, or made with keys of the attacker's choice. So once both key blocks
// have it, the metadata records a key check: the number of the newest key and a hash of that key.
// From then on the header must have a MAC and that key. Keys are never dropped, so every later
// header of the volume passes too.

const (
	macBytes      = 16
	keyCheckBytes = 4 + 16
)

// derive returns n bytes that depend on a secret, a purpose and a volume.
func derive(secret []byte, purpose string, volume ids.VolumeID, n int) []byte {
	b, err := hkdf.Key(sha256.New, secret, nil, string(binary.BigEndian.AppendUint64([]byte(purpose), uint64(volume))), n)
	if err != nil {
		panic(err) // only for a length that SHA-256 cannot produce
	}
	return b
}

// mac returns the MAC of the key block. It covers the JSON of all other fields, so a new field
// needs a new version of the header.
func (s *session) mac() []byte {
	var secret []byte
	for _, n := range slices.Sorted(maps.Keys(s.keys)) {
		secret = append(secret, s.keys[n]...)
	}
	h := *s.header
	h.MAC = nil
	text, err := json.Marshal(&h)
	if err != nil {
		panic(err) // only for a type that has no JSON encoding
	}
	m := hmac.New(sha256.New, derive(secret, "cairn header 1 ", s.volume, KeyBytes))
	m.Write(text)
	return m.Sum(nil)[:macBytes]
}

// keyCheck identifies key n without revealing it. It returns nil if there is no such key.
func (s *session) keyCheck(n uint32) []byte {
	if s.keys[n] == nil {
		return nil
	}
	return append(binary.BigEndian.AppendUint32(nil, n), derive(s.keys[n], "cairn key check 1 ", s.volume, keyCheckBytes-4)...)
}

// authenticate checks a header that was just read against its MAC and the recorded key check.
func (s *session) authenticate() error {
	h, check := s.header, s.opener.KeyCheck
	signed := len(h.MAC) > 0
	h.WasPlain = h.WasPlain && signed
	var why string
	switch {
	case signed && !hmac.Equal(h.MAC, s.mac()):
		return status.Errorf(status.Corrupt, "the encryption header of volume %d fails authentication: a store has changed it, or has returned another "+
			"volume's; attach the volume on another host, and check the stores that hold it", s.volume)
	case len(check) == 0:
		return nil
	case len(h.Keys) == 0:
		why = "is empty"
	case !signed:
		why = "has lost its MAC"
	case len(check) != keyCheckBytes || !hmac.Equal(check, s.keyCheck(binary.BigEndian.Uint32(check))):
		why = "lacks the key that the metadata records"
	default:
		return nil
	}
	return status.Errorf(status.Corrupt, "the encryption header of volume %d %s: a store was tampered with, or replaced by an older copy; "+
		"if you know that the stores are right, run `cairn volume trust id:%[1]d --header` and attach it again", s.volume, why)
}

// signedKeys returns the key block with its MAC. A block that an earlier release has filled to the
// end stays as it is, until a rekey chains its keys.
func (s *session) signedKeys() ([]byte, error) {
	h := s.header
	h.WasPlain = h.WasPlain || s.opener.Plain && h.PlainBelow > 0
	h.MAC = s.mac()
	if block, err := h.EncodeKeys(); err == nil {
		return block, nil
	}
	h.MAC, h.WasPlain = nil, false
	return h.EncodeKeys()
}

// checkKeysFit fails if the key block would be too large once it is signed.
func (h Header) checkKeysFit() error {
	h.MAC = make([]byte, macBytes)
	if h.PlainBelow > 0 || h.Last() == 1 { // a first key may yet turn out to follow unencrypted blocks
		h.PlainBelow, h.WasPlain = ids.MaxVersion, true
	}
	_, err := h.EncodeKeys()
	return err
}
