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

// A portable key is a private key in one word, for programs and browsers that keep no
// folder. It is a key like any other: its place in the list says whose it is, and ends it.

// portablePrefix begins one, so that it is recognised in a log.
const portablePrefix = "cairn-api-1-"

// NewPortable makes a key in one word.
func NewPortable() (string, error) {
	priv, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return "", err
	}
	b, err := priv.Bytes()
	return portablePrefix + base64.RawURLEncoding.EncodeToString(b), err
}

// IsPortable reports whether a word is such a key.
func IsPortable(s string) bool { return strings.HasPrefix(s, portablePrefix) }

// OfPortable is a ring with that key, in memory alone.
func OfPortable(word string) (*Ring, error) {
	b, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(word, portablePrefix))
	if err != nil || !IsPortable(word) {
		return nil, status.Errorf(status.Invalid, "this is no API token, or not all of it: copy the whole word that begins with %s", portablePrefix)
	}
	priv, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), b)
	if err != nil {
		return nil, status.Errorf(status.Invalid, "this is no API token (%w)", err)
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

// Holder is who has a key, by this ring's list: nobody in particular without one.
func (r *Ring) Holder(key []byte) Peer {
	if len(key) != len(Key{}) || r.Trust() == nil {
		return Peer{Anybody: r.Trust() == nil}
	}
	return r.now(Peer{Key: Key(key)})
}

// WriteOneTime is a ticket without the cluster's addresses, short enough for a link to one
// of its nodes.
func WriteOneTime(t *pb.Ticket) string {
	return t.Name + "." + base64.RawURLEncoding.EncodeToString(t.Secret)
}

// ReadOneTime reads a ticket in either form.
func ReadOneTime(s string) (*pb.Ticket, error) {
	if IsTicket(s) {
		return ReadTicket(s)
	}
	i := strings.LastIndexByte(s, '.')
	secret, err := base64.RawURLEncoding.DecodeString(s[i+1:])
	if i < 1 || err != nil || len(secret) == 0 {
		return nil, status.Errorf(status.Invalid, "this is no token, or not all of it: `cairn api token` and `cairn user add` print one")
	}
	return &pb.Ticket{Name: s[:i], Secret: secret}, nil
}
