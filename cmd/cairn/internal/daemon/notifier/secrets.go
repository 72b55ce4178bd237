// This file encrypts the secrets of targets.

package notifier

import (
	"cmp"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	keyBytes = 32
	maxKeys  = 64 // a node generates one only if it has none
)

// secrets is the plaintext of a target's sealed fields.
type secrets struct{ credential, url string }

// keySet holds the keys of sealed secrets. The first one seals.
type keySet [][]byte

func newKey() []byte {
	key := make([]byte, keyBytes)
	rand.Read(key) // never fails
	return key
}

func keyID(key []byte) string {
	sum := sha256.Sum256(key)
	return hex.EncodeToString(sum[:8])
}

func (ks keySet) find(id string) []byte {
	for _, key := range ks {
		if keyID(key) == id {
			return key
		}
	}
	return nil
}

func cipherOf(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// boundTo returns what a secret is authenticated with. It cannot be decrypted for a target that was
// changed to send it elsewhere, or with less protection.
func boundTo(t *pb.NotifyTarget, field string) []byte {
	return fmt.Appendf(nil, "cairn notification secret 1 %q %q %q %q %q", field, t.Kind, t.Server, t.Tls, t.Ca)
}

// seal stores the secrets that are not empty in t, and checks that the others are still valid. A secret
// that has not changed keeps its ciphertext.
func (ks keySet) seal(t *pb.NotifyTarget, s secrets) error {
	gcm, err := cipherOf(ks[0])
	if err != nil {
		return err
	}
	field := func(name, text string, old *pb.SealedSecret) *pb.SealedSecret {
		if was, err := ks.openField(t, name, old); text == "" || err == nil && was == text {
			return old
		}
		return &pb.SealedSecret{KeyId: keyID(ks[0]), Sealed: gcm.Seal(nil, nil, []byte(text), boundTo(t, name))}
	}
	t.Credential, t.Url = field("credential", s.credential, t.Credential), field("url", s.url, t.Url)
	_, err = ks.open(t)
	return err
}

func (ks keySet) open(t *pb.NotifyTarget) (secrets, error) {
	credential, credentialErr := ks.openField(t, "credential", t.Credential)
	url, urlErr := ks.openField(t, "url", t.Url)
	return secrets{credential, url}, cmp.Or(urlErr, credentialErr)
}

func (ks keySet) openField(t *pb.NotifyTarget, name string, s *pb.SealedSecret) (string, error) {
	if s == nil {
		return "", nil
	}
	what := "token"
	if name == "url" {
		what = "URL"
	} else if t.Kind == "mail" {
		what = "password"
	}
	gcm, err := cipherOf(ks.find(s.KeyId))
	if err != nil {
		return "", status.Errorf(status.Invalid, "the key of the stored %s is missing: give the %[1]s again", what)
	}
	text, err := gcm.Open(nil, nil, s.Sealed, boundTo(t, name))
	if err != nil {
		return "", status.Errorf(status.Invalid, "the stored %s is valid only for the previous server and TLS settings: give the %[1]s again", what)
	}
	return string(text), nil
}
