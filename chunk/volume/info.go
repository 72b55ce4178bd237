package volume

import (
	"cmp"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
)

// Resting reports whether nothing waits for time to pass but what is due in seconds: a Tick
// may then come every RestingTick only.
func (e *Engine) Resting() bool {
	if e.state != Serving || e.openJobs > 0 || e.dirty() || e.throttle.asked != e.throttle.answered ||
		e.freeze != nil || e.reclaim != nil || len(e.heldCopies) > 0 || len(e.relocations.backfills) > 0 {
		return false
	}
	return !slices.ContainsFunc(e.replicas, func(r *replica) bool { return r.busy > 0 || !r.gone && !r.readable() })
}

// RestingTick is less than half of the default Stall, after which an engine thinks that its
// process stood still.
const RestingTick = 400 * time.Millisecond

// Info is what people want to know about an engine.
type Info struct {
	State     State
	Why       string
	Epoch     ids.Epoch
	Revision  uint64
	Durable   ids.Version
	InFlight  int
	Full      int      // writes in flight that wait for room
	FullOn    []string // hosts whose stores have none
	Stats     Stats
	Merging   bool   // a deleted layer waits to be merged, or is
	MergeWhy  string // why that was given up the last time
	Replicas  []ReplicaInfo
	Copies    int    // that are wanted of each chunk
	Repairing string // what is being repaired, or ought to be; "": nothing
	Share     Share  // it is held to, for what others are guaranteed
	Lost      int    // chunks without a copy in sync: only a recovery ends that

	Leased time.Duration // until when reads are served without asking anybody, by the engine's clock
}

// ReplicaInfo is the state of one member.
type ReplicaInfo struct {
	Store       ids.StoreID
	Host, Addr  string
	State       string // in-sync, lost, joining, out; origin: of what a clone reads through; gone
	JoinedBytes uint64 // data sent by the running or last join

	LeftChunks, AllChunks int           // of the running join: not compared yet, and at first
	Joining               time.Duration // since it began to compare them
}

// Info returns a picture of the engine.
func (e *Engine) Info() Info {
	in := Info{State: e.state, Why: e.why, Epoch: e.epoch, Revision: e.revision, Durable: e.durable,
		InFlight: e.inFlight.len, Stats: e.stats, Merging: e.reclaiming(), MergeWhy: e.reclaimWhy,
		Repairing: e.repairing(), Share: e.throttle.share, Copies: e.copies, Leased: e.leaseTill}
	in.Full, in.FullOn = len(e.full.jobs), e.fullOn()
	if e.State() != e.state {
		in.State, in.Why = e.State(), cmp.Or(e.crypt.why, "its key is being opened")
	}
	if e.crypt.unnamed {
		in.Why = cmp.Or(in.Why, WhyUnnamed)
	}
	if slices.ContainsFunc(e.replicas, func(r *replica) bool { return !r.inSync && !r.foreign && !r.gone }) {
		for _, l := range e.layoutsInUse() {
			if !l.inSync() {
				in.Lost += l.users
			}
		}
	}
	for _, r := range e.replicas {
		ri := ReplicaInfo{Store: r.store, Host: r.host, Addr: r.addr,
			State: r.stateName(), JoinedBytes: r.joinedBytes}
		if jn := r.join; jn != nil && jn.chunks > 0 {
			ri.LeftChunks, ri.AllChunks, ri.Joining = len(jn.queue)+jn.active, jn.chunks, e.now-jn.began
		}
		in.Replicas = append(in.Replicas, ri)
	}
	return in
}

// inSync reports whether there is a copy that counts on a member in sync.
func (c *layout) inSync() bool {
	for pos, r := range c.replicas {
		if c.backfills[pos] == nil && r.inSync {
			return true
		}
	}
	return false
}

// State returns what the engine is doing. One that waits for keys is attaching.
func (e *Engine) State() State {
	if e.state == Serving && e.crypt.locked {
		return Attaching
	}
	return e.state
}

// Top returns the layer that is written to.
func (e *Engine) Top() ids.LayerID { return e.layers.top }

// Size returns the volume's size in bytes.
func (e *Engine) Size() uint64 { return e.size }

// Replica returns the store, host and address of member i, for the shell that
// connects to it.
func (e *Engine) Replica(i int) ReplicaInfo {
	r := e.replicas[i]
	return ReplicaInfo{Store: r.store, Host: r.host, Addr: r.addr, State: r.stateName()}
}

// Extent is a run of bytes that are all allocated or all not.
type Extent struct {
	Len  uint64
	Hole bool
}

// Extents describes [off, off+n) by the thin map: a hole is what no chunk was
// ever allocated for. It never claims "hole" for what a write may have filled.
func (e *Engine) Extents(off, n uint64) []Extent {
	var out []Extent
	chunkBytes := uint64(e.perChunk) * ids.BlockSize
	for n > 0 {
		step := min(n, chunkBytes-off%chunkBytes)
		i := ids.ChunkIndex(off / chunkBytes)
		ok := e.chunks.at(i) != nil || e.originHas(i)
		if k := len(out); k > 0 && out[k-1].Hole == !ok {
			out[k-1].Len += step
		} else {
			out = append(out, Extent{step, !ok})
		}
		off, n = off+step, n-step
	}
	return out
}
