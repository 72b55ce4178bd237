package store

import (
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// coveredBlocks returns the number of blocks that the entries describe.
func coveredBlocks(es []wire.Entry) (n int) {
	for i := range es {
		n += int(es[i].Blocks())
	}
	return n
}

func checkInstall(q *wire.Request) error {
	if n := coveredBlocks(q.Entries); n > max(len(q.Entries), wire.MaxRangeInstall) {
		return status.Errorf(status.Invalid, "install request with ranges of %d blocks: at most %d are possible", n, wire.MaxRangeInstall)
	}
	data := q.Data
	for i := range q.Entries {
		e := &q.Entries[i]
		if e.Chunk != q.Chunk && e.Chunk != 0 || uint64(e.Block)+uint64(e.More) >= maxChunkBlocks || e.Kind > wire.EntryPoison || (e.Version == 0) != (e.Kind == wire.EntryHole) {
			return status.Errorf(status.Invalid, "install request with an entry of another chunk, an unknown kind or a wrong version")
		}
		if e.More > 0 && (e.Kind == wire.EntryData || e.Kind == wire.EntryPoison) {
			return status.Errorf(status.Invalid, "install request with a range that is neither zeros nor holes")
		}
		if !e.ValidSize() {
			return status.Errorf(status.Invalid, "install request with an invalid size of a compressed block")
		}
		if e.Kind != wire.EntryData {
			continue
		}
		if len(data) < e.Bytes() {
			return status.Errorf(status.Invalid, "install request with too little data")
		}
		named := *e
		if named.Chunk = q.Chunk; !named.Holds(q.Volume, data[:e.Bytes()]) {
			return status.Errorf(status.Corrupt, "block %d was corrupted in transit to the store", e.Block)
		}
		data = data[e.Bytes():]
	}
	if len(q.Data) != wire.WholeBlocks(len(q.Data)-len(data)) {
		return status.Errorf(status.Invalid, "install request with too much data")
	}
	return nil
}

// install sets blocks to exactly the state in the entries, run by run.
func (s *Store) install(v *vol, q *wire.Request) error {
	data := q.Data
	var compressed []compressedBlock
	for i := 0; i < len(q.Entries); {
		e := &q.Entries[i]
		c := v.chunk(q.Chunk, e.Layer, true)
		if e.More > 0 {
			if err := s.installRange(c, *e, q); err != nil {
				return err
			}
			i++
			continue
		}
		if e.Size > 0 {
			if apply, err := s.installs(c, e, q); err != nil {
				return err
			} else if apply {
				compressed = append(compressed, compressedBlock{c: c, block: e.Block, sum: e.Sum, version: e.Version, data: data[:e.Bytes()]})
			}
			data, i = data[e.Bytes():], i+1
			continue
		}
		n, sums, tags := 0, []uint32(nil), tags(nil)
		for ; i+n < len(q.Entries); n++ {
			o := &q.Entries[i+n]
			if o.More > 0 || o.Size > 0 || o.Kind != e.Kind || o.Layer != e.Layer || o.Version != e.Version || o.Block != e.Block+ids.Block(n) {
				break
			}
			apply, err := s.installs(c, o, q)
			if err != nil {
				return err
			}
			if !apply {
				break
			}
			if sums = append(sums, o.Sum); o.Tag != (wire.Tag{}) && tags == nil {
				tags = make([]wire.Tag, n, len(q.Entries)-i)
			}
			if tags != nil {
				tags = append(tags, o.Tag)
			}
		}
		size := 0
		if e.Kind == wire.EntryData {
			size = max(n, 1) * blockBytes
		}
		if n > 0 {
			if err := s.appendRun(c, run{kind: kind(e.Kind), block: e.Block, n: uint32(n), version: e.Version, sums: sums, tags: tags, data: data[:size]}); err != nil {
				return err
			}
		}
		data, i = data[size:], i+max(n, 1)
	}
	return s.appendCompressed(compressed)
}

// installRange appends a record for each part of a range that replaces what is stored.
func (s *Store) installRange(c *chunk, e wire.Entry, q *wire.Request) error {
	for end := e.End(); e.Block < end; e.Block++ {
		first := e.Block
		for ; e.Block < end; e.Block++ {
			replaces, err := s.installs(c, &e, q)
			if err != nil {
				return err
			}
			if !replaces {
				break
			}
		}
		if err := s.appendRun(c, run{kind: kind(e.Kind), block: first, n: uint32(e.Block - first), version: e.Version}); err != nil {
			return err
		}
	}
	return nil
}

// installs reports whether an entry should replace what is stored. A repair replaces only the same
// version, so later writes are kept.
func (s *Store) installs(c *chunk, e *wire.Entry, q *wire.Request) (bool, error) {
	if c.v.layerDropped(e.Layer) { // the peer has not learned of the drop; the layer is never read again
		return false, nil
	}
	old, err := s.idx.get(c, e.Block)
	if err != nil {
		return false, err
	}
	if q.Flags&wire.FlagRepair != 0 {
		return old.version == e.Version && old.loc != 0, nil
	}
	if e.Kind == wire.EntryHole && (old.loc == 0 || old.kind == kindHole) {
		return false, nil // already a hole
	}
	return old.version < q.Limit, nil
}
