// This file runs the stores' garbage collection (chunk/gc) and checks its results.

package sim

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/gc"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

const gcEvery = 700 * time.Millisecond

// keepCollecting schedules the next garbage collection round of a store.
func (n *node) keepCollecting(life int) {
	n.w.after(n.w.span(gcEvery/2, gcEvery), func() {
		switch {
		case n.life != life || !n.up():
		case n.pausedUntil > n.w.now:
			n.keepCollecting(life)
		default:
			r, do := gc.Begin(n.id, n.held())
			n.collect(life, r, do)
		}
	})
}

// collect performs the actions of a round, like collectStore in the host daemon.
func (n *node) collect(life int, r *gc.Round, do gc.Do) {
	on := func(f func() gc.Do) {
		if n.life == life && n.up() {
			n.collect(life, r, f())
		}
	}
	if len(do.Drop) > 0 {
		n.store.Submit(do.Drop, sinkFunc(func(rs []*wire.Reply) {
			n.w.after(0, func() { on(func() gc.Do { return r.Dropped(rs) }) })
		}))
	}
	if do.Report != nil {
		n.w.meta.agent(n.host).do(do.Report, func(_ *pb.Result, err error) {
			if err != nil {
				n.w.violate("P8", "%s cannot report its dropped replicas: %v", n.name, err)
			}
			on(r.Reported)
		})
	}
	if do.Ask != nil {
		if n.w.meta.leader == nil {
			n.keepCollecting(life)
			return
		}
		rep := n.w.meta.forgotten(do.Ask)
		n.w.after(n.w.span(time.Millisecond, 100*time.Millisecond), func() { on(func() gc.Do { return r.Answered(rep) }) })
	}
	if do.Over {
		n.keepCollecting(life) // the next round retries what the store refused
	}
}

// copyKey identifies a chunk's replica on one store.
type copyKey struct{ volume, chunk uint64 }

// forgot records replicas that the metadata considers dropped. Their removal will not be requested
// again.
func (c *checker) forgot(d *pb.DroppedCopies) {
	for _, n := range c.w.nodes {
		for _, x := range d.Copies {
			if bytes.Equal(n.id[:], d.Store) {
				n.forgot[copyKey{x.VolumeId, x.ChunkId}] = true
			}
		}
	}
}

// forgotten checks that a reopened store holds no replica that the metadata considers dropped. Its
// space would leak, and the old content might reappear if the chunk is placed on this store again.
func (c *checker) forgotten(n *node, s *store.Store) {
	kv := c.w.meta.kv
	var at *pb.Volume
	var held []uint64
	for _, k := range slices.SortedFunc(maps.Keys(n.forgot), func(a, b copyKey) int { return cmp.Or(cmp.Compare(a.volume, b.volume), cmp.Compare(a.chunk, b.chunk)) }) {
		if at.GetId() != k.volume {
			var got replySink
			s.Submit([]*wire.Request{{Kind: wire.List, Flags: wire.FlagFrozen, Volume: ids.VolumeID(k.volume)}}, &got)
			at, held = state.VolumeByID(kv, k.volume), got[0].Digests
		}
		wanted := at == nil || state.HasOrphan(kv, n.id[:], k.volume, k.chunk) || slices.ContainsFunc(state.Chunks(kv, k.volume), func(ch *pb.Chunk) bool {
			return ch.Id == k.chunk && (holds(ch, n) || slices.ContainsFunc(ch.Filling, func(f *pb.Filling) bool { return bytes.Equal(f.Store, n.id[:]) }))
		})
		for i := 0; i < len(held) && !wanted; i += 2 { // pairs of a chunk ID and its life number
			if held[i] == k.chunk {
				c.w.violate("P8", "%s holds chunk %d of volume %d again, but the metadata considers it dropped", n.name, k.chunk, k.volume)
			}
		}
	}
}

// held lists the store's volumes, except ballasts.
func (n *node) held() []ids.VolumeID {
	return slices.DeleteFunc(slices.Collect(maps.Keys(n.store.Volumes())), func(id ids.VolumeID) bool { return id >= firstBallast })
}

// forgotten answers the garbage collector's queries.
func (m *meta) forgotten(q *pb.QueryRequest) *pb.QueryReply {
	switch q := q.Q.(type) {
	case *pb.QueryRequest_Gone:
		return &pb.QueryReply{Gone: state.Gone(m.kv, q.Gone.VolumeIds)}
	case *pb.QueryRequest_Waste:
		return &pb.QueryReply{Waste: state.OrphansOf(m.kv, q.Waste)}
	case *pb.QueryRequest_LayersOf:
		return &pb.QueryReply{Layers: state.LayersOf(m.kv, q.LayersOf.VolumeIds)}
	}
	panic("unexpected query from the garbage collector")
}

// sinkFunc adapts a function to wire.Sink.
type sinkFunc func([]*wire.Reply)

// Replies implements wire.Sink.
func (f sinkFunc) Replies(rs []*wire.Reply) { f(slices.Clone(rs)) }
