package store

import (
	"bytes"
	"errors"
	"hash/fnv"
	"maps"
	"math/rand/v2"
	"reflect"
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
	wipes  int
	fails  bool            // Save fails halfway
	hang   bool            // Save hangs until complete is called
	flying func(err error) // the hanging batch
	sent   map[string]pageVersion
	at     uint64
	hook   func() // called while a batch is in flight

	first string // key of the batch in flight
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
	m.at = top
	return top, nil
}

func (m *memPages) Distrust() {}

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
	m.keys, m.at = map[string][]pageVersion{}, 0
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
func TestExternalPageEncoding(t *testing.T) {
	r := &region{c: &chunk{v: &vol{id: 3}, id: 4, layer: 5}}
	key, other := r.key(6), r.key(7)
	if k, ok := parseKey(key); !ok || k != (pageKey{3, 4, 5, 6}) {
		t.Fatalf("key %+v %v", k, ok)
	}
	full := &page{slots: &slots{}}
	for i := range uint32(pageBlocks) {
		full.slots.put(i, entry{version: 7, loc: logStart + uint64(i), sum: i, kind: kind(i % 4)})
	}
	tagged := &page{slots: full.slots, tags: new([pageBlocks]wire.Tag)}
	for i := range tagged.tags {
		tagged.tags[i] = tagFor(encrypted * uint64(i%2) * uint64(i))
	}
	decodes := func(key, b []byte, blocks uint64) bool { _, ok := new(page).decodeExternal(key, b, blocks); return ok }
	for _, p := range []*page{full, tagged, {one: entry{version: 8, loc: 20, kind: kindZero}}, {}} {
		b := p.encodeExternal(key, 99)
		if len(b) > TaggedPageBytes || p.tags == nil && len(b) > SavedPageBytes {
			t.Fatalf("%d bytes", len(b))
		}
		q := &page{}
		if top, ok := q.decodeExternal(key, b, 1000); !ok || top != 99 || !reflect.DeepEqual(p, q) {
			t.Fatalf("%+v comes back as %+v", p, q)
		}
		if decodes(other, b, 1000) || pageHash(1, key, b) == pageHash(1, other, b) || pageHash(1, key, b) == pageHash(2, key, b) {
			t.Fatal("a page of another place or store passes")
		}
		for i := range b {
			if b[i] ^= 4; decodes(key, b, 1000) {
				t.Fatalf("a flipped bit in byte %d of %d passes", i, len(b))
			}
			b[i] ^= 4
		}
	}
	if decodes(key, full.encodeExternal(key, 99), logStart+100) {
		t.Fatal("a place beyond the disk passes")
	}
}

// FuzzPage checks that decoding any page neither panics nor exceeds limits.
func FuzzPage(f *testing.F) {
	key := pageKey{volume: 3, chunk: 4}.appendTo(nil)
	f.Add((&page{one: entry{version: 8, loc: 20, kind: kindZero}}).encodeExternal(key, 0))
	f.Add((&page{slots: &slots{}}).encodeExternal(key, 0))
	f.Add((&page{slots: &slots{}, tags: &[pageBlocks]wire.Tag{3: {1}}}).encodeExternal(key, 0))
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) < 4 {
			return
		}
		b = le.AppendUint32(b[:len(b)-4:len(b)-4], pageSum(key, b[:len(b)-4])) // make the checksum valid
		p := &page{}
		if _, ok := p.decodeExternal(key, b, 1000); ok {
			wantEntriesWithin(t, p, 1000)
		}
	})
}

func wantEntriesWithin(t *testing.T, p *page, blocks uint64) {
	for i := range uint32(pageBlocks) {
		if e := p.at(i); e.loc >= blocks || e.loc > 0 && e.loc < logStart || e.kind > kindPoison {
			t.Fatalf("entry %d: %+v", i, e)
		}
	}
}
