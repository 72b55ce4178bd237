// This file checks that a tenant is charged for exactly the chunks that hold data.

package sim

import (
	"slices"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/runset"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// tenant creates the volume's tenant in a run with a quota, and returns its name. The quota is never
// reached.
func (w *world) tenant() string {
	if !w.shape.quota {
		return ""
	}
	op := &pb.SetTenant{Tenant: "tenant", PhysicalQuotaBytes: 1 << 40}
	w.operator.do(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: op}}, func() {})
	return op.Tenant
}

// sentToCharged checks that the current writer sends data only to charged chunks.
func (c *checker) sentToCharged(q *wire.Request) {
	if !c.w.shape.quota || q.Kind != wire.Write {
		return
	}
	v := state.VolumeByID(c.w.meta.kv, uint64(q.Volume))
	for _, ch := range state.Chunks(c.w.meta.kv, v.GetId()) {
		if ch.Id == uint64(q.Chunk) && v.Epoch == uint32(q.Version.Epoch()) && runset.Decode(v.EmptyRuns).Has(ch.Index) {
			c.w.violate("quota", "data is sent to chunk %d of volume %s, which is not charged", ch.Index, v.Name)
		}
	}
}

// chargesChanged checks that a committed command has exempted no chunk that has data.
func (c *checker) chargesChanged(op *pb.ChargeChunks) {
	if op == nil || op.VolumeId != c.w.meta.volume().GetId() {
		return
	}
	c.w.reached["chunk emptied"] += len(op.Empty)
	c.w.reached["empty chunk written"] += len(op.Wanted)
	c.w.reached["data found in an empty chunk"] += len(op.Filled)
	for _, ch := range c.w.meta.chunks() {
		if slices.ContainsFunc(op.Empty, func(e *pb.Chunk) bool { return e.Id == ch.Id }) && c.replicasWithData(ch) == len(ch.Stores) {
			c.w.violate("quota", "chunk %d is reported as empty, but all its replicas have data", ch.Index)
		}
	}
}

// replicasWithData counts the replicas that list a data block of a chunk to the serving writer.
func (c *checker) replicasWithData(ch *pb.Chunk) (count int) {
	a := c.w.operator.serving()
	for _, n := range c.w.nodes {
		if a == nil || !holds(ch, n) || !n.up() {
			continue
		}
		rep := n.ask(a, &wire.Request{Kind: wire.List, Volume: a.id, Epoch: ids.Epoch(a.epoch), Chunk: ids.ChunkID(ch.Id), Count: chunkBlocks})
		if rep.Status == status.OK && slices.ContainsFunc(rep.Entries, func(e wire.Entry) bool { return e.Kind == wire.EntryData }) {
			count++
		}
	}
	return count
}

// chargesSettle waits until the accounting of a healthy cluster matches its stores.
func (c *checker) chargesSettle() {
	w := c.w
	if !w.shape.quota {
		return
	}
	wrong := func(ch *pb.Chunk) bool {
		return ch.Index != uint32(ids.HeaderChunk) && runset.Decode(w.meta.volume().EmptyRuns).Has(ch.Index) != (c.replicasWithData(ch) == 0)
	}
	if !w.runUntil(w.now+healWithin, func() bool { return !slices.ContainsFunc(w.meta.chunks(), wrong) }) {
		w.violate("quota", "the uncharged chunks %v are not those without data", runset.Decode(w.meta.volume().EmptyRuns))
	}
}
