// This file has what a transfer tries before it gives a target poison for a block that no source can
// read. The target may have a copy that is good enough, and the poison would destroy it.

package volume

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// poisonFor returns the entry that stands for a block that cannot be read.
func poisonFor(en wire.Entry) wire.Entry {
	en.Kind, en.Sum, en.Tag = wire.EntryPoison, 0, wire.Tag{}
	return en
}

// retryPoison makes a transfer read the matching blocks that are listed as poison, so that they reach
// its fallback like those that turn out to be bad.
func retryPoison(es []wire.Entry, match func(wire.Entry) bool) {
	for i, en := range es {
		if en.Kind == wire.EntryPoison && match(en) {
			es[i].Kind = wire.EntryData
		}
	}
}

// unflushed reports whether no member knows a write as flushed. If one of them lacks it, it never was.
func (a *reconciliation) unflushed(en wire.Entry) bool {
	return !slices.ContainsFunc(a.members, func(r *replica) bool { return en.Version <= r.durable })
}

// withdraws reports whether an attach gives up a write that none of a transfer's sources can read. An
// intact target proves that it was never acknowledged. Otherwise surviving clients are told of the loss,
// unless the write may only be out of reach for a while on a replica that has kept its power.
func (e *Engine) withdraws(t *transfer, en wire.Entry) bool {
	intact := func(r *replica) bool { return r.intact }
	switch {
	case !e.attach.unflushed(en):
		return false
	case slices.ContainsFunc(t.to, intact):
		return true
	case t.readFailed && slices.ContainsFunc(t.from, intact):
		return false
	}
	e.noneIntact = true
	return true
}

// planOlder plans, one withdrawn write at a time, to give all members the best state that the
// transfer's targets have in its place. Then it continues the attach.
func (e *Engine) planOlder(c *chunk, t *transfer, withdrawn []wire.Entry) {
	a := e.attach
	if len(withdrawn) == 0 {
		a.pending--
		e.nextTransfers()
		return
	}
	if e.lossUnrecorded() {
		a.phase = attachSeal
		return
	}
	bad := withdrawn[0]
	e.askEach(t.to, wire.Request{Kind: wire.List, Chunk: bad.Chunk, Block: bad.Block, Count: 1}, func(reps []*wire.Reply) {
		if !t.live() {
			return
		}
		if i := slices.IndexFunc(reps, func(rep *wire.Reply) bool { return rep.Status != status.OK }); i >= 0 {
			e.attachFailed(t.to[i], reps[i])
			return
		}
		a.plan = append(a.plan, olderCopy(c, t, bad, reps))
		e.planOlder(c, t, withdrawn[1:])
	})
}

// olderCopy takes the targets' listings of a bad block, and returns the copy that replaces it. If one has
// poison for that very write, an earlier attach has given it up, and the others get that too.
func olderCopy(c *chunk, t *transfer, bad wire.Entry, reps []*wire.Reply) *plannedCopy {
	at := place{bad.Layer, bad.Block}
	best := wire.Entry{Chunk: bad.Chunk, Layer: bad.Layer, Block: bad.Block, Kind: wire.EntryHole}
	has := map[*replica]wire.Entry{}
	for i, rep := range reps {
		if has[t.to[i]] = byPlace(rep.Entries)[at]; better(has[t.to[i]], best) {
			best = has[t.to[i]]
		}
	}
	p := &plannedCopy{chunk: c.id, entries: []wire.Entry{best}, final: true}
	for pos, r := range c.replicas {
		switch en, target := has[r]; {
		case target && !better(best, en):
			p.have |= 1 << pos
		case target || best.Version < bad.Version && slices.Contains(t.from, r):
			p.lack |= 1 << pos
		}
	}
	return p
}

// twins finds the data that a target has in one layer and is about to be sent for another, because a
// merge has moved it only on the source. The result is by the source's place.
func twins(sent, target []wire.Entry) map[place]wire.Entry {
	type write struct {
		block   ids.Block
		version ids.Version
	}
	has, out := map[write]wire.Entry{}, map[place]wire.Entry{}
	for _, en := range target {
		if en.Kind == wire.EntryData {
			has[write{en.Block, en.Version}] = en
		}
	}
	for _, en := range sent {
		if twin, ok := has[write{en.Block, en.Version}]; ok && twin.Layer != en.Layer {
			out[place{en.Layer, en.Block}] = twin
		}
	}
	return out
}

// installTwin ends a run of one bad block with the target's own copy of it, which the catch-up is about to
// remove. The sources are repaired from the target once it is in sync.
func (e *Engine) installTwin(t *transfer, bad, twin wire.Entry) {
	r := t.to[0]
	q := &wire.Request{Kind: wire.Read, Flags: wire.FlagEntries | wire.FlagRaw, Chunk: twin.Chunk, Layer: twin.Layer, Block: twin.Block, Count: 1}
	e.call(r, q, func(rep *wire.Reply) {
		switch k := rep.Status; {
		case t.over || !t.live():
			t.over = true
			e.runDone(t)
		case k == status.OK && e.complete(q, []wire.Entry{twin}, rep) && rep.Entries[0].Version == twin.Version:
			en, data := rep.Entries[0], append(bufferFor(rep), rep.Data...)
			en.Layer = bad.Layer
			en.Sum = wire.SealedSum(e.volume, en.Chunk, en.Layer, en.Block, en.Version, data, en.Tag)
			e.install(t, []wire.Entry{en}, data)
		case k == status.OK || k == status.Poison || k == status.Corrupt && !(unreadable(rep) && t.waits(r)):
			e.install(t, []wire.Entry{poisonFor(bad)}, nil)
		default:
			e.runDone(t)
			e.failTransfer(t, r, rep)
		}
	})
}
