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
		err = s.digests(v, q, rep)
	case v == nil:
	case q.Kind == wire.Newer:
		err = s.newer(v, q, rep)
	case q.Kind == wire.Chunks:
		s.idx.listChunks(v, q, rep)
	case q.Kind == wire.Damaged:
		err = s.damaged(q, rep)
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
	var scratch page
	for at, end := c.span(from, uint32(to-from)); at < end; at++ {
		if c.pages[at].top <= than {
			continue
		}
		n := uint32(c.pages[at].n)
		if e := c.baseAt(at).one(); ranges && s.idx.uniformAt(c, at) && e.kind == kindZero {
			lo, hi := max(from, ids.Block(n*pageBlocks)), min(to, ids.Block((n+1)*pageBlocks))
			if e.version > than && lo < hi && !f(wire.Entry{Chunk: c.id, Layer: c.layer, Block: lo, More: uint16(hi - lo - 1), Version: e.version, Kind: wire.EntryZero}) {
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
	}
	return true, nil
}

// needsBase reports whether the page at position i of c has a stored base that may have an entry above a version.
// It has none after a kill, when the next writer lists the most recent writes while its guest waits.
func (c *chunk) needsBase(i int, than ids.Version) bool {
	return c.pages[i].form != baseUniform && c.regionAt(i).baseTop > than
}

// pageAbove returns a page that has the entries above a version of the page at position i of c. That may be scratch.
func (x *index) pageAbove(c *chunk, i int, than ids.Version, scratch *page) (*page, error) {
	r, n := c.regionAt(i), uint32(c.pages[i].n)
	if c.needsBase(i, than) || r.resident(n) != nil {
		return x.pageAt(c, i)
	}
	var e entry
	if c.pages[i].form == baseUniform {
		e = c.baseAt(i).one()
	}
	if scratch.tags, scratch.places = nil, nil; scratch.slots == nil {
		scratch.slots = new(slots)
	}
	for j := range uint32(pageBlocks) {
		scratch.slots.put(j, e)
	}
	r.overlay(scratch, n)
	return scratch, nil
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

// wantEntries names the pages that eachEntry reads. It returns the most entries that they can have, but
// counts only one for a page that needs no base.
func (s *Store) wantEntries(c *chunk, from, to ids.Block, than ids.Version) (most int) {
	for at, end := c.span(from, uint32(to-from)); at < end && s.idx.mayMiss(); at++ {
		switch {
		case c.pages[at].top <= than:
		case c.needsBase(at, than):
			most += pageBlocks
			s.idx.wantAt(c, at)
		default:
			most++
		}
	}
	return most
}

// scanPages is about the most pages that a scan of layers keeps in memory at once.
const scanPages = 4096

// layerScan is the progress of a request that visits the layers of a chunk.
type layerScan struct {
	next uint64 // the layers below it are done
	rep  wire.Reply
}

// scanLayers calls visit for each layer, until that returns false, when the pages of the request's blocks are
// in memory. If it returns errMiss, the parked request continues where it was, with the same reply.
func (s *Store) scanLayers(layers []*chunk, from, to ids.Block, rep *wire.Reply, visit func(*chunk) (bool, error)) error {
	scan := s.scanning
	if scan == nil {
		scan = &layerScan{}
	} else if scan.next > 0 {
		*rep = scan.rep
	}
	layers = layers[sort.Search(len(layers), func(i int) bool { return uint64(layers[i].layer) >= scan.next }):]
	for len(layers) > 0 {
		n := 0
		for entries := 0; n < len(layers) && entries < scanPages*pageBlocks; n++ {
			entries += s.wantEntries(layers[n], from, to, 0)
		}
		if err := s.idx.miss(); err != nil {
			return err
		}
		for _, c := range layers[:n] {
			if more, err := visit(c); err != nil || !more {
				return err
			}
		}
		scan.next, scan.rep, layers = uint64(layers[n-1].layer)+1, *rep, layers[n:]
		s.idx.progressed = s.scanning != nil
	}
	return nil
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
	l := entryList{rep: rep, ranges: q.Flags&wire.FlagRanges != 0, limit: wire.MaxEntries}
	limited := l.ranges && q.Limit > 0
	if limited {
		l.limit = int(min(q.Limit, wire.MaxEntries))
	}
	return s.scanLayers(layers, q.Block, q.Block+ids.Block(q.Count), rep, func(c *chunk) (bool, error) {
		fits, err := s.eachRange(c, q.Block, q.Block+ids.Block(q.Count), 0, l.ranges, l.add)
		switch {
		case fits || err != nil:
		case limited:
			rep.Entries, rep.Flags = nil, rep.Flags|wire.FlagMore
		default:
			why := status.Errorf(status.TooBig, "the list of %d blocks is over the limit of %d entries: request fewer", q.Count, wire.MaxEntries)
			*rep = wire.Reply{Kind: q.Kind, ID: q.ID, Status: status.TooBig, Detail: why.Error()}
		}
		return fits, err
	})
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

// digests replies with a digest of a chunk's entries below a version, for each range of blocks.
func (s *Store) digests(v *vol, q *wire.Request, rep *wire.Reply) error {
	rep.Digests = make([]uint64, (q.Count+wire.DigestBlocks-1)/wire.DigestBlocks)
	if v == nil {
		return nil
	}
	return s.scanLayers(v.layers(q.Chunk), 0, ids.Block(q.Count), rep, func(c *chunk) (bool, error) {
		return s.eachEntry(c, 0, ids.Block(q.Count), 0, func(e wire.Entry) bool {
			if e.Version < q.Limit {
				rep.Digests[e.Block/wire.DigestBlocks] += wire.EntryDigest(e)
			}
			return true
		})
	})
}
