package state

import (
	"bytes"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// This file counts how many of a volume's chunks have the same layout, that is, the same set of
// stores. A volume may have 16 million chunks on a few hundred stores. Checks such as "does every
// chunk keep a replica" read the layouts, because reading the chunks would block all other commands
// for half a minute.
//
//	l volume(8)                   empty: the volume's layouts are counted
//	l volume(8) n(1) store(16)…   number of chunks (8) with complete replicas on the first n of
//	                              these stores, and replicas being built on the others
//
// Layouts are counted from state version 6 on, starting with a volume's first chunk or with the
// first command that needs them.
const tLaid = 'l'

// layout is the set of stores that hold the replicas of some chunks.
type layout struct {
	stores, filling [][]byte
	chunks          uint64
}

// layoutKey returns the suffix of the key of a chunk's layout.
func layoutKey(c *pb.Chunk) string {
	stores, filling := slices.Clone(c.Stores), [][]byte(nil)
	for _, f := range c.Filling {
		filling = append(filling, f.Store)
	}
	slices.SortFunc(stores, bytes.Compare)
	slices.SortFunc(filling, bytes.Compare)
	return string(append([]byte{byte(len(stores))}, bytes.Join(append(stores, filling...), nil)...))
}

func layoutOf(name []byte, chunks uint64) layout {
	ids := slices.Collect(slices.Chunk(name[1:], 16))
	return layout{ids[:name[0]], ids[name[0]:], chunks}
}

// layoutCounter accumulates changes to a volume's layout counts.
type layoutCounter struct {
	kv     KV
	volume uint64
	by     map[string]int64 // pending change of each layout's count
	off    bool             // this volume's layouts are not counted
}

// trackLayouts begins a change of a volume's chunk map. v is the volume before the change.
func (a *apply) trackLayouts(v *pb.Volume) *layoutCounter {
	l := &layoutCounter{kv: a.kv, volume: v.Id, by: map[string]int64{}}
	if a.kv.Get(key(tLaid, v.Id)) == nil {
		if l.off = v.ChunkCount > 0 || FormatOf(a.kv) < 6; !l.off {
			a.kv.Set(key(tLaid, v.Id), []byte{})
		}
	}
	return l
}

// add changes the count of a chunk's layout by the given amount. It ignores a nil chunk.
func (l *layoutCounter) add(c *pb.Chunk, by int64) {
	if !l.off && c != nil {
		l.by[layoutKey(c)] += by
	}
}

// keep writes the accumulated changes.
func (l *layoutCounter) keep() {
	for _, name := range slices.Sorted(maps.Keys(l.by)) {
		k := key(tLaid, l.volume, name)
		if n := u64(l.kv.Get(k)) + uint64(l.by[name]); n > 0 {
			l.kv.Set(k, put64(n))
		} else {
			l.kv.Delete(k)
		}
	}
	clear(l.by)
}

// layouts returns a volume's layouts. It takes O(chunks) if they are not counted.
func layouts(kv KV, volume uint64) (out []layout) {
	if kv.Get(key(tLaid, volume)) != nil {
		prefix := key(tLaid, volume)
		kv.Scan(prefix, nil, func(k, n []byte) bool {
			if len(k) > len(prefix) {
				out = append(out, layoutOf(bytes.Clone(k[len(prefix):]), u64(n)))
			}
			return true
		})
		return out
	}
	by := countLayouts(kv, volume)
	for _, name := range slices.Sorted(maps.Keys(by)) {
		out = append(out, layoutOf([]byte(name), uint64(by[name])))
	}
	return out
}

// someLayouts bounds the result of SomeLayouts, which each allocation reads.
const someLayouts = 512

// SomeLayouts returns the stores of a volume's layouts, including those with replicas being built. It
// returns only a part if there are very many, and none if they are not counted.
func SomeLayouts(kv KV, volume uint64) (out [][]ids.StoreID) {
	prefix := key(tLaid, volume)
	kv.Scan(prefix, nil, func(k, _ []byte) bool {
		if len(k) > len(prefix) {
			var stores []ids.StoreID
			for id := range slices.Chunk(k[len(prefix)+1:], len(ids.StoreID{})) {
				stores = append(stores, ids.StoreID(id))
			}
			out = append(out, stores)
		}
		return len(out) < someLayouts
	})
	return out
}

func countLayouts(kv KV, volume uint64) map[string]int64 {
	by, c := map[string]int64{}, &pb.Chunk{}
	kv.Scan(key(tChunk, volume), nil, func(_, row []byte) bool {
		decode(row, c)
		by[layoutKey(c)]++
		return true
	})
	return by
}

// layouts returns a volume's layouts, and starts counting them if they are not counted yet.
func (a *apply) layouts(volume uint64) []layout {
	if FormatOf(a.kv) >= 6 && a.kv.Get(key(tLaid, volume)) == nil {
		l := &layoutCounter{kv: a.kv, volume: volume, by: countLayouts(a.kv, volume)}
		a.kv.Set(key(tLaid, volume), []byte{})
		l.keep()
	}
	return layouts(a.kv, volume)
}

// forgetLayouts deletes the counts of a removed volume.
func forgetLayouts(kv KV, volume uint64) {
	var ks [][]byte
	kv.Scan(key(tLaid, volume), nil, func(k, _ []byte) bool {
		ks = append(ks, bytes.Clone(k))
		return true
	})
	for _, k := range ks {
		kv.Delete(k)
	}
}

// NotePlaced sets, for each store that is down, how much data the chunk maps still expect on it. It
// takes O(volumes on those stores). A volume without layout counts is assumed to be spread evenly
// over its members.
func NotePlaced(kv KV, hosts []*pb.HostState) {
	for _, h := range hosts {
		for _, s := range h.Stores {
			if s.Up {
				continue
			}
			for _, id := range usersOf(kv, s.Store.Id) {
				notePlaced(kv, s, VolumeByID(kv, id))
			}
		}
	}
}

// PlacedOn returns the size of a volume's chunks on each store, by 16-byte store id.
func PlacedOn(kv KV, v *pb.Volume) map[string]uint64 {
	placed := map[string]uint64{}
	for _, l := range layouts(kv, v.Id) {
		for _, id := range l.stores {
			placed[string(id)] += l.chunks * v.ChunkBytes
		}
	}
	return placed
}

func notePlaced(kv KV, s *pb.StoreState, v *pb.Volume) {
	if kv.Get(key(tLaid, v.Id)) == nil {
		s.PlacedBytes += v.ChunkCount * v.ChunkBytes * uint64(v.Replicas) / uint64(max(len(v.Members), 1))
		return
	}
	for _, l := range layouts(kv, v.Id) {
		if slices.ContainsFunc(l.stores, func(id []byte) bool { return bytes.Equal(id, s.Store.Id) }) {
			s.PlacedBytes += l.chunks * v.ChunkBytes
			s.Replaced = s.Replaced || len(l.filling) > 0
		}
	}
}
