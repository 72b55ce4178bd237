// This file lets a metadata node sign a statement that any machine can verify.

package keyring

import (
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"strings"
)

// Proof is a metadata node's signature of a statement.
type Proof struct {
	Signer    []byte // its public key
	Signature []byte
}

func statementSum(label, statement string) []byte {
	sum := sha256.Sum256([]byte(label + "\x00" + statement))
	return sum[:]
}

// Attest signs a statement. The label names the kind of statement. The result is empty, and proves
// nothing, if this ring's key is not in the trust list.
func (r *Ring) Attest(label, statement string) Proof {
	if r == nil || !r.Listed() {
		return Proof{}
	}
	o := r.own.Load()
	sig, err := ecdsa.SignASN1(rand.Reader, o.priv, statementSum(label, statement))
	if err != nil {
		return Proof{}
	}
	return Proof{o.cert.Leaf.RawSubjectPublicKeyInfo, sig}
}

// Attested reports whether a current metadata node has signed a statement.
func (r *Ring) Attested(label, statement string, p Proof) bool {
	if r == nil || r.list.Load() == nil {
		return false
	}
	id := r.list.Load().byKey[Key(sha256.Sum256(p.Signer))]
	if id == nil || id.RemovedUnixNs != 0 || !strings.HasPrefix(id.Name, AnyMeta) {
		return false
	}
	pub, err := x509.ParsePKIXPublicKey(p.Signer)
	key, is := pub.(*ecdsa.PublicKey)
	return err == nil && is && ecdsa.VerifyASN1(key, statementSum(label, statement), p.Signature)
}
