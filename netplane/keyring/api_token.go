// This file encodes API tokens and one-time login tokens.

package keyring

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/base64"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A portable key, or API token, is a private key encoded as a single word, for programs and
// browsers that have no key directory. Like any other key, it is identified and revoked through its
// entry in the trust list.

// portablePrefix starts every API token, so that tokens can be recognised in logs.
const portablePrefix = "cairn-api-1-"

// NewPortable generates an API token.
func NewPortable() (string, error) {
	priv, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return "", err
	}
	b, err := priv.Bytes()
	return portablePrefix + base64.RawURLEncoding.EncodeToString(b), err
}

// IsPortable reports whether s looks like an API token.
func IsPortable(s string) bool { return strings.HasPrefix(s, portablePrefix) }

// OfPortable returns an in-memory ring that uses an API token as its key.
func OfPortable(word string) (*Ring, error) {
	b, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(word, portablePrefix))
	if err != nil || !IsPortable(word) {
		return nil, status.Errorf(status.Invalid, "invalid or truncated API token: copy the whole token, which begins with %s", portablePrefix)
	}
	priv, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), b)
	if err != nil {
		return nil, status.Errorf(status.Invalid, "invalid API token (%w)", err)
	}
	text, err := wrapKey(priv, nil)
	if err != nil {
		return nil, err
	}
	o, err := parseKey(text)
	if err != nil {
		return nil, err
	}
	r := newRing("")
	r.own.Store(o)
	return r, nil
}

// InMemory reports whether the ring has no key directory, as that of an API token.
func (r *Ring) InMemory() bool { return r.dir == "" }

// Holder returns the owner of a key according to the ring's trust list. Without a list, the result
// is anonymous. The call counts as a use of the key.
func (r *Ring) Holder(key []byte) Peer {
	if len(key) != len(Key{}) || r.Trust() == nil {
		return Peer{Anybody: r.Trust() == nil}
	}
	return r.noteUse(r.resolve(Peer{Key: Key(key)}))
}

// WriteOneTime encodes a ticket without the cluster's addresses, which makes it short enough for a
// URL that points to one of the nodes.
func WriteOneTime(t *pb.Ticket) string {
	return t.Name + "." + base64.RawURLEncoding.EncodeToString(t.Secret)
}

// ReadOneTime parses a ticket encoded by either WriteTicket or WriteOneTime.
func ReadOneTime(s string) (*pb.Ticket, error) {
	if IsTicket(s) {
		return ReadTicket(s)
	}
	i := strings.LastIndexByte(s, '.')
	secret, err := base64.RawURLEncoding.DecodeString(s[i+1:])
	if i < 1 || err != nil || len(secret) == 0 {
		return nil, status.Errorf(status.Invalid, "invalid or truncated token; `cairn api token` and `cairn user add` print one")
	}
	return &pb.Ticket{Name: s[:i], Secret: secret}, nil
}
