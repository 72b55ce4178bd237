package store

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file stores the list of a volume that has more than wire.FewLayers layers, from format 4 on.
// Such a list fits into no single record, and would fill the segment heads. It is therefore packed,
// to about one byte per layer, as a sequence of uvarints:
//
//	highest id ever issued, number of layers, and for each layer by rising id:
//	  2 × gap              its id is the previous one (or -1) plus gap, its parent is that
//	                       previous layer, and it is not being merged
//	  2 × gap + 1, into, distance    otherwise; into is relative to its id, or 0
//
// The bytes are cut into table entries of kindLongLayers, in a head and in the log alike. In the log
// a list may span several records. One that is incomplete was never acknowledged, or is repeated by
// the head of the segment that has its end.

// packedPerEntry is how many bytes of a packed list one table entry holds.
const packedPerEntry = tableEntry - 8

// packLayers returns a packed list, padded to whole table entries.
func packLayers(last ids.LayerID, marks []layerMark) []byte {
	b := binary.AppendUvarint(binary.AppendUvarint(nil, uint64(last)), uint64(len(marks)))
	previous := int64(-1)
	for _, m := range marks {
		gap := uint64(int64(m.id) - previous)
		previous = int64(m.id)
		if m.into == 0 && uint64(m.distance) == gap {
			b = binary.AppendUvarint(b, 2*gap)
			continue
		}
		b = binary.AppendUvarint(b, 2*gap+1)
		b = binary.AppendUvarint(b, uint64(max(m.into, m.id)-m.id))
		b = binary.AppendUvarint(b, uint64(m.distance))
	}
	return append(b, make([]byte, -len(b)&(packedPerEntry-1))...)
}

// unpackLayers decodes a packed list. It returns no marks if b is not one.
func unpackLayers(b []byte) (last ids.LayerID, marks []layerMark) {
	bad := false
	next := func(most uint64) uint64 {
		x, n := binary.Uvarint(b)
		if n <= 0 || x > most {
			bad = true
			return 0
		}
		b = b[n:]
		return x
	}
	last = ids.LayerID(next(math.MaxUint32))
	id := int64(-1)
	for n := next(wire.MaxLayers); n > 0 && !bad; n-- {
		x := next(2*uint64(int64(last)-id) + 1)
		id += int64(x / 2)
		m := layerMark{id: ids.LayerID(id), distance: uint32(x / 2)}
		if bad = bad || x < 2; x%2 == 1 {
			if into := next(uint64(int64(last) - id)); into > 0 {
				m.into = m.id + ids.LayerID(into)
			}
			m.distance = uint32(next(math.MaxUint32))
		}
		marks = append(marks, m)
	}
	if bad {
		return 0, nil
	}
	return last, marks
}

// packedEntries returns the table entries of the volume's packed list.
func (v *vol) packedEntries() (b []byte) {
	for part := range slices.Chunk(v.packed, packedPerEntry) {
		b = append(le.AppendUint64(b, uint64(v.id)), part...)
	}
	return b
}

// logLongList appends the volume's packed list.
func (s *Store) logLongList(v *vol) error {
	const perRecord = (batchRoom - recordFixed) / tableEntry
	entries, first := v.packedEntries(), 0
	for part := range slices.Chunk(entries, perRecord*tableEntry) {
		r := record{kind: kindLongLayers, volume: uint64(v.id), layer: uint32(len(entries) / tableEntry), block: uint32(first), count: uint32(len(part) / tableEntry)}
		st, err := s.append(&r, len(part))
		if err != nil {
			return err
		}
		copy(st.payload, part)
		first += perRecord
	}
	return nil
}

// longList collects the records of a packed list during replay.
type longList struct {
	volume uint64
	packed []byte
}

// add takes a record of the log, and returns the packed list if that completes it.
func (l *longList) add(r *record) []byte {
	if r.block == 0 {
		*l = longList{volume: r.volume}
	}
	if r.volume != l.volume || int(r.block)*packedPerEntry != len(l.packed) {
		*l = longList{}
		return nil
	}
	for entry := range slices.Chunk(r.payload, tableEntry) {
		l.packed = append(l.packed, entry[8:]...)
	}
	if len(l.packed) != int(r.layer)*packedPerEntry {
		return nil
	}
	return l.packed
}
