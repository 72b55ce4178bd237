package store

import (
	"math/bits"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file keeps the cost of a read independent of the length of its chain. The layers of a chain
// seldom change, so the store remembers what it found in them:
//
//   - that the chain is valid, until the volume's list of layers changes;
//   - for each page that was read, which layer shows each block, and that layer's entry. Any change
//     of that page in a layer of the chain discards this.
//
// The layer that a read names first is the one being written, and is always looked up directly.

// shortChain is the length up to which a chain is searched layer by layer.
const shortChain = 8

// longChain is a validated chain, with the pages that were read through it.
type longChain struct {
	layers []ids.LayerID
	pages  map[pageRef]*resolvedPage
}

type pageRef struct {
	chunk ids.ChunkID
	n     uint32
}

// resolvedPage is one page as a chain shows it.
type resolvedPage struct {
	of    *longChain
	ref   pageRef
	depth [pageBlocks]uint16    // as in read; 0 if no layer of the chain has the block
	ents  [pageBlocks]entry     // fetched on first use, because the layer's page may be evicted
	tags  *[pageBlocks]wire.Tag // nil if none of ents is encrypted
}

// resolvedBytes is the size of a resolvedPage without tags.
const resolvedBytes = 3456

// resolvedPages is the store's queue of resolved pages, oldest first. They may use as much memory
// as the index. Discarded ones count until they leave the queue.
type resolvedPages struct {
	queue []*resolvedPage
	bytes int64
}

// trim evicts the oldest pages until the rest fit into limit.
func (q *resolvedPages) trim(limit int64) {
	for q.bytes > limit {
		p := q.queue[0]
		q.queue[0] = nil
		q.queue = q.queue[1:]
		if q.bytes -= resolvedBytes; p.tags != nil {
			q.bytes -= tagsBytes
		}
		if p.of.pages[p.ref] == p {
			delete(p.of.pages, p.ref)
		}
	}
}

// longChain returns what the volume remembers of a read's chain, or an error if the chain cannot be
// read.
func (v *vol) longChain(r *read) (*longChain, error) {
	if c := v.chains[r.layer]; c != nil && len(c.layers) == len(r.chain) && (&c.layers[0] == &r.chain[0] || slices.Equal(c.layers, r.chain)) {
		c.layers = r.chain // the next read probably has the same slice
		return c, nil
	}
	if q := (wire.Request{Kind: wire.Read, Layer: r.layer, Chain: r.chain}); !q.Chained() {
		return nil, errChain
	}
	if err := v.checkChain(r.layer, r.chain, false); err != nil {
		return nil, err
	}
	if v.chains == nil || len(v.chains) >= wire.MaxLayers {
		v.forgetChains()
		v.chains = map[ids.LayerID]*longChain{}
	}
	c := &longChain{layers: r.chain, pages: map[pageRef]*resolvedPage{}}
	v.chains[r.layer].discard()
	v.chains[r.layer], v.chainsUpTo = c, max(v.chainsUpTo, r.chain[0])
	return c, nil
}

var errChain = status.Errorf(status.Invalid, "read request with layers that do not descend, or more than %d", wire.MaxLayers)

// isLong reports whether a read with these flags and this chain uses a longChain.
func isLong(flags uint16, chain []ids.LayerID) bool {
	return len(chain) > shortChain && flags&wire.FlagRaw == 0
}

// discard releases the memory that the chain's queued pages would otherwise keep alive.
func (c *longChain) discard() {
	if c != nil {
		*c = longChain{}
	}
}

// forgetChains discards all that is remembered of the volume's chains.
func (v *vol) forgetChains() {
	for _, c := range v.chains {
		c.discard()
	}
	v.chains, v.chainsUpTo = nil, 0
}

// pageChanged discards what is remembered of page n of ch, whose entries have changed.
func (v *vol) pageChanged(ch *chunk, n uint32) {
	if v.chains == nil || ch.layer > v.chainsUpTo {
		return
	}
	for _, c := range v.chains {
		if ch.layer <= c.layers[0] {
			delete(c.pages, pageRef{ch.id, n})
		}
	}
}

// resolveLong is resolve and findTags for a read through a long chain.
func (s *Store) resolveLong(v *vol, c *longChain, r *read) error {
	clear(r.depth)
	if ch := v.chunk(r.chunk, r.layer, false); ch != nil {
		if _, err := s.fill(ch, r, 0); err != nil {
			return err
		}
	}
	if v.tagged {
		if err := s.findTags(v, r); err != nil {
			return err
		}
	}
	var p *resolvedPage
	for i := range r.ents {
		if r.ents[i].kind != kindHole {
			continue
		}
		at := uint32(r.block) + uint32(i)
		if ref := (pageRef{r.chunk, at / pageBlocks}); p == nil || p.ref != ref {
			p = s.resolvePage(v, c, ref)
		}
		j := at % pageBlocks
		if p.depth[j] != 0 && p.ents[j].kind == kindHole {
			if err := s.fetchEntries(v, p, p.depth[j]); err != nil {
				return err
			}
		}
		if r.ents[i], r.depth[i] = p.ents[j], p.depth[j]; p.tags != nil {
			r.more.tags[i] = p.tags[j]
		}
	}
	return nil
}

// resolvePage returns a page as the chain shows it. It fetches no evicted page.
func (s *Store) resolvePage(v *vol, c *longChain, ref pageRef) *resolvedPage {
	if p := c.pages[ref]; p != nil {
		return p
	}
	s.resolved.trim(min(s.idx.limit, DefaultIndexBytes))
	p := &resolvedPage{of: c, ref: ref}
	var found blockSet
	layers := v.layers(ref.chunk) // ascending; the chain descends
	for d, layer := range c.layers {
		for len(layers) > 0 && layers[len(layers)-1].layer > layer {
			layers = layers[:len(layers)-1]
		}
		if len(layers) == 0 || found == allBlocks {
			break
		}
		if ch := layers[len(layers)-1]; ch.layer == layer {
			for w, has := range s.idx.nonHoles(ch, ref.n) {
				for news := has &^ found[w]; news != 0; news &= news - 1 {
					p.depth[64*w+bits.TrailingZeros64(news)] = uint16(d + 1)
				}
				found[w] |= has
			}
		}
	}
	c.pages[ref] = p
	s.resolved.queue = append(s.resolved.queue, p)
	s.resolved.bytes += resolvedBytes
	return p
}

// fetchEntries fills in the entries that a page has from the layer at this depth.
func (s *Store) fetchEntries(v *vol, p *resolvedPage, depth uint16) error {
	ch := v.chunk(p.ref.chunk, p.of.layers[depth-1], false)
	i, _ := ch.find(p.ref.n)
	if s.idx.wantAt(ch, i); s.idx.miss() != nil {
		return errMiss
	}
	from, err := s.idx.pageAt(ch, i)
	if err != nil {
		return err
	}
	if from.tags != nil && p.tags == nil {
		p.tags = new([pageBlocks]wire.Tag)
		s.resolved.bytes += tagsBytes
	}
	for j := range uint32(pageBlocks) {
		if p.depth[j] != depth {
			continue
		}
		if p.ents[j] = from.at(j); p.tags != nil && p.ents[j].kind == kindData {
			p.tags[j] = from.tag(j)
		}
	}
	return nil
}
