package store

import (
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func checkInstall(q *wire.Request) error {
	data := q.Data
	for i := range q.Entries {
		e := &q.Entries[i]
		if e.Chunk != q.Chunk && e.Chunk != 0 || uint64(e.Block) >= maxChunkBlocks || e.Kind > wire.EntryPoison || (e.Version == 0) != (e.Kind == wire.EntryHole) {
			return status.Errorf(status.Invalid, "install request with an entry of another chunk, an unknown kind or a wrong version")
		}
		if e.Kind != wire.EntryData {
			continue
		}
		if len(data) < blockBytes {
			return status.Errorf(status.Invalid, "install request with too little data")
		}
		if wire.SealedSum(q.Volume, q.Chunk, e.Layer, e.Block, e.Version, data[:blockBytes], e.Tag) != e.Sum {
			return status.Errorf(status.Corrupt, "block %d was corrupted in transit to the store", e.Block)
		}
		data = data[blockBytes:]
	}
	if len(data) != 0 {
		return status.Errorf(status.Invalid, "install request with too much data")
	}
	return nil
}

// install sets blocks to exactly the state in the entries, run by run.
func (s *Store) install(v *vol, q *wire.Request) error {
	data := q.Data
	for i := 0; i < len(q.Entries); {
		e := &q.Entries[i]
		c := v.chunk(q.Chunk, e.Layer, true)
		n, sums, tags := 0, []uint32(nil), tags(nil)
		for ; i+n < len(q.Entries); n++ {
			o := &q.Entries[i+n]
			if o.Kind != e.Kind || o.Layer != e.Layer || o.Version != e.Version || o.Block != e.Block+ids.Block(n) {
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
