// This file generates, stores and rotates a ring's private key.

package keyring

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/proto/status"
)

// own is a private key with its certificate chain. Each certificate is signed by the previous key,
// whose certificate follows it. A peer that was offline during a rotation can thus recognise the
// machine by an older key.
type own struct {
	cert tls.Certificate // the chain, current key first
	priv *ecdsa.PrivateKey
	key  Key
}

// maxChain limits how many older keys are presented. It covers more than a year of rotations.
const maxChain = 16

const (
	privateBlock, certBlock = "PRIVATE KEY", "CERTIFICATE"
)

func readKey(path string) (*own, error) {
	b, err := text.ReadFile(path)
	if err != nil {
		return nil, err
	}
	o, err := parseKey(b)
	if err != nil {
		return nil, status.Errorf(status.Corrupt, "%s contains no private key: restore it, or remove it and join this machine again", path)
	}
	return o, nil
}

func parseKey(b []byte) (*own, error) {
	o := &own{}
	for p, rest := pem.Decode(b); p != nil; p, rest = pem.Decode(rest) {
		switch p.Type {
		case privateBlock:
			k, err := x509.ParsePKCS8PrivateKey(p.Bytes)
			if err != nil {
				return nil, err
			}
			o.priv, _ = k.(*ecdsa.PrivateKey)
		case certBlock:
			o.cert.Certificate = append(o.cert.Certificate, p.Bytes)
		}
	}
	if o.priv == nil || len(o.cert.Certificate) == 0 {
		return nil, errors.New("no key")
	}
	leaf, err := x509.ParseCertificate(o.cert.Certificate[0])
	if err != nil {
		return nil, err
	}
	if !o.priv.PublicKey.Equal(leaf.PublicKey) {
		return nil, errors.New("the certificate belongs to another key")
	}
	o.cert.PrivateKey, o.cert.Leaf, o.key = o.priv, leaf, keyOf(leaf)
	return o, nil
}

func keyOf(c *x509.Certificate) Key { return sha256.Sum256(c.RawSubjectPublicKeyInfo) }

// NewKey generates a private key in the format of a key file.
func NewKey() ([]byte, error) { return newKey(nil) }

// newKey generates a key that succeeds old, which may be nil.
func newKey(old *own) ([]byte, error) {
	priv, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	return wrapKey(priv, old)
}

// wrapKey encodes a private key and its certificate chain in the format of a key file.
func wrapKey(priv *ecdsa.PrivateKey, old *own) ([]byte, error) {
	b, err := x509.MarshalPKCS8PrivateKey(priv)
	if err != nil {
		return nil, err
	}
	tmpl := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "cairn"}, NotBefore: time.Unix(0, 0), NotAfter: time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)}
	signer, parent, chain := priv, tmpl, [][]byte(nil)
	if old != nil {
		signer, parent, chain = old.priv, old.cert.Leaf, old.cert.Certificate[:min(len(old.cert.Certificate), maxChain)]
	}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, parent, priv.Public(), signer)
	if err != nil {
		return nil, err
	}
	out := pem.EncodeToMemory(&pem.Block{Type: privateBlock, Bytes: b})
	for _, c := range append([][]byte{der}, chain...) {
		out = append(out, pem.EncodeToMemory(&pem.Block{Type: certBlock, Bytes: c})...)
	}
	return out, nil
}

func makeKey(path string, old *own) error {
	b, err := newKey(old)
	if err != nil {
		return err
	}
	return linux.Replace(path, b)
}

// Next returns the ID of the key that will replace the current one. It returns the same key until
// TakeNext is called.
func (r *Ring) Next() ([]byte, error) {
	path := filepath.Join(r.dir, nextFile)
	o, err := readKey(path)
	if errors.Is(err, os.ErrNotExist) {
		if err = makeKey(path, r.own.Load()); err == nil {
			o, err = readKey(path)
		}
	}
	if err != nil {
		return nil, err
	}
	return o.key[:], nil
}

// TakeNext switches to the key returned by Next. Open connections are not affected.
func (r *Ring) TakeNext() error {
	path := filepath.Join(r.dir, nextFile)
	o, err := readKey(path)
	if err == nil {
		err = linux.Rename(path, filepath.Join(r.dir, keyFile))
	}
	if err != nil {
		return fmt.Errorf("cannot switch to the next key: %w", err)
	}
	r.own.Store(o)
	return nil
}

// Age returns how long the ring has had its current key.
func (r *Ring) Age() (time.Duration, error) {
	st, err := os.Stat(filepath.Join(r.dir, keyFile))
	if err != nil {
		return 0, err
	}
	return time.Since(st.ModTime()), nil
}
