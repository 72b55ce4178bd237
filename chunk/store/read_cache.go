// This file finds the blocks of a read in memory: in Config.Cache, or without one in the page cache.

package store

import (
	"github.com/cairnstore/cairn/chunk/blockcache"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// fromMemory fills the start of b, a run that begins with entry i. It returns the
// number of bytes.
func (r *read) fromMemory(i int, b []byte) (n int) {
	s, loc := r.c.s, r.ents[i].loc
	switch {
	case r.flags&wire.FlagDirect != 0, isCompressed(loc) && (s.cfg.Cache == nil || r.flags&wire.FlagCompressed != 0):
	case s.cfg.Cache == nil:
		if s.now != nil && s.now.ReadNow(b, offset(loc)) {
			n = len(b)
		}
	default:
		for n < len(b) && s.cfg.Cache.Get(r.cacheKey(i+n/blockBytes), b[n:]) {
			n += blockBytes
		}
	}
	return n
}

// offerToCache is called with verified data from the disk. Copies and checks of replicas do not count as use.
func (r *read) offerToCache() {
	if r.c.s.cfg.Cache == nil || r.flags&(wire.FlagRaw|wire.FlagDirect|wire.FlagCompressed) != 0 {
		return
	}
	for i := range r.ents {
		if r.ents[i].kind == kindData {
			r.c.s.cfg.Cache.Offer(r.cacheKey(i), r.buf[i*blockBytes:(i+1)*blockBytes])
		}
	}
}

func (r *read) cacheKey(i int) blockcache.Key {
	e := &r.ents[i]
	return blockcache.Key{Volume: r.vol, Chunk: r.chunk, Layer: r.layerOf(i), Block: r.block + ids.Block(i), Version: e.version, Sum: e.sum}
}
