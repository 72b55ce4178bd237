package volume

import (
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Blocks that a store's scrub has found damaged are repaired without waiting for a read to hit
// them. The engine polls its in-sync replicas and overwrites each damaged block from another
// replica, under its existing version. A block that is damaged on all replicas is left alone: reads
// return an error until it is overwritten.
const (
	damageEvery = 10 * time.Second
	// damageBatch is the maximum number of concurrent repairs per replica.
	damageBatch = 32
	// For every volumesPerSlowdown volumes on a gateway, each volume polls less often, up to a
	// factor of maxCheckSlowdown. These polls are the main cost of an idle volume.
	volumesPerSlowdown, maxCheckSlowdown = 50, 5
)

// askDamage requests the list of damaged blocks from every readable replica.
func (e *Engine) askDamage() {
	if e.state != Serving || e.now < e.damageAt || len(e.replicas) < 2 {
		return
	}
	e.damageAt = e.now + damageEvery*e.checkSlowdown
	for _, r := range e.replicas {
		if !r.readable() || r.repairing > 0 {
			continue
		}
		e.call(r, &wire.Request{Kind: wire.Damaged, Count: damageBatch}, func(rep *wire.Reply) {
			if rep.Status != status.OK || !r.readable() { // older store versions lack this request; reads still repair them
				return
			}
			for _, en := range rep.Entries {
				e.healBlock(r, en)
			}
		})
	}
}

// healSource is a place that may have a good copy of a block.
type healSource struct {
	r     *replica
	layer ids.LayerID
}

// healBlock repairs one damaged block on r from another replica. The block may have stopped a merge
// on r that the others have finished, so they are also asked for the other layer of that merge.
func (e *Engine) healBlock(r *replica, bad wire.Entry) {
	layers := []ids.LayerID{bad.Layer}
	for _, m := range e.layers.merges {
		switch bad.Layer {
		case m.layer:
			layers = append(layers, m.child)
		case m.child:
			layers = append(layers, m.layer)
		}
	}
	var sources []healSource
	for _, l := range layers {
		for _, s := range e.chunks.withID(bad.Chunk).members() {
			if s != r && s.readable() {
				sources = append(sources, healSource{s, l})
			}
		}
	}
	r.repairing++
	e.healFrom(r, bad, sources)
}

func (e *Engine) healFrom(r *replica, bad wire.Entry, sources []healSource) {
	if len(sources) == 0 {
		r.repairing--
		return
	}
	q := &wire.Request{Kind: wire.Read, Flags: wire.FlagEntries | wire.FlagRaw, Chunk: bad.Chunk, Layer: sources[0].layer, Block: bad.Block, Count: 1}
	e.call(sources[0].r, q, func(rep *wire.Reply) {
		good := rep.Status == status.OK && len(rep.Entries) == 1 && len(rep.Data) == ids.BlockSize && rep.Entries[0].Version == bad.Version &&
			entriesMatch(e.volume, q, rep.Entries, rep.Data)
		if !good { // damaged there too, or overwritten meanwhile
			e.healFrom(r, bad, sources[1:])
			return
		}
		en := rep.Entries[0]
		en.Layer = bad.Layer
		var data []byte
		if en.Kind == wire.EntryData {
			data = append(data, rep.Data...)
			en.Sum = wire.SealedSum(e.volume, en.Chunk, en.Layer, en.Block, en.Version, data, en.Tag)
		}
		fix := &wire.Request{Kind: wire.Install, Flags: wire.FlagRepair | wire.FlagPlaced, Chunk: bad.Chunk, Layer: bad.Layer, Entries: []wire.Entry{en}, Data: data, Limit: en.Version + 1}
		e.call(r, fix, func(rep *wire.Reply) {
			r.repairing--
			if rep.Status == status.OK {
				e.stats.Repaired++
			}
		})
	})
}
