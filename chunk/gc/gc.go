// Package gc is the garbage collector of a store: it determines which data the store must drop
// permanently.
//
// A Round asks metadata for removed volumes, for replicas that no chunk map refers to any more
// (orphans), and for layers that no snapshot needs, and turns the answers into store requests. It
// performs no I/O itself, so a host and the simulator run the same steps.
package gc

import (
	"slices"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// atOnce is the maximum number of volumes in one query, which also limits the size of the reply.
const atOnce = 2048

// Do tells the caller what to do next. Every field that is set should be started at once. If none
// is set, the round is waiting for replies.
type Do struct {
	Ask    *pb.QueryRequest // send to metadata, and pass the reply to Answered
	Drop   []*wire.Request  // send to the store, and pass the replies to Dropped
	Report *pb.Command      // commit in metadata, then call Reported
	Over   bool
}

type stage int

const (
	askRemoved stage = iota
	askOrphans
	askLayers
	ended
)

// Round is one garbage collection pass over one store. It is not safe for concurrent use.
type Round struct {
	store ids.StoreID
	held  []uint64 // volumes of which the store has data
	asked int      // how many of held were queried in this stage
	stage stage

	orphans []*pb.ChunkCopy // being dropped, indexed by request ID
	dropped []*pb.ChunkCopy // durably dropped, not reported yet
	open    int             // outstanding requests
	err     error
}

// Begin starts a round over the volumes of which a store has data.
func Begin(store ids.StoreID, held []ids.VolumeID) (*Round, Do) {
	r := &Round{store: store}
	for _, v := range held {
		r.held = append(r.held, uint64(v))
	}
	slices.Sort(r.held)
	return r, r.next()
}

// Err returns the first error from the store, which ended the round early, or nil.
func (r *Round) Err() error { return r.err }

// next returns the next query.
func (r *Round) next() Do {
	if r.err != nil {
		r.stage = ended
	}
	if r.asked == len(r.held) && (r.stage == askRemoved || r.stage == askLayers) {
		r.stage, r.asked = r.stage+1, 0
	}
	switch r.stage {
	case askOrphans:
		return Do{Ask: &pb.QueryRequest{Q: &pb.QueryRequest_Waste{Waste: r.store[:]}}}
	case ended:
		return Do{Over: true}
	}
	some := r.held[r.asked:min(r.asked+atOnce, len(r.held))]
	r.asked += len(some)
	if r.stage == askRemoved {
		return Do{Ask: &pb.QueryRequest{Q: &pb.QueryRequest_Gone{Gone: &pb.GoneVolumes{VolumeIds: some}}}}
	}
	return Do{Ask: &pb.QueryRequest{Q: &pb.QueryRequest_LayersOf{LayersOf: &pb.LayersOf{VolumeIds: some}}}}
}

// Answered handles metadata's reply to the last query.
func (r *Round) Answered(rep *pb.QueryReply) Do {
	var reqs []*wire.Request
	switch r.stage {
	case askRemoved:
		for _, id := range rep.Gone {
			reqs = append(reqs, &wire.Request{Kind: wire.Drop, Volume: ids.VolumeID(id)})
		}
	case askOrphans:
		r.orphans = rep.Waste
		if len(r.orphans) == 0 { // orphans are queried until there are none left
			r.stage = askLayers
		}
		for _, c := range r.orphans {
			reqs = append(reqs, &wire.Request{Kind: wire.Drop, Volume: ids.VolumeID(c.VolumeId), Chunk: ids.ChunkID(c.ChunkId)})
		}
	case askLayers: // the store drops the layers that are not in the list
		for _, v := range rep.Layers {
			reqs = append(reqs, &wire.Request{Kind: wire.Layers, Volume: ids.VolumeID(v.VolumeId), Layer: ids.LayerID(v.Last), Entries: volume.LayerEntries(v)})
		}
	}
	if len(reqs) == 0 {
		return r.next()
	}
	for i, q := range reqs { // no writer's epoch overrides metadata's decision
		q.ID, q.Store, q.Epoch = uint64(i), r.store, ids.MaxEpoch
	}
	r.open = len(reqs)
	return Do{Drop: reqs}
}

// Dropped handles some or all of the store's replies. The store replies only once a drop is
// durable, and nothing is reported before that. Otherwise a chunk could be placed on this store
// again while a crash might still bring back its old replica.
func (r *Round) Dropped(rs []*wire.Reply) Do {
	for _, p := range rs {
		switch {
		case p.Status != status.OK && r.err == nil:
			r.err = p.Err()
		case p.Status == status.OK && r.stage == askOrphans:
			r.dropped = append(r.dropped, r.orphans[p.ID])
		}
	}
	if r.open -= len(rs); r.open > 0 {
		return Do{}
	}
	if len(r.dropped) > 0 {
		return Do{Report: &pb.Command{Op: &pb.Command_DroppedCopies{DroppedCopies: &pb.DroppedCopies{Store: r.store[:], Copies: r.dropped}}}}
	}
	return r.next()
}

// Reported continues the round after a report was committed.
func (r *Round) Reported() Do {
	r.dropped = nil
	return r.next()
}
