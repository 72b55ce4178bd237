// Package keyring says who is at the other end of a connection, and lets nobody else in.
//
// Duty: this machine's key, its copy of the cluster's list of keys (pb.Trust), and the
// handshakes that go by both: TLS for control connections, TLS and then records of our
// own for data (record.go). Layer: F0. Who may do what is decided by those who serve; what
// stands in the list by the metadata service.
//
// A certificate here is only the shell that TLS wants around a public key: its issuer,
// names and dates count for nothing, so that a cluster which was off for a year starts,
// with whatever clocks.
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

	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The modes of a list; no list is like Accept, and nobody is dialled by TLS.
const (
	Accept  = "accept"
	Require = "require"
)

// Key names a public key: the SHA-256 of how X.509 writes it.
type Key [sha256.Size]byte

// Ring is the key of one machine, person or daemon, and what it knows of the others. A
// nil ring knows nobody: its connections are plain.
type Ring struct {
	dir  string
	own  atomic.Pointer[own]
	list atomic.Pointer[list] // nil: none

	unknown atomic.Pointer[func()]                      // called when somebody shows a key that is not in the list
	refused atomic.Pointer[func(net.Addr, Peer, error)] // called when somebody is refused

	shutOut atomic.Pointer[Key] // its own, which a metadata node has refused

	mu         sync.Mutex // guards what follows, and the writing of list
	conns      map[*accepted]struct{}
	strangers  []*accepted          // the last that came with an unknown key, oldest first; ≤ maxStrangers
	refusals   []refusal            // the last ones, oldest first; ≤ maxRefusals
	paced      map[string]time.Time // by a name of the list: when its last call was due
	gates      map[string]*gate     // by address
	mismatches map[string]mismatch  // by the address dialled; ≤ maxMismatches
	entering   int                  // handshakes under way or waiting
}

// list is a pb.Trust that does not change any more.
type list struct {
	*pb.Trust
	byKey map[Key]*pb.Identity
	stays map[Key]*pb.Identity // keys whose open connections go on
}

// reconnectAfter is when the first machine ends connections: by then all have the list,
// and open them anew with a key. reconnectPause is between two machines.
const (
	reconnectAfter = 5 * time.Second
	reconnectPause = time.Second
)

// removedWait is after how long the connections of a removed key end: what it asked for
// last, perhaps this, is still answered.
const removedWait = 100 * time.Millisecond

// Names by which any node, or host, is dialled.
const (
	AnyMeta = "meta/"
	AnyHost = "host/"
)

// HostName is the name of a host in the list.
func HostName(host string) string { return "host/" + host }

const (
	keyFile    = "key.pem"
	nextFile   = "next.pem" // announced, or about to be
	listFile   = "trust.json"
	ticketFile = "ticket" // SHA-256 of the secret of the ticket for which the key was made
)

// Open reads a folder with a key and a list, and makes the key if there is none.
func Open(dir string) (*Ring, error) {
	dir, err := filepath.Abs(dir)
	if err == nil {
		err = os.MkdirAll(dir, 0o700)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot make the folder of this machine's key: %w", err)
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
	return &Ring{dir: dir, conns: map[*accepted]struct{}{}, gates: map[string]*gate{}, paced: map[string]time.Time{}, mismatches: map[string]mismatch{}}
}

// open reads a folder that has a key.
func open(dir string) (*Ring, error) {
	r := newRing(dir)
	o, err := readKey(filepath.Join(dir, keyFile))
	if err != nil {
		return nil, err
	}
	r.own.Store(o)
	b, err := os.ReadFile(filepath.Join(dir, listFile))
	if errors.Is(err, os.ErrNotExist) {
		return r, nil
	}
	t := &pb.Trust{}
	if err == nil {
		err = protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(b, t)
	}
	if err != nil {
		return nil, status.Errorf(status.Corrupt, "the list of keys %s cannot be read: take that of another machine of the cluster (%w)", filepath.Join(dir, listFile), err)
	}
	r.list.Store(newList(t))
	return r, nil
}

func newList(t *pb.Trust) *list {
	l := &list{t, map[Key]*pb.Identity{}, map[Key]*pb.Identity{}}
	in := map[string]bool{} // by name: its next key in the list counts
	for _, id := range slices.Backward(t.Keys) {
		if len(id.Key) != len(Key{}) {
			continue
		}
		l.byKey[Key(id.Key)] = id
		if !id.Replaced { // one that was replaced ends with the key that took its place
			in[id.Name] = id.RemovedUnixNs == 0
		}
		if in[id.Name] {
			l.stays[Key(id.Key)] = id
		}
	}
	return l
}

// place is the entry by which somebody who is connected is known; nil: none, or none any more.
func (l *list) place(p Peer) *pb.Identity {
	if l.byKey[p.Key] != nil {
		return l.stays[p.Key]
	}
	if id := l.byKey[p.by]; id.GetRemovedUnixNs() == 0 {
		return id
	}
	return nil
}

// closed reports whether somebody who is connected had a place, and has lost it.
func (l *list) closed(p Peer) bool {
	return l != nil && l.place(p) == nil && (l.byKey[p.Key] != nil || l.byKey[p.by] != nil)
}

// Key is this ring's own; nil: of a nil ring.
func (r *Ring) Key() []byte {
	if r == nil {
		return nil
	}
	return bytes.Clone(r.own.Load().key[:])
}

// Trust is the list, which nobody changes; nil: there is none.
func (r *Ring) Trust() *pb.Trust {
	if r == nil || r.list.Load() == nil {
		return nil
	}
	return r.list.Load().Trust
}

// OnUnknown has f called when somebody shows a key that is not in the list: there may be a
// newer one. It must not wait.
func (r *Ring) OnUnknown(f func()) { r.unknown.Store(&f) }

// noteUnknown says so when a key is not in the list.
func (r *Ring) noteUnknown(p Peer) {
	if l, f := r.list.Load(), r.unknown.Load(); l != nil && l.byKey[p.Key] == nil && f != nil {
		(*f)()
	}
}

// Listed reports whether this ring's own key has a place in its list.
func (r *Ring) Listed() bool {
	if r == nil || r.list.Load() == nil {
		return false
	}
	id := r.list.Load().byKey[r.own.Load().key]
	return id != nil && id.RemovedUnixNs == 0
}

// Name is this ring's own in its list; "": it has none.
func (r *Ring) Name() string {
	if !r.Listed() {
		return ""
	}
	return r.list.Load().byKey[r.own.Load().key].Name
}

// Number is that of the list; 0: there is none.
func (r *Ring) Number() uint64 { return r.Trust().GetNumber() }

// Asks is what a caller of the metadata service says of its list, to be told a newer one.
func (r *Ring) Asks() uint64 {
	if r == nil {
		return 0
	}
	return r.Number() + 1
}

// Newer returns the list for a caller that has said asks, or nil if that has it.
func Newer(t *pb.Trust, asks uint64) *pb.Trust {
	if asks == 0 || t.GetNumber() < asks {
		return nil
	}
	return t
}

// Update takes over a newer list, and ends the connections of keys that it has removed.
func (r *Ring) Update(t *pb.Trust) error {
	if r == nil || t.GetNumber() <= r.Number() {
		return nil
	}
	b, err := protojson.MarshalOptions{Multiline: true}.Marshal(t)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if t.Number <= r.Number() {
		return nil
	}
	if r.dir != "" {
		if err := linux.Replace(filepath.Join(r.dir, listFile), b); err != nil {
			return fmt.Errorf("cannot keep the list of keys: %w", err)
		}
	}
	l, old := newList(t), r.Trust()
	r.list.Store(l)
	if t.Reconnect > old.GetReconnect() {
		time.AfterFunc(r.turn(t), func() { r.hangUp(func(c *accepted) bool { return c.peer.Key == (Key{}) }) })
	}
	if t.Mode == Require && old != nil && old.Mode != Require { // they come back with grants
		time.AfterFunc(r.turn(t), func() { r.hangUp(func(c *accepted) bool { return c.free }) })
	}
	time.AfterFunc(removedWait, func() { r.hangUp(func(c *accepted) bool { return l.closed(c.peer) }) })
	return nil
}

// Reload reads again what another process of this machine keeps in the ring's folder.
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

// turn is when this ring's machine ends its connections: one after the other, so that a
// volume never misses two copies at once.
func (r *Ring) turn(t *pb.Trust) time.Duration {
	for i, id := range t.Keys {
		if Key(id.Key) == r.own.Load().key {
			return reconnectAfter + time.Duration(i)*reconnectPause
		}
	}
	return reconnectAfter
}

// ReconnectTime is how long after a list with Reconnect the last machine ends its connections.
func ReconnectTime(t *pb.Trust) time.Duration {
	return reconnectAfter + time.Duration(len(t.Keys))*reconnectPause
}

// hangUp ends connections.
func (r *Ring) hangUp(of func(*accepted) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for c := range r.conns {
		if of(c) {
			_ = c.raw.Close() // without TLS's farewell, which can wait; who reads there sees the end
		}
	}
}

// Plain lists the open connections that brought no key: each one's address and, after a space,
// the name that it has claimed, if any.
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

// Peer is who is at the other end. Without a key it is nobody in particular.
type Peer struct {
	Name string // as pb.Identity has it; "": not in the list
	Role string
	Key  Key
	// Anybody: nobody was asked who he is, and he is whoever he says. That is so without a
	// list, or while it lets those without a key in: an unknown key is no worse than none.
	Anybody bool

	by Key // of the list, which vouched for Key in the handshake
}

// Is reports whether a peer is of a kind: "meta", "host", "user" or "tenant".
func (p Peer) Is(kind string) bool { return strings.HasPrefix(p.Name, kind+"/") }

// now is a peer as the list has it now: a key may have got its place since.
func (r *Ring) now(p Peer) Peer {
	if r == nil || p.Key == (Key{}) || r.list.Load() == nil {
		return p
	}
	id := r.list.Load().place(p)
	p.Name, p.Role = id.GetName(), id.GetRole()
	p.Anybody = id == nil && r.Trust().Mode != Require
	return p
}

// peer looks a certificate's key up. One that was removed is refused; one that is not
// in the list may be somebody who wants to join.
func (l *list) peer(cs tls.ConnectionState) (Peer, error) {
	if len(cs.PeerCertificates) == 0 {
		return Peer{}, status.Errorf(status.Permission, "it shows no key")
	}
	p := Peer{Key: keyOf(cs.PeerCertificates[0])}
	if l == nil {
		return p, nil
	}
	for key := range lineage(cs) { // it may have changed its key, and this list be older
		switch id := l.byKey[key]; {
		case id == nil:
		case id.RemovedUnixNs == 0:
			return Peer{Name: id.Name, Role: id.Role, Key: p.Key, by: key}, nil
		case key == p.Key:
			return Peer{Name: id.Name, Key: key}, errRemoved(id.Name)
		default: // what that key says counts no more
			return p, nil
		}
	}
	return p, nil
}

func errRemoved(name string) error {
	return status.Errorf(status.Permission, "the key of %s was removed from this cluster", name)
}

// lineage is a peer's key, then those before it, as far as each has signed the next one.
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

// accepted is a connection somebody else has opened.
type accepted struct {
	net.Conn
	raw  net.Conn // below TLS
	r    *Ring
	peer Peer
	free bool // nobody asked it for grants

	claimed atomic.Pointer[string] // who a caller without a key has said it is

	// Of its one reader:
	stranger bool // its key was unknown when that was last looked at
	read     int64
}

// keep notes a connection after its handshake, unless its key was removed meanwhile.
func (r *Ring) keep(c *accepted) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.list.Load().closed(c.peer) {
		return errRemoved(c.peer.Name)
	}
	r.conns[c] = struct{}{}
	if r.strange(c) {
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
}
