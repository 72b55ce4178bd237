package backup

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/base32"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// encryptedBucket is a Bucket that encrypts objects and stores them in another Bucket. It takes the
// names of an unencrypted repository and stores
//
//	data/ab/abcdef…   under the same name, which is an HMAC and reveals nothing
//	volumes/NAME/ID   as sealed/volumes/…/… with encrypted names; likewise all others
//
// An object is a nonce (12 bytes), the content in AES-256-GCM, and its tag (16). Its key is derived
// from its name, so one object cannot be substituted for another.
type encryptedBucket struct {
	Bucket
	key
	pieces, contents, names, nameSums []byte // subkeys of key
}

const (
	dataDir   = "data/"
	sealedDir = "sealed/"
)

func newEncryptedBucket(b Bucket, k key) *encryptedBucket {
	return &encryptedBucket{b, k, k.derive("names of pieces"), k.derive("contents"), k.derive("names"), k.derive("sums of names")}
}

// nameText encodes names with characters that every file system accepts.
var nameText = base32.HexEncoding.WithPadding(base32.NoPadding)

// encryptName encrypts one path component deterministically, so that it can be looked up again. The
// result is a MAC (16 bytes) followed by AES-256-CTR with the MAC as IV (the SIV construction of
// RFC 5297). Zero padding hides the exact length.
func (s *encryptedBucket) encryptName(part string) string {
	text := append([]byte(part), make([]byte, -len(part)&15)...)
	sum := mac(s.nameSums, text)[:aes.BlockSize]
	return strings.ToLower(nameText.EncodeToString(append(sum, s.mask(sum, text)...)))
}

func (s *encryptedBucket) mask(sum, text []byte) []byte {
	block, err := aes.NewCipher(s.names)
	if err != nil {
		panic(err) // only for an invalid key length
	}
	out := make([]byte, len(text))
	cipher.NewCTR(block, sum).XORKeyStream(out, text)
	return out
}

// decryptName reverses encryptName and reports whether the name is authentic.
func (s *encryptedBucket) decryptName(hidden string) (string, bool) {
	raw, err := nameText.DecodeString(strings.ToUpper(hidden))
	if err != nil || len(raw) < aes.BlockSize {
		return "", false
	}
	part := string(bytes.TrimRight(s.mask(raw[:aes.BlockSize], raw[aes.BlockSize:]), "\x00"))
	return part, s.encryptName(part) == hidden
}

// stored maps an object name, or a prefix that ends with a slash, to its name in the underlying
// bucket.
func (s *encryptedBucket) stored(name string) string {
	if strings.HasPrefix(name, dataDir) {
		return name
	}
	parts := strings.Split(name, "/")
	for i, p := range parts[1:] {
		if p != "" {
			parts[i+1] = s.encryptName(p)
		}
	}
	return sealedDir + strings.Join(parts, "/")
}

// Put implements Bucket.
func (s *encryptedBucket) Put(ctx context.Context, name string, data []byte) error {
	return s.Bucket.Put(ctx, s.stored(name), s.seal(nil, name, data))
}

// seal encrypts an object, into buf if that is large enough.
func (s *encryptedBucket) seal(buf []byte, name string, data []byte) []byte {
	gcm := newGCM(mac(s.contents, []byte(name)))
	out := append(buf[:0], make([]byte, gcm.NonceSize())...)
	rand.Read(out) // never fails
	return gcm.Seal(out, out, data, nil)
}

// Get implements Bucket.
func (s *encryptedBucket) Get(ctx context.Context, name string) ([]byte, error) {
	return s.getInto(ctx, name, nil)
}

func (s *encryptedBucket) getInto(ctx context.Context, name string, buf []byte) ([]byte, error) {
	raw, err := getInto(ctx, s.Bucket, s.stored(name), buf)
	if err != nil {
		return nil, err
	}
	return s.unseal(name, raw)
}

// unseal decrypts an object in place.
func (s *encryptedBucket) unseal(name string, raw []byte) ([]byte, error) {
	if gcm := newGCM(mac(s.contents, []byte(name))); len(raw) > gcm.NonceSize() {
		nonce, text := raw[:gcm.NonceSize()], raw[gcm.NonceSize():]
		if data, err := gcm.Open(text[:0], nonce, text, nil); err == nil {
			return data, nil
		}
	}
	return nil, status.Errorf(status.Corrupt, "%s/%s is damaged: it cannot be decrypted as %s", s.Bucket, s.stored(name), name)
}

// Has implements Bucket.
func (s *encryptedBucket) Has(ctx context.Context, name string) (bool, error) {
	return s.Bucket.Has(ctx, s.stored(name))
}

// List implements Bucket. It skips the files whose names were not encrypted with this key.
func (s *encryptedBucket) List(ctx context.Context, prefix string, each func(string) error) error {
	return s.Bucket.List(ctx, s.stored(prefix), func(stored string) error {
		if name, ok := s.plainPath(stored); ok {
			return each(name)
		}
		return nil
	})
}

// plainPath reverses stored, and reports whether the name is authentic.
func (s *encryptedBucket) plainPath(stored string) (string, bool) {
	if strings.HasPrefix(stored, dataDir) {
		return stored, true
	}
	parts := strings.Split(strings.TrimPrefix(stored, sealedDir), "/")
	for i, p := range parts[1:] {
		var ok bool
		if parts[i+1], ok = s.decryptName(p); !ok {
			return "", false
		}
	}
	return strings.Join(parts, "/"), true
}

// Remove implements Bucket.
func (s *encryptedBucket) Remove(ctx context.Context, name string) error {
	return s.Bucket.Remove(ctx, s.stored(name))
}
