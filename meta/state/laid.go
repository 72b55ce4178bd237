package state

import (
	"bytes"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
)

// How many chunks of a volume are laid out alike. A volume may have 16 million chunks,
// on a few hundred stores. Whoever asks whether each of them keeps a copy asks the
// layouts: reading the chunks would hold up every other command for half a minute.
//
//	l volume(8)                          empty: its layouts are counted
//	l volume(8) n(1) store(16)…          chunks (8) with complete copies on the first n of
//	                                     these stores, and copies being made on the others
//
// They are counted from state version 6 on: from a volume's first chunk, or once
// somebody asks for them.
const tLaid = 'l'

// layout is where the copies of some chunks are.
type layout struct {
	stores, filling [][]byte
	chunks          uint64
}

// nameOf is the end of a layout's key.
func nameOf(c *pb.Chunk) string {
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

// laidOut counts the layouts of a volume's chunks.
type laidOut struct {
	kv     KV
	volume uint64
	by     map[string]int64 // what is to be added
	off    bool             // they are not counted
}

// laidOut begins a change of a volume's chunk map. v is as it was before.
func (a *apply) laidOut(v *pb.Volume) *laidOut {
	l := &laidOut{kv: a.kv, volume: v.Id, by: map[string]int64{}}
	if a.kv.Get(key(tLaid, v.Id)) == nil {
		if l.off = v.ChunkCount > 0 || FormatOf(a.kv) < 6; !l.off {
			a.kv.Set(key(tLaid, v.Id), []byte{})
		}
	}
	return l
}

// add counts a chunk by times more; nil: there is none.
func (l *laidOut) add(c *pb.Chunk, by int64) {
	if !l.off && c != nil {
		l.by[nameOf(c)] += by
	}
}

// keep writes what has changed.
func (l *laidOut) keep() {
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

// layouts lists a volume's layouts. O(its chunks) where they are not counted.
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

func countLayouts(kv KV, volume uint64) map[string]int64 {
	by, c := map[string]int64{}, &pb.Chunk{}
	kv.Scan(key(tChunk, volume), nil, func(_, row []byte) bool {
		decode(row, c)
		by[nameOf(c)]++
		return true
	})
	return by
}

// layouts lists them, and sees to it that they are counted from now on.
func (a *apply) layouts(volume uint64) []layout {
	if FormatOf(a.kv) >= 6 && a.kv.Get(key(tLaid, volume)) == nil {
		l := &laidOut{kv: a.kv, volume: volume, by: countLayouts(a.kv, volume)}
		a.kv.Set(key(tLaid, volume), []byte{})
		l.keep()
	}
	return layouts(a.kv, volume)
}

// forgetLayouts drops the counts of a volume that is gone.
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

// NotePlaced says of each store that is not up how much of the chunk maps still counts on it.
// O(their volumes): one whose layouts are not counted is taken to lie evenly on its members.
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

func notePlaced(kv KV, s *pb.StoreState, v *pb.Volume) {
	if kv.Get(key(tLaid, v.Id)) == nil {
		s.PlacedBytes += placed(v) / uint64(max(len(v.Members), 1))
		return
	}
	for _, l := range layouts(kv, v.Id) {
		if slices.ContainsFunc(l.stores, func(id []byte) bool { return bytes.Equal(id, s.Store.Id) }) {
			s.PlacedBytes += l.chunks * v.ChunkBytes
			s.Replaced = s.Replaced || len(l.filling) > 0
		}
	}
}
