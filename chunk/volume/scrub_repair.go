package volume

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Blocks that a store has found damaged, or has as poison, are repaired without waiting for a
// read. The engine polls its in-sync replicas and overwrites each damaged block from a replica that can
// read it, under its existing version. That may be the same replica, if its disk has recovered. A block
// that is damaged on all replicas is left alone: reads return an error until it is overwritten.
const (
	damageEvery = 10 * time.Second
	// damageBatch is the maximum number of concurrent repairs per replica. So many failed reads or writes end a round.
	damageBatch = 32
	// damagePauseMax limits the pause after rounds that repair nothing. A failing read can block its
	// disk for seconds.
	damagePauseMax = 10 * time.Minute
	// For every volumesPerSlowdown volumes on a gateway, each volume polls less often, up to a
	// factor of maxCheckSlowdown. These polls are the main cost of an idle volume.
	volumesPerSlowdown, maxCheckSlowdown = 50, 5
)

// damage is the repair of one replica's damaged blocks. Each round works through the store's list.
type damage struct {
	asked    bool // for the list, and there is no reply yet
	queue    []wire.Entry
	active   int // ≤ damageBatch
	repaired int // in this round
	failed   int // repairs of this round that a disk has failed; poison costs no disk any time
	skip     int // blocks of the list that earlier rounds failed to repair; the next begins behind them
	listed   int // length of the last list
	pause    time.Duration
	after    time.Duration // until then, only a longer list begins a round
}

// askDamage requests the list of damaged blocks from every readable replica.
func (e *Engine) askDamage() {
	if e.state != Serving || e.now < e.damageAt {
		return
	}
	e.damageAt = e.now + damageEvery*e.checkSlowdown
	for _, r := range e.replicas {
		if !r.readable() || r.damage.active > 0 {
			continue
		}
		e.flushRepairs(r)
		r.damage.asked = true
		e.call(r, &wire.Request{Kind: wire.Damaged}, func(rep *wire.Reply) {
			r.damage.asked = false
			if rep.Status == status.OK && r.readable() && r.damage.active == 0 {
				e.beginRepairs(r, rep.Entries)
			}
		})
	}
}

// noteRepair counts a block that r has accepted in place of a damaged one.
func (e *Engine) noteRepair(r *replica) {
	e.stats.Repaired++
	r.history.repaired = true
	r.unflushed = true
}

// flushRepairs makes r's repairs durable. No other flush does so while the guest writes nothing.
func (e *Engine) flushRepairs(r *replica) {
	if r.unflushed {
		r.unflushed = false
		e.flushHeir(&catchUp{r: r, live: func() bool { return true }, fail: func(string) { r.unflushed = true }}, func() {})
	}
}

// retryRepairs ends the pauses between rounds, because another replica has become readable.
func (e *Engine) retryRepairs() {
	for _, r := range e.replicas {
		r.damage.after = 0
	}
}

// healing reports whether damaged blocks are being repaired, or the stores have yet to list them.
func (e *Engine) healing() bool {
	return e.now >= e.damageAt || slices.ContainsFunc(e.replicas, func(r *replica) bool { return r.readable() && (r.damage.asked || r.damage.active > 0) })
}

func (e *Engine) beginRepairs(r *replica, list []wire.Entry) {
	d := &r.damage
	switch {
	case len(list) == 0:
		*d = damage{}
		e.resumeMerge(r) // the repair may have preceded the failure
	case len(list) > d.listed || e.now >= d.after:
		d.skip %= len(list)
		d.queue, d.listed, d.repaired, d.failed = slices.Concat(list[d.skip:], list[:d.skip]), len(list), 0, 0
		e.continueRepairs(r)
	}
}

// continueRepairs starts with one block at a time, because each may keep a failing disk busy for seconds.
func (e *Engine) continueRepairs(r *replica) {
	d := &r.damage
	for len(d.queue) > 0 && d.active <= d.repaired && d.active+d.failed < damageBatch && r.readable() && e.state == Serving {
		bad := d.queue[0]
		d.queue = d.queue[1:]
		d.active++
		e.healBlock(r, bad)
	}
}

// healed accounts for the end of one block's repair. status.Poison means that no replica has the block.
func (e *Engine) healed(r *replica, result status.Kind) {
	d := &r.damage
	switch d.active--; result {
	case status.OK:
		d.repaired++
		e.noteRepair(r)
	case status.Poison:
		d.skip++
	default:
		d.failed++
		d.skip++
	}
	if e.continueRepairs(r); d.active > 0 {
		return
	}
	if d.pause = min(max(2*d.pause, damageEvery/2), damagePauseMax); d.repaired > 0 {
		d.pause, e.damageAt = 0, e.now // a list has a limited length, so there may be more
		e.resumeMerge(r)
	}
	d.queue, d.after = nil, e.now+d.pause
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
	e.healFrom(r, bad, append(sources, healSource{r, bad.Layer}), status.Poison)
}

// healFrom tries the sources in turn. result is that of the earlier ones.
func (e *Engine) healFrom(r *replica, bad wire.Entry, sources []healSource, result status.Kind) {
	if len(sources) == 0 {
		e.healed(r, result)
		return
	}
	q := &wire.Request{Kind: wire.Read, Flags: wire.FlagEntries | wire.FlagRaw, Chunk: bad.Chunk, Layer: sources[0].layer, Block: bad.Block, Count: 1}
	e.call(sources[0].r, q, func(rep *wire.Reply) {
		good := rep.Status == status.OK && len(rep.Entries) == 1 && len(rep.Data) == ids.BlockSize && rep.Entries[0].Version == bad.Version &&
			entriesMatch(e.volume, q, rep.Entries, rep.Data)
		if !good { // damaged there too, or overwritten meanwhile
			if rep.Status != status.OK && rep.Status != status.Poison {
				result = rep.Status
			}
			e.healFrom(r, bad, sources[1:], result)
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
		e.call(r, fix, func(rep *wire.Reply) { e.healed(r, rep.Status) })
	})
}
