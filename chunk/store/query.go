// This file answers the requests that list or digest index entries: Newer, List, Digest, Stat.

package store

import (
	"slices"
	"sort"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// query handles the requests that need only the index.
func (s *Store) query(c *caller, v *vol, q *wire.Request, out *outbox) error {
	rep := &wire.Reply{Kind: q.Kind, ID: q.ID}
	var err error
	if q.Flags&wire.FlagFrozen != 0 {
		rep.Incarnation = s.incarnation
	}
	if q.Kind == wire.Stat && q.Flags&wire.FlagEntries != 0 {
		rep.Digests = s.idx.layerSizes(v, q.Layer, ids.LayerID(q.Block))
	} else if q.Kind == wire.Stat && q.Chunk != 0 {
		rep.Digests = []uint64{v.dataBlocks(q.Chunk)}
	}
	switch {
	case q.Kind == wire.Digest:
		rep.Digests, err = s.digests(v, q)
	case v == nil:
	case q.Kind == wire.Newer:
		err = s.newer(v, q, rep)
	case q.Kind == wire.Chunks:
		s.idx.listChunks(v, q, rep)
	case q.Kind == wire.Damaged:
		s.damaged(q, rep)
	case q.Kind == wire.List && q.Chunk == 0:
		s.listGenerations(v, rep)
	case q.Kind == wire.List:
		err = s.list(v, q, rep)
	default:
		rep.Epoch, rep.Count64 = v.epoch, v.live
	}
	if err != nil {
		return err
	}
	out.reply(c, rep)
	return nil
}

// eachEntry calls f for each entry of c in blocks [from, to) whose version is above than, until f
// returns false. Blocks that were reset to holes are skipped.
func (s *Store) eachEntry(c *chunk, from, to ids.Block, than ids.Version, f func(wire.Entry) bool) (bool, error) {
	return s.eachRange(c, from, to, than, false, f)
}

// eachRange is eachEntry, but if ranges is set, a page that was trimmed as a whole yields one entry.
func (s *Store) eachRange(c *chunk, from, to ids.Block, than ids.Version, ranges bool, f func(wire.Entry) bool) (bool, error) {
	var scratch *slots
	for at, end := c.span(from, uint32(to-from)); at < end; at++ {
		if s.idx.topAt(c, at) <= than {
			continue
		}
		n, evicted := uint32(c.pages[at].n), s.idx.evictedAt(c, at)
		if v, ok := s.idx.trimmedAt(c, at); ok && ranges {
			lo, hi := max(from, ids.Block(n*pageBlocks)), min(to, ids.Block((n+1)*pageBlocks))
			if v > than && lo < hi && !f(wire.Entry{Chunk: c.id, Layer: c.layer, Block: lo, More: uint16(hi - lo - 1), Version: v, Kind: wire.EntryZero}) {
				return false, nil
			}
			continue
		}
		p, err := s.idx.pageAbove(c, at, than, &scratch)
		if err != nil {
			return false, err
		}
		for i := range uint32(pageBlocks) {
			e, b := p.at(i), ids.Block(n*pageBlocks+i)
			if e.kind == kindHole || e.version <= than || b < from || b >= to {
				continue
			}
			if !f(wire.Entry{Chunk: c.id, Layer: c.layer, Block: b, Version: e.version, Sum: e.sum, Kind: wire.EntryKind(e.kind), Tag: p.tag(i)}) {
				return false, nil
			}
		}
		if evicted { // it was not pinned, and many more may follow
			s.idx.trim(trimSteps)
		}
	}
	return true, nil
}

// trimmedAt reports whether the page at position i of c is uniformly zeros, and of which version.
func (x *index) trimmedAt(c *chunk, i int) (ids.Version, bool) {
	var e entry
	if s := c.pages[i]; s.form == packedUniform {
		e = c.packedAt(i).uniformEntry()
	} else if x.uniformAt(c, i) {
		e = x.table[s.ref].one
	}
	return e.version, e.kind == kindZero
}

// entryList collects the entries of a reply.
type entryList struct {
	rep    *wire.Reply
	ranges bool
	limit  int // entries
	blocks int // covered so far
}

// add reports whether the entry has fitted.
func (l *entryList) add(e wire.Entry) bool {
	if n := len(l.rep.Entries); !l.ranges || n == 0 || !l.rep.Entries[n-1].Extend(e) {
		if n == l.limit {
			return false
		}
		l.rep.Entries = append(l.rep.Entries, e)
	}
	l.blocks += int(e.Blocks())
	return true
}

// newerBlocks bounds the work of a Newer with ranges: it begins no further chunk once it covers 4 GiB.
const newerBlocks = 1 << 20

// wantEntries names the pages that eachEntry reads, but leaves half of the pins to guests. It returns
// the most entries that they can have, but counts only one for a uniform page, or a stub that needs no fetch.
func (s *Store) wantEntries(c *chunk, from, to ids.Block, than ids.Version) (most int) {
	x := &s.idx
	for at, end := c.span(from, uint32(to-from)); at < end && x.mayMiss(); at++ {
		if x.topAt(c, at) <= than {
			continue
		}
		if x.uniformAt(c, at) || x.deferredAbove(c, at, than) {
			most++
		} else if most += pageBlocks; x.pinned < MaxFetches/2 {
			x.wantAt(c, at)
		}
	}
	return most
}

// newer lists the entries above a version, ordered by chunk, layer and block.
func (s *Store) newer(v *vol, q *wire.Request, rep *wire.Reply) error {
	limit := wire.MaxEntries
	if q.Count > 0 {
		limit = min(limit, int(q.Count))
	}
	l := entryList{rep: rep, ranges: q.Flags&wire.FlagRanges != 0, limit: limit}
	start := chunkKey{q.Chunk, q.Layer}
	order := v.unlabelled()
	i, _ := slices.BinarySearchFunc(order, start, (*chunk).compare)
	from := func(c *chunk) ids.Block {
		if c.compare(start) == 0 {
			return min(q.Block, maxChunkBlocks)
		}
		return 0
	}
	// If pages are evicted, the reply ends after the chunks that could fill it, so that few are fetched in vain.
	for wanted := i; i < len(order); i++ {
		if i == wanted && s.idx.mayMiss() {
			if len(rep.Entries) > 0 {
				rep.Flags |= wire.FlagMore
				return nil
			}
			for most := 0; wanted < len(order) && most < limit; wanted++ {
				most += s.wantEntries(order[wanted], from(order[wanted]), maxChunkBlocks, q.Version)
			}
			if err := s.idx.miss(); err != nil {
				return err
			}
		}
		fits, err := s.eachRange(order[i], from(order[i]), maxChunkBlocks, q.Version, l.ranges, l.add)
		if err != nil || !fits || l.blocks >= newerBlocks {
			rep.Flags |= wire.FlagMore
			return err
		}
	}
	return nil
}

// layers returns the layers of a chunk, in order.
func (v *vol) layers(id ids.ChunkID) []*chunk {
	i, _ := slices.BinarySearchFunc(v.order, chunkKey{id, 0}, (*chunk).compare)
	rest := v.order[i:]
	return rest[:sort.Search(len(rest), func(j int) bool { return rest[j].id != id })]
}

// list returns a chunk's entries in a range of blocks, layer by layer.
func (s *Store) list(v *vol, q *wire.Request, rep *wire.Reply) error {
	layers := v.layers(q.Chunk)
	layers = layers[sort.Search(len(layers), func(i int) bool { return layers[i].layer >= q.Layer }):]
	for _, c := range layers {
		s.wantEntries(c, q.Block, q.Block+ids.Block(q.Count), 0)
	}
	if err := s.idx.miss(); err != nil {
		return err
	}
	l := entryList{rep: rep, ranges: q.Flags&wire.FlagRanges != 0, limit: wire.MaxEntries}
	limited := l.ranges && q.Limit > 0
	if limited {
		l.limit = int(min(q.Limit, wire.MaxEntries))
	}
	for _, c := range layers {
		fits, err := s.eachRange(c, q.Block, q.Block+ids.Block(q.Count), 0, l.ranges, l.add)
		if err != nil {
			return err
		}
		if !fits && limited {
			rep.Entries, rep.Flags = nil, rep.Flags|wire.FlagMore
			return nil
		}
		if !fits {
			why := status.Errorf(status.TooBig, "the list of %d blocks is over the limit of %d entries: request fewer", q.Count, wire.MaxEntries)
			*rep = wire.Reply{Kind: q.Kind, ID: q.ID, Status: status.TooBig, Detail: why.Error()}
			return nil
		}
	}
	return nil
}

// listGenerations returns the generation of each chunk of a volume, as many as fit in a reply.
func (s *Store) listGenerations(v *vol, rep *wire.Reply) {
	for i, c := range v.unlabelled() {
		if i > 0 && v.order[i-1].id == c.id {
			continue // another layer of the same chunk
		}
		if rep.Digests = append(rep.Digests, uint64(c.id), s.generationOf(v, c.id)); len(rep.Digests) >= wire.MaxGenerations {
			return
		}
	}
}

// digests returns a digest of a chunk's entries below a version, for each range of blocks.
func (s *Store) digests(v *vol, q *wire.Request) ([]uint64, error) {
	out := make([]uint64, (q.Count+wire.DigestBlocks-1)/wire.DigestBlocks)
	if v == nil {
		return out, nil
	}
	for _, c := range v.layers(q.Chunk) {
		s.wantEntries(c, 0, ids.Block(q.Count), 0)
	}
	if err := s.idx.miss(); err != nil {
		return nil, err
	}
	for _, c := range v.layers(q.Chunk) {
		_, err := s.eachEntry(c, 0, ids.Block(q.Count), 0, func(e wire.Entry) bool {
			if e.Version < q.Limit {
				out[e.Block/wire.DigestBlocks] += wire.EntryDigest(e)
			}
			return true
		})
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}
