package store

import (
	"bytes"
	"errors"
	"hash/fnv"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cairnstore/cairn/proto/wire"
)

// memPages is an in-memory Pages that simulates crashes. Saved batches survive, and a batch in
// flight survives in part. As a liar it also loses saved keys and flips bits, as real databases
// have been seen to do.
type memPages struct {
	mu     sync.Mutex
	keys   map[string][]pageVersion // by version
	saves  int
	gets   int
	loads  int // of all keys
	wipes  int
	fails  bool            // Save fails halfway
	hang   bool            // Save hangs until complete is called
	flying func(err error) // the hanging batch
	sent   map[string]pageVersion
	at     uint64
	hook   func() // called while a batch is in flight

	first      string // key of the batch in flight
	distrusted bool
	lied       bool // a crash has damaged it
}

type pageVersion struct {
	at   uint64
	page []byte
}

var errNoPages = errors.New("the pages' disk is full")

func newMemPages() *memPages { return &memPages{keys: map[string][]pageVersion{}} }

func (m *memPages) Save(at uint64, batch []SavedPage, done func(error)) {
	m.mu.Lock()
	m.saves++
	if at <= m.at {
		panic("a version was used twice")
	}
	if m.at = at; len(batch) > 0 {
		m.first = string(batch[0].Key)
	}
	if m.hang {
		if m.flying != nil {
			panic("two batches in flight")
		}
		m.sent, m.flying = map[string]pageVersion{}, done
		for _, p := range batch {
			m.sent[string(p.Key)] = pageVersion{at, bytes.Clone(p.Page)}
		}
		m.mu.Unlock()
		return
	}
	if m.hook != nil {
		m.sent = map[string]pageVersion{}
		for _, p := range batch {
			m.sent[string(p.Key)] = pageVersion{at, p.Page}
		}
		m.mu.Unlock()
		m.hook()
		m.mu.Lock()
		m.sent = nil
	}
	for i, p := range batch {
		if m.fails && i%2 == 1 {
			continue
		}
		m.put(string(p.Key), pageVersion{at, bytes.Clone(p.Page)})
	}
	fails := m.fails
	m.mu.Unlock()
	if fails {
		done(errNoPages)
		return
	}
	done(nil)
}

// complete finishes the hanging batch.
func (m *memPages) complete() bool {
	m.mu.Lock()
	done := m.flying
	m.flying = nil
	for k, v := range m.sent {
		m.put(k, v)
	}
	m.sent = nil
	m.mu.Unlock()
	if done != nil {
		done(nil)
	}
	return done != nil
}

func (m *memPages) put(k string, v pageVersion) { m.keys[k] = append(m.keys[k], v) }

func (m *memPages) Get(key []byte, at uint64) ([]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.gets++
	vs := m.keys[string(key)]
	for len(vs) > 0 && vs[len(vs)-1].at > at {
		vs = vs[:len(vs)-1]
	}
	if len(vs) == 0 || vs[len(vs)-1].page == nil {
		return nil, errors.New("no such page")
	}
	return vs[len(vs)-1].page, nil
}

func (m *memPages) Fetch(key []byte, at uint64, _ bool, done func([]byte, error)) {
	done(m.Get(key, at))
}

func (m *memPages) Load(at uint64, prefix string, f func(p SavedPage, newer bool) error) (top uint64, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if prefix != "" && m.distrusted {
		return 0, errors.New("distrusted")
	}
	if prefix == "" {
		m.loads++
	}
	for _, k := range slices.Sorted(maps.Keys(m.keys)) {
		if !strings.HasPrefix(k, prefix) {
			continue
		}
		vs := m.keys[k]
		newer := vs[len(vs)-1].at > at
		top = max(top, vs[len(vs)-1].at)
		var page []byte
		for _, v := range vs {
			if v.at <= at {
				page = v.page
			}
		}
		if page == nil && !newer {
			continue
		}
		if err := f(SavedPage{[]byte(k), page}, newer); err != nil {
			return 0, err
		}
	}
	m.at, m.distrusted = top, false
	return top, nil
}

func (m *memPages) Distrust() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.distrusted = true
}

func (m *memPages) Keep(at uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for k, vs := range m.keys {
		first := 0
		for i, v := range vs {
			if v.at <= at {
				first = i
			}
		}
		if vs = vs[first:]; len(vs) == 1 && vs[0].page == nil && vs[0].at <= at {
			delete(m.keys, k)
		} else {
			m.keys[k] = vs
		}
	}
}

func (m *memPages) Wipe() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.wipes++
	m.keys, m.at, m.distrusted = map[string][]pageVersion{}, 0, false
	return nil
}

// crash returns the state after a power loss: all saved batches, and a random part of the one in
// flight. A liar also loses one in liarKeys versions and flips bits. Pages are shared and never
// modified in place.
func (m *memPages) crash(seed uint64, keepPercent int, liar bool) *memPages {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := newMemPages()
	for k, vs := range m.keys {
		c.keys[k] = slices.Clone(vs)
	}
	c.distrusted, c.lied = m.distrusted, m.lied || liar
	for k, v := range m.sent {
		survives := func(k string) bool { return chance(seed, k, v.at, 0)%100 < uint64(keepPercent) }
		if survives(k) && survives(m.first) {
			c.put(k, v)
		}
	}
	if !liar {
		return c
	}
	for k, vs := range c.keys {
		vs = slices.DeleteFunc(vs, func(v pageVersion) bool { return chance(seed, k, v.at, 1)%liarKeys == 0 })
		for i, v := range vs {
			if h := chance(seed, k, v.at, 2); h%liarKeys == 0 && len(v.page) > 0 {
				vs[i].page = bytes.Clone(v.page)
				vs[i].page[h/liarKeys%uint64(len(v.page))] ^= 1 << (h / liarKeys >> 32 % 8)
			}
		}
		if len(vs) == 0 {
			delete(c.keys, k)
		} else {
			c.keys[k] = vs
		}
	}
	return c
}

const liarKeys = 12

// chance returns a random number that depends on its arguments, not on map iteration order.
func chance(seed uint64, key string, at, n uint64) uint64 {
	h := fnv.New64a()
	h.Write([]byte(key))
	return rand.NewPCG(seed^h.Sum64(), at*8+n).Uint64()
}

// A page round-trips, and does not decode under another key.
func TestPageEncoding(t *testing.T) {
	c := &chunk{v: &vol{id: 3}, id: 4, layer: 5}
	full := &page{c: c, n: 6, slots: &slots{}, top: 99}
	for i := range uint32(pageBlocks) {
		full.slots.put(i, entry{version: 7, loc: logStart + uint64(i), sum: i, kind: kind(i % 4)})
	}
	tagged := &page{c: c, n: 6, slots: full.slots, tags: new([pageBlocks]wire.Tag), top: 99}
	for i := range tagged.tags {
		tagged.tags[i] = tagFor(encrypted * uint64(i%2) * uint64(i))
	}
	for _, p := range []*page{full, tagged, {c: c, n: 6, top: 9, one: entry{version: 8, loc: 20, kind: kindZero}}, {c: c, n: 6}} {
		key := p.key()
		if k, ok := parseKey(key); !ok || k != (pageKey{3, 4, 5, 6}) {
			t.Fatalf("key %+v %v", k, ok)
		}
		b := p.encode(key)
		if len(b) > TaggedPageBytes || p.tags == nil && len(b) > SavedPageBytes {
			t.Fatalf("%d bytes", len(b))
		}
		q := &page{c: c, n: 6}
		if err := q.decode(key, b, 1000); err != nil || q.top != p.top || q.one != p.one || (q.slots == nil) != (p.slots == nil) || p.slots != nil && *q.slots != *p.slots ||
			(q.tags == nil) != (p.tags == nil) || p.tags != nil && *q.tags != *p.tags {
			t.Fatalf("%+v comes back as %+v, %v", p, q, err)
		}
		other := (&page{c: c, n: 7}).key()
		if q.decode(other, b, 1000) == nil || pageHash(1, key, b) == pageHash(1, other, b) || pageHash(1, key, b) == pageHash(2, key, b) {
			t.Fatal("a page of another place or store passes")
		}
		for i := range b {
			b[i] ^= 4
			if q.decode(key, b, 1000) == nil {
				t.Fatalf("a flipped bit in byte %d of %d passes", i, len(b))
			}
			b[i] ^= 4
		}
	}
	if (&page{}).decode(full.key(), full.encode(full.key()), logStart+100) == nil {
		t.Fatal("a place beyond the disk passes")
	}
}

// FuzzPage checks that decoding any page neither panics nor exceeds limits.
func FuzzPage(f *testing.F) {
	c := &chunk{v: &vol{id: 3}, id: 4}
	key := (&page{c: c}).key()
	f.Add((&page{c: c, one: entry{version: 8, loc: 20, kind: kindZero}}).encode(key))
	f.Add((&page{c: c, slots: &slots{}}).encode(key))
	f.Add((&page{c: c, slots: &slots{}, tags: &[pageBlocks]wire.Tag{3: {1}}}).encode(key))
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) < 4 {
			return
		}
		b = le.AppendUint32(b[:len(b)-4:len(b)-4], pageSum(key, b[:len(b)-4])) // make the checksum valid
		p := &page{c: c}
		if p.decode(key, b, 1000) != nil {
			return
		}
		for i := range uint32(pageBlocks) {
			if e := p.at(i); e.loc >= 1000 || e.loc > 0 && e.loc < logStart || e.kind > kindPoison {
				t.Fatalf("entry %d: %+v", i, e)
			}
		}
	})
}
