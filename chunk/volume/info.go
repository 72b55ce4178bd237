// This file has the read-only views of an engine's state.

package volume

import (
	"cmp"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
)

// Resting reports whether the engine is idle, with no timer due sooner than in seconds. The driver
// may then reduce Ticks to one every RestingTick.
func (e *Engine) Resting() bool {
	if e.state != Serving || e.openJobs > 0 || e.dirty() || e.throttle.asked != e.throttle.answered ||
		e.freeze != nil || e.reclaim != nil || len(e.heldCopies) > 0 || len(e.relocations.backfills) > 0 {
		return false
	}
	return !slices.ContainsFunc(e.replicas, func(r *replica) bool { return r.busy > 0 || !r.gone && !r.readable() })
}

// RestingTick is the tick interval of an idle engine. It is less than half the default Stall, after
// which an engine assumes that its process was paused.
const RestingTick = 400 * time.Millisecond

// Info is the status of an engine, for display.
type Info struct {
	State     State
	Why       string
	Epoch     ids.Epoch
	Revision  uint64
	Durable   ids.Version
	InFlight  int
	Full      int      // writes in flight that wait for free space
	FullOn    []string // hosts of the stores that are full
	Stats     Stats
	Merging   bool   // a deleted layer is being merged or waits for it
	MergeWhy  string // what it waits for, or why the last merge was abandoned
	Replicas  []ReplicaInfo
	Copies    int    // configured replicas per chunk
	Repairing string // what is being repaired or needs repair; "": nothing
	Healing   bool   // damaged blocks are being looked for or repaired
	Share     Share  // limit imposed to honor other volumes' reservations
	Lost      int    // chunks without an in-sync replica; only a recovery restores them

	Leased time.Duration // end of the read lease, on the engine's clock
	Oldest time.Duration // for how long the oldest request has waited for a store or a chunk

}

// ReplicaInfo is the state of one member.
type ReplicaInfo struct {
	Store       ids.StoreID
	Host, Addr  string
	State       string // in-sync, lost, joining, diverged, out, gone, or origin (holds data of a clone's origin)
	JoinedBytes uint64 // bytes sent by the current or last join

	LeftChunks, AllChunks int           // current join: chunks not compared yet, and the initial number
	Joining               time.Duration // time since the join began to compare chunks

}

// Info returns the engine's current status.
func (e *Engine) Info() Info {
	in := Info{State: e.state, Why: e.why, Epoch: e.epoch, Revision: e.revision, Durable: e.durable,
		InFlight: e.inFlight.len, Stats: e.stats, Merging: e.reclaiming(), MergeWhy: e.mergeWhy(),
		Repairing: e.repairing(), Healing: e.healing() || e.compareDue(), Share: e.throttle.share, Copies: e.copies, Leased: e.leaseTill}
	in.Full, in.FullOn = len(e.full.jobs), e.fullOn()
	if e.State() != e.state {
		in.State, in.Why = e.State(), cmp.Or(e.crypt.why, "unlocking the encryption key")
	}
	if e.crypt.unnamed {
		in.Why = cmp.Or(in.Why, WhyUnnamed)
	}
	var waits string
	if e.state != Ended {
		in.Oldest, waits = e.oldestWait()
	}
	if in.Full == 0 && !slices.ContainsFunc(e.replicas, func(r *replica) bool { return r.inSync && !r.readable() }) { // these explain a wait better
		in.Why = cmp.Or(in.Why, waits)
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

// inSync reports whether an in-sync member holds a committed replica.
func (c *layout) inSync() bool {
	for pos, r := range c.replicas {
		if c.backfills[pos] == nil && r.inSync {
			return true
		}
	}
	return false
}

// State returns the engine's state. An engine that is waiting for keys reports Attaching.
func (e *Engine) State() State {
	if e.state == Serving && e.crypt.locked {
		return Attaching
	}
	return e.state
}

// Top returns the layer that receives writes.
func (e *Engine) Top() ids.LayerID { return e.layers.top }

// Size returns the volume's size in bytes.
func (e *Engine) Size() uint64 { return e.size }

// Replica returns the store, host and address of member i, so that the driver can connect to it.
func (e *Engine) Replica(i int) ReplicaInfo {
	r := e.replicas[i]
	return ReplicaInfo{Store: r.store, Host: r.host, Addr: r.addr, State: r.stateName()}
}

// Extent is a run of bytes that are all allocated or all unallocated.
type Extent struct {
	Len  uint64
	Hole bool
}

// Extents describes [off, off+n) according to the chunk map: a hole is a range whose chunk was
// never allocated. It never reports a hole where a write may have stored data.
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
