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

	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// own is a private key and what proves whose it is: its certificate is signed by the key
// it took the place of, whose own one follows. Who was away while a machine changed its
// key knows it by the older one.
type own struct {
	cert tls.Certificate // the chain, the own key's first
	priv *ecdsa.PrivateKey
	key  Key
}

// maxChain bounds the older keys that are shown: more than a year of them.
const maxChain = 16

const (
	privateBlock, certBlock = "PRIVATE KEY", "CERTIFICATE"
)

func readKey(path string) (*own, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	o, err := parseKey(b)
	if err != nil {
		return nil, status.Errorf(status.Corrupt, "%s holds no private key: restore it, or remove it and let this machine join anew", path)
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
		return nil, errors.New("the certificate is another key's")
	}
	o.cert.PrivateKey, o.cert.Leaf, o.key = o.priv, leaf, keyOf(leaf)
	return o, nil
}

func keyOf(c *x509.Certificate) Key { return sha256.Sum256(c.RawSubjectPublicKeyInfo) }

// NewKey makes a private key, as a file has it.
func NewKey() ([]byte, error) { return newKey(nil) }

// newKey makes one that takes the place of another, if there is one.
func newKey(old *own) ([]byte, error) {
	priv, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	return wrapKey(priv, old)
}

// wrapKey writes a private key as a file has it.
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

// Next is the key that is to take this ring's place: the same one until it has.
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

// TakeNext goes over to that key. Connections that are open stay as they are.
func (r *Ring) TakeNext() error {
	path := filepath.Join(r.dir, nextFile)
	o, err := readKey(path)
	if err == nil {
		err = linux.Rename(path, filepath.Join(r.dir, keyFile))
	}
	if err != nil {
		return fmt.Errorf("cannot take the next key: %w", err)
	}
	r.own.Store(o)
	return nil
}

// Age is for how long this ring has had its key.
func (r *Ring) Age() (time.Duration, error) {
	st, err := os.Stat(filepath.Join(r.dir, keyFile))
	if err != nil {
		return 0, err
	}
	return time.Since(st.ModTime()), nil
}
