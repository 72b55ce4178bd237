package store

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file tracks the layers of each volume. Every (layer, block) of a chunk is an independent
// register, so resync, digests and compaction need not understand layers. A read names the chain of
// layers to search (read.go).
//
// A store only needs to know which layers exist: a list, and the highest ID ever issued. IDs are
// never reused and a deleted layer never returns, so a list may arrive late, repeatedly or from any
// sender. Any ID up to its highest that is missing from it is permanently gone. A read that names
// such a layer fails, because falling through to the next layer would return the wrong data.

// layerMark describes one live layer.
type layerMark struct {
	id       ids.LayerID
	into     ids.LayerID // the only child of a deleted layer, > id (merge.go); otherwise 0
	distance uint32      // id minus the parent's ID (survey.go); never decreases; 0 if unknown
}

// hasLayers reports whether the store has a list of the volume's layers.
func (v *vol) hasLayers() bool { return len(v.marks) > 0 }

func (v *vol) mark(id ids.LayerID) (layerMark, bool) {
	i, ok := slices.BinarySearchFunc(v.marks, id, func(m layerMark, id ids.LayerID) int { return int(int64(m.id) - int64(id)) })
	if !ok {
		return layerMark{}, false
	}
	return v.marks[i], true
}

// layerDropped reports whether a layer was dropped.
func (v *vol) layerDropped(id ids.LayerID) bool {
	if !v.hasLayers() || id > v.lastLayer {
		return false
	}
	_, there := v.mark(id)
	return !there
}

// checkChain rejects a read through a dropped layer. Unless the read is raw, it also rejects one
// through a layer that is being merged into a layer that the read does not search first. Both lists
// are sorted, so this takes linear time.
func (v *vol) checkChain(layer ids.LayerID, chain []ids.LayerID, raw bool) error {
	if v == nil || !v.hasLayers() {
		return nil
	}
	i, before := len(v.marks)-1, ids.LayerID(0)
	for d := 0; d <= len(chain); d++ {
		if d > 0 {
			before, layer = layer, chain[d-1]
		}
		if layer > v.lastLayer {
			continue
		}
		for i >= 0 && v.marks[i].id > layer {
			i--
		}
		if i < 0 || v.marks[i].id != layer {
			return status.Errorf(status.NotFound, "layer %d of volume %d was dropped", layer, v.id)
		}
		// The preceding layer may be above into, if into has since been merged into it.
		if into := v.marks[i].into; into != 0 && !raw && (d == 0 || before < into) {
			return status.Errorf(status.NotFound, "layer %d of volume %d is being merged into layer %d and cannot be read by itself", layer, v.id, into)
		}
	}
	return nil
}

// setLayers logs and applies a list of layers.
func (s *Store) setLayers(c *caller, v *vol, q *wire.Request, out *outbox) error {
	var before []layerMark
	if v != nil {
		before = v.marks
	}
	if v != nil && v.takeLayers(q.Layer, marksOf(q.Entries)) {
		s.listed.known = false
		if err := s.logLayers(v, before); err != nil {
			return err
		}
		s.dropLayers(v, out)
		if err := s.forget(500); err != nil {
			return err
		}
	}
	s.afterAppends(c, &wire.Reply{Kind: q.Kind, ID: q.ID}, out)
	return nil
}

// logLayers appends the list. A record has space for the parent of only one layer, in fields that
// older releases ignore, so the list is repeated for each new parent.
func (s *Store) logLayers(v *vol, before []layerMark) error {
	if v.packed != nil {
		return s.logLongList(v)
	}
	parents := slices.DeleteFunc(slices.Clone(v.marks), func(m layerMark) bool { return m.distance == 0 || slices.Contains(before, m) })
	if len(parents) == 0 {
		parents = []layerMark{{}}
	}
	for _, m := range parents {
		r := record{kind: kindLayers, volume: uint64(v.id), layer: uint32(v.lastLayer), count: uint32(len(v.marks)), chunk: uint64(m.id), block: m.distance}
		st, err := s.append(&r, markBytes*len(v.marks))
		if err != nil {
			return err
		}
		putMarks(st.payload, v.marks)
	}
	return nil
}

// takeLayers applies a list and reports whether anything changed. Of the IDs already known, only
// those on both lists remain.
func (v *vol) takeLayers(last ids.LayerID, marks []layerMark) bool {
	if len(marks) == 0 || v.hasLayers() && last < v.lastLayer {
		return false
	}
	kept := make([]layerMark, 0, len(marks))
	for _, m := range marks {
		if old, ok := v.mark(m.id); ok {
			m.into, m.distance = max(m.into, old.into), max(m.distance, old.distance)
		} else if v.layerDropped(m.id) {
			continue
		}
		kept = append(kept, m)
	}
	if len(kept) == 0 || v.hasLayers() && last == v.lastLayer && slices.Equal(kept, v.marks) {
		return false
	}
	v.marks, v.lastLayer, v.packed = kept, last, nil
	if len(kept) > wire.FewLayers {
		v.packed = packLayers(last, kept)
	}
	v.forgetChains()
	return true
}

// dropLayers detaches the dropped layers from the volume. forget removes their pages later.
func (s *Store) dropLayers(v *vol, out *outbox) {
	s.abortMerges(func(m *merge) bool { return m.v == v && (v.layerDropped(m.from.layer) || v.layerDropped(m.into.layer)) }, status.NotFound, "the layer was dropped", out)
	s.leave(v.forget(func(c *chunk) bool { return v.layerDropped(c.layer) }))
}

// marksOf decodes the entries of a Layers request that check has validated.
func marksOf(es []wire.Entry) []layerMark {
	marks := make([]layerMark, len(es))
	for i, e := range es {
		marks[i].id, marks[i].distance = e.Layer, e.Sum
		if e.Kind == wire.EntryZero {
			marks[i].into = ids.LayerID(e.Block)
		}
	}
	return marks
}

// checkLayers validates a list of layers: IDs must ascend, and a merge target must be a higher
// layer in the list.
func checkLayers(q *wire.Request) error {
	bad := func(why string) error {
		return status.Errorf(status.Invalid, "layers request with %s", why)
	}
	if len(q.Entries) == 0 || len(q.Entries) > wire.MaxLayers {
		return bad("no layer or too many")
	}
	for i := range q.Entries {
		e := &q.Entries[i]
		switch {
		case e.Layer > q.Layer:
			return bad("a layer above the highest")
		case i > 0 && e.Layer <= q.Entries[i-1].Layer:
			return bad("layers out of order")
		case e.Kind == wire.EntryZero && !slices.ContainsFunc(q.Entries[i+1:], func(o wire.Entry) bool { return o.Layer == ids.LayerID(e.Block) }):
			return bad("a merge target that is not a higher live layer")
		}
	}
	return nil
}

// markBytes is the size of one layer in a kindLayers record: id 4 | into 4.
const markBytes = 8

func putMarks(b []byte, marks []layerMark) {
	for i, m := range marks {
		le.PutUint32(b[markBytes*i:], uint32(m.id))
		le.PutUint32(b[markBytes*i+4:], uint32(m.into))
	}
}

// marksIn decodes a kindLayers record.
func marksIn(r *record) []layerMark {
	marks := make([]layerMark, r.count)
	for i := range marks {
		marks[i] = layerMark{id: ids.LayerID(le.Uint32(r.payload[markBytes*i:])), into: ids.LayerID(le.Uint32(r.payload[markBytes*i+4:]))}
		if uint64(marks[i].id) == r.chunk {
			marks[i].distance = r.block
		}
	}
	return marks
}

// applyLayers applies a list of layers from the log.
func (s *Store) applyLayers(id ids.VolumeID, last ids.LayerID, marks []layerMark) {
	if v := s.vol(id); v.takeLayers(last, marks) {
		s.listed.known = false
		s.dropLayers(v, nil) // no merge runs during replay
	}
}

// listedLayers caches layerEntries, which every batch of requests needs and which visits every
// volume. Whatever changes a list of layers or removes a volume clears known.
type listedLayers struct {
	entries int
	known   bool
}

// layerEntries returns the number of table entries that the lists of layers take in a segment head.
func (s *Store) layerEntries() int {
	if !s.listed.known {
		s.listed = listedLayers{s.countLayerEntries(), true}
	}
	return s.listed.entries
}

func (s *Store) countLayerEntries() int {
	n := 0
	for _, v := range s.vols {
		n += v.layerEntries()
	}
	return n
}

func (v *vol) layerEntries() int {
	if v.packed != nil {
		return len(v.packed) / packedPerEntry
	}
	return len(v.marks)
}
