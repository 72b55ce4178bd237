// Package keyring authenticates the peers of cairn's connections.
//
// A Ring holds this machine's key and its copy of the cluster's trust list (pb.Trust), which names
// the public key of every machine and user. Control connections use mutual TLS. Data connections
// use TLS for the handshake and then cairn's own records (record.go). Authorisation is left to the
// servers, and the metadata service maintains the trust list.
//
// Certificates serve only as the container that TLS requires for a public key. Their issuer, names
// and dates are ignored, so that a cluster starts even after a year of downtime or with wrong
// clocks.
package keyring

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"iter"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/netplane/signon"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The modes of a trust list. Having no list is like Accept, except that outgoing connections never
// use TLS.
const (
	Accept  = "accept"
	Require = "require"
)

// Key identifies a public key by the SHA-256 of its X.509 encoding.
type Key [sha256.Size]byte

// Ring holds the key of one machine, user or daemon, and its copy of the trust list. A nil Ring
// trusts no keys and makes plaintext connections.
type Ring struct {
	dir    string
	shared bool // another process writes dir
	own    atomic.Pointer[own]
	list   atomic.Pointer[list] // nil: none
	file   listSaver

	unknown atomic.Pointer[func()]                      // called when a peer presents a key that is not in the list
	refused atomic.Pointer[func(net.Addr, Peer, error)] // called when a peer is rejected

	shutOut atomic.Pointer[Key] // this ring's key, if a metadata node has rejected it

	shares                    Shares
	waiting, handshakes, open share.Pool // connections, by their stage

	usage usage

	mu         sync.Mutex // guards the fields below, and writes to list
	conns      map[*accepted]struct{}
	strangers  []*accepted         // the latest connections with an unknown key, oldest first; ≤ maxStrangers
	refusals   []refusal           // the latest rejections, oldest first; ≤ maxRefusals
	mismatches map[string]mismatch // by the address dialled; ≤ maxMismatches
}

// list is an immutable pb.Trust with indexes.
type list struct {
	*pb.Trust
	byKey map[Key]*pb.Identity
	stays map[Key]*pb.Identity // keys whose open connections remain valid
}

// reconnectAfter is the delay until the first machine closes its connections. By then every machine
// has the new list and reconnects with a key. reconnectPause is the interval between machines.
const (
	reconnectAfter = 5 * time.Second
	reconnectPause = time.Second
)

// removedWait is the delay before the connections of a revoked key are closed, so that its last
// request, which may be the revocation itself, still gets a reply.
const removedWait = 100 * time.Millisecond

// Names for dialling any metadata node or any host.
const (
	AnyMeta = "meta/"
	AnyHost = "host/"
)

// HostName returns the name of a host in the trust list.
func HostName(host string) string { return "host/" + host }

const (
	keyFile    = "key.pem"
	nextFile   = "next.pem" // the next key, announced or about to be
	listFile   = "trust.json"
	ticketFile = "ticket" // SHA-256 of the secret of the join token for which the key was generated
)

// Open reads the key and the trust list from a directory, and generates the key if there is none.
func Open(dir string) (*Ring, error) {
	dir, err := filepath.Abs(dir)
	if err == nil {
		err = os.MkdirAll(dir, 0o700)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot create this machine's key directory: %w", err)
	}
	r, err := open(dir)
	if errors.Is(err, os.ErrNotExist) {
		if err = makeKey(filepath.Join(dir, keyFile), nil); err == nil {
			r, err = open(dir)
		}
	}
	return r, err
}

func newRing(dir string) *Ring {
	return &Ring{dir: dir, conns: map[*accepted]struct{}{}, mismatches: map[string]mismatch{}}
}

// open reads a directory that already has a key.
func open(dir string) (*Ring, error) {
	r := newRing(dir)
	o, err := readKey(filepath.Join(dir, keyFile))
	if err != nil {
		return nil, err
	}
	r.own.Store(o)
	b, err := text.ReadFile(filepath.Join(dir, listFile))
	if errors.Is(err, os.ErrNotExist) {
		return r, nil
	}
	t := &pb.Trust{}
	if err == nil {
		err = protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(b, t)
	}
	if err != nil {
		return nil, status.Errorf(status.Corrupt, "cannot read the trust list %s: copy it from another machine of the cluster (%w)", filepath.Join(dir, listFile), err)
	}
	r.list.Store(newList(t))
	return r, nil
}

func newList(t *pb.Trust) *list {
	l := &list{t, map[Key]*pb.Identity{}, map[Key]*pb.Identity{}}
	in := map[string]bool{} // by name: whether its next key in the list is valid
	for _, id := range slices.Backward(t.Keys) {
		if len(id.Key) != len(Key{}) {
			continue
		}
		l.byKey[Key(id.Key)] = id
		if !id.Replaced { // connections of a rotated key last as long as its successor is valid
			in[id.Name] = id.RemovedUnixNs == 0
		}
		if in[id.Name] {
			l.stays[Key(id.Key)] = id
		}
	}
	return l
}

// identity returns the entry that identifies a connected peer, or nil if it has none or it was
// revoked.
func (l *list) identity(p Peer) *pb.Identity {
	if l.byKey[p.Key] != nil {
		return l.stays[p.Key]
	}
	if id := l.byKey[p.by]; id.GetRemovedUnixNs() == 0 {
		return id
	}
	return nil
}

// revoked reports whether a connected peer had a valid entry and has lost it. A user's revoked key
// may have left the list.
func (l *list) revoked(p Peer) bool {
	return l != nil && l.identity(p) == nil && (l.byKey[p.Key] != nil || l.byKey[p.by] != nil || p.IsUser())
}

// changesRole reports whether a connected user has another role than at the handshake. Streams are
// authorized only when they begin, so the user must reconnect.
func (l *list) changesRole(old *list, p Peer) bool {
	if p.Name == "" && old != nil && old.identity(p) != nil { // its key was listed after the handshake
		p.Name, p.Role = old.identity(p).Name, old.identity(p).Role
	}
	id := l.identity(p)
	return p.IsUser() && id != nil && id.Role != p.Role
}

// Key returns the ring's own key ID, or nil for a nil ring.
func (r *Ring) Key() []byte {
	if r == nil {
		return nil
	}
	return bytes.Clone(r.own.Load().key[:])
}

// Trust returns the trust list, or nil if there is none. The caller must not modify it.
func (r *Ring) Trust() *pb.Trust {
	if r == nil || r.list.Load() == nil {
		return nil
	}
	return r.list.Load().Trust
}

// OnUnknown sets a function to call when a peer presents a key that is not in the trust list, a
// hint that a newer list may exist. The function must not block.
func (r *Ring) OnUnknown(f func()) { r.unknown.Store(&f) }

// noteUnknown calls the OnUnknown function if the peer's key is not in the list.
func (r *Ring) noteUnknown(p Peer) {
	if l, f := r.list.Load(), r.unknown.Load(); l != nil && l.byKey[p.Key] == nil && f != nil {
		(*f)()
	}
}

// Listed reports whether the ring's own key is valid in its trust list.
func (r *Ring) Listed() bool {
	if r == nil || r.list.Load() == nil {
		return false
	}
	id := r.list.Load().byKey[r.own.Load().key]
	return id != nil && id.RemovedUnixNs == 0
}

// Name returns the ring's own name in its trust list, or "" if it has none.
func (r *Ring) Name() string {
	if !r.Listed() {
		return ""
	}
	return r.list.Load().byKey[r.own.Load().key].Name
}

// Number returns the version number of the trust list, or 0 if there is none.
func (r *Ring) Number() uint64 { return r.Trust().GetNumber() }

// Asks returns the value that a client sends to the metadata service to request a newer trust list.
func (r *Ring) Asks() uint64 {
	if r == nil {
		return 0
	}
	return r.Number() + 1
}

// Newer returns t for a caller that sent asks (see Ring.Asks), or nil if the caller needs no
// update.
func Newer(t *pb.Trust, asks uint64) *pb.Trust {
	if asks == 0 || t.GetNumber() < asks {
		return nil
	}
	return t
}

// install puts a trust list into use, if it is newer.
func (r *Ring) install(t *pb.Trust) {
	if r == nil || t.GetNumber() <= r.Number() {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if t.Number <= r.Number() {
		return
	}
	l, old := newList(t), r.Trust()
	before := r.list.Swap(l)
	if t.Reconnect > old.GetReconnect() {
		time.AfterFunc(r.reconnectDelay(t), func() { r.hangUp(func(c *accepted) bool { return c.peer.Key == (Key{}) }) })
	}
	if t.Mode == Require && old != nil && old.Mode != Require { // these clients reconnect with grants
		time.AfterFunc(r.reconnectDelay(t), func() { r.hangUp(func(c *accepted) bool { return c.free }) })
	}
	time.AfterFunc(removedWait, func() {
		r.hangUp(func(c *accepted) bool {
			l := r.list.Load() // the connection may be newer than this update
			return l.revoked(c.peer) || l.changesRole(before, c.peer)
		})
	})
}

// Reload rereads the ring's directory, which another process on this machine maintains.
func (r *Ring) Reload() error {
	if r == nil || r.dir == "" {
		return nil
	}
	now, err := open(r.dir)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.own.Store(now.own.Load())
	if now.Number() > r.Number() {
		r.list.Store(now.list.Load())
	}
	return nil
}

// reconnectDelay returns when this machine closes its connections. Machines do so one after
// another, so that a volume never loses two replicas at once.
func (r *Ring) reconnectDelay(t *pb.Trust) time.Duration {
	for i, id := range t.Keys {
		if Key(id.Key) == r.own.Load().key {
			return reconnectAfter + time.Duration(i)*reconnectPause
		}
	}
	return reconnectAfter
}

// ReconnectTime returns how long after a list with Reconnect the last machine closes its
// connections.
func ReconnectTime(t *pb.Trust) time.Duration {
	return reconnectAfter + time.Duration(len(t.Keys))*reconnectPause
}

// hangUp closes the connections that match the filter.
func (r *Ring) hangUp(of func(*accepted) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for c := range r.conns {
		if of(c) {
			_ = c.raw.Close() // skips TLS close_notify, which can block; the reader sees the connection end
		}
	}
}

// Plain lists the open connections that presented no key. Each entry is the remote address,
// followed by a space and the claimed name if there is one.
func (r *Ring) Plain() (from []string) {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for c := range r.conns {
		if c.peer.Key == (Key{}) {
			entry := c.RemoteAddr().String()
			if name := c.claimed.Load(); name != nil {
				entry += " " + *name
			}
			from = append(from, entry)
		}
	}
	return from
}

// Peer identifies the other end of a connection. A peer without a key is anonymous.
type Peer struct {
	Name string // as in pb.Identity; "": not in the trust list
	Role string
	Key  Key
	// Anybody means that the peer is not authenticated and its claimed identity is accepted. This
	// is the case without a trust list, or while the list admits clients without a key; an unknown
	// key is then treated like no key.
	Anybody bool
	// SignedOn means that the key is that of a single sign-on session.
	SignedOn bool

	by Key // the listed key that vouched for Key in the handshake
}

// Is reports whether the peer is of the given kind: "meta", "host", "user" or "tenant".
func (p Peer) Is(kind string) bool { return strings.HasPrefix(p.Name, kind+"/") }

// resolve looks a peer up in the current trust list, which may have gained its key since the
// handshake.
func (r *Ring) resolve(p Peer) Peer {
	if r == nil || p.Key == (Key{}) || r.list.Load() == nil {
		return r.withLocalRole(p)
	}
	id := r.list.Load().identity(p)
	p.Name, p.Role, p.SignedOn = id.GetName(), id.GetRole(), id.GetKind() == signon.KeyKind
	p.Anybody = id == nil && r.Trust().Mode != Require
	return p
}

// peer looks up the key of the peer's certificate. A revoked key is rejected. An unknown key is
// not, because its owner may want to join.
func (l *list) peer(cs tls.ConnectionState) (Peer, error) {
	if len(cs.PeerCertificates) == 0 {
		return Peer{}, status.Errorf(status.Permission, "the peer presented no key")
	}
	p := Peer{Key: keyOf(cs.PeerCertificates[0])}
	if l == nil {
		return p, nil
	}
	for key := range lineage(cs) { // the peer may have rotated its key after this list was issued
		switch id := l.byKey[key]; {
		case id == nil:
		case id.RemovedUnixNs == 0:
			return Peer{Name: id.Name, Role: id.Role, Key: p.Key, SignedOn: id.Kind == signon.KeyKind, by: key}, nil
		case key == p.Key:
			return Peer{Name: id.Name, Key: key}, errRemoved(id.Name)
		default: // a revoked key can no longer vouch for a successor
			return p, nil
		}
	}
	return p, nil
}

func errRemoved(name string) error {
	return status.Errorf(status.Permission, "the key of %s has been revoked in this cluster", name)
}

// lineage yields a peer's key and then its predecessors, as long as each has signed its successor.
func lineage(cs tls.ConnectionState) iter.Seq[Key] {
	return func(yield func(Key) bool) {
		var next *x509.Certificate
		for _, c := range cs.PeerCertificates[:min(len(cs.PeerCertificates), 1+maxChain)] {
			if next != nil && c.CheckSignature(next.SignatureAlgorithm, next.RawTBSCertificate, next.Signature) != nil || !yield(keyOf(c)) {
				return
			}
			next = c
		}
	}
}

// accepted is an incoming connection.
type accepted struct {
	net.Conn
	raw  net.Conn // below TLS
	r    *Ring
	peer Peer
	free bool // no grants were required of it

	owner   share.Owner
	release func() // returns the connection to the owner's share; nil: not registered

	claimed atomic.Pointer[string] // the name claimed by a caller without a key

	// Owned by the connection's single reader.
	stranger bool // its key was unknown at the last check
	read     int64
}

// register records a connection after its handshake, unless its key was revoked in the meantime.
func (r *Ring) register(c *accepted) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.list.Load().revoked(c.peer) {
		return errRemoved(c.peer.Name)
	}
	if err := r.count(c); err != nil {
		return err
	}
	r.conns[c] = struct{}{}
	r.noteUse(c.peer)
	if r.hasUnknownKey(c) {
		r.addStranger(c)
	}
	return nil
}

// Close implements net.Conn.
func (c *accepted) Close() error {
	c.forget()
	return c.Conn.Close()
}

func (c *accepted) forget() {
	c.r.mu.Lock()
	delete(c.r.conns, c)
	c.r.mu.Unlock()
	if c.release != nil {
		c.release()
	}
}
