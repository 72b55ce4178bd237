// This file derives the status of hosts and stores from heartbeats, and places new chunks.

package leader

import (
	"bytes"
	"math"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// growth is a store's recent fill rate: an exponential moving average in which a sample that is
// fillMemory old has about a third of the weight of a new one.
type growth struct {
	began, at time.Duration
	used      uint64
	rate      float64 // bytes per second
}

const (
	fillMemory = 30 * time.Minute
	fillStep   = 10 * time.Second // minimum interval between samples
)

func (f *growth) note(used uint64, now time.Duration) {
	d := now - f.at
	if d < fillStep {
		return
	}
	rate := (float64(used) - float64(f.used)) / d.Seconds()
	weight := 1 - math.Exp(-d.Seconds()/min(fillMemory, now-f.began).Seconds())
	f.rate += (rate - f.rate) * weight
	f.used, f.at = used, now
}

// filling returns a store's fill rate and the period over which it was observed.
func (t *Term) filling(id []byte) (rate float64, over time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if f := t.growth[string(id)]; f != nil {
		return f.rate, f.at - f.began
	}
	return 0, 0
}

// storeUp returns a store's usage, and whether its host is up and the store is healthy as far as is
// known. A full store counts as up, because callers must not wait for it.
func storeUp(b *beat, up bool, id []byte) (*pb.StoreUsage, bool) {
	if b == nil {
		return nil, up
	}
	u := b.usage[string(id)]
	return u, up && reason.StoreWorks(u)
}

// Hosts returns every host and its stores, with their status from heartbeats.
func (t *Term) Hosts(kv state.KV, now time.Duration) []*pb.HostState {
	stores := map[string][]*pb.Store{}
	for _, s := range state.Stores(kv) {
		stores[s.Host] = append(stores[s.Host], s)
	}
	var out []*pb.HostState
	for _, h := range state.Hosts(kv) {
		b, up := t.host(h.Name, now)
		hs := &pb.HostState{Host: h, Up: up, LastSeenMs: -1, GuardSilentMs: t.guardSilent(h.Name).Milliseconds()}
		if b != nil {
			hs.LastSeenMs = (now - b.at).Milliseconds()
		}
		if !up {
			hs.ToldUnixNs = t.saidSilent(h.Name)
			hs.Stopped = t.stopped(h.Name, b)
		}
		for _, s := range stores[h.Name] {
			u, sup := storeUp(b, up, s.Id)
			rate, over := t.filling(s.Id)
			hs.Stores = append(hs.Stores, &pb.StoreState{Store: s, Usage: u, Up: sup, FillBytesPerSecond: rate, WatchedMs: over.Milliseconds()})
		}
		out = append(out, hs)
	}
	return out
}

// place chooses the stores for the new chunks of an allocation. Indices that already have a chunk
// keep it. An allocation that the state machine will refuse anyway is left unchanged.
func (t *Term) place(kv state.KV, op *pb.Allocate, now time.Duration) error {
	op.Chunks = nil
	v := state.VolumeByID(kv, op.VolumeId)
	if v == nil || len(op.Indices) > state.MaxIndices {
		return nil
	}
	var missing []uint32
	seen := map[uint32]bool{}
	for _, ix := range op.Indices {
		if !seen[ix] && state.ChunkAt(kv, v.Id, ix) == nil {
			missing = append(missing, ix)
		}
		seen[ix] = true
	}
	if len(missing) == 0 {
		return nil
	}
	views, err := spareForGuests(kv, v, storesToMeasure(kv, v, t.storeViews(kv, v, now)))
	if err != nil {
		return err
	}
	places, err := t.cfg.Placer.PlaceChunks(ChunkRequest{Volume: ids.VolumeID(v.Id), Count: len(missing), Replicas: int(v.Replicas),
		ChunkBytes: v.ChunkBytes, PreferHost: op.PreferHost, Stores: views, Layouts: state.SomeLayouts(kv, v.Id)})
	if err != nil {
		return err
	}
	if len(places) != len(missing) {
		return status.Errorf(status.Internal, "the placer returned %d placements for %d chunks", len(places), len(missing))
	}
	t.notePlaced(views, places)
	t.use(op.VolumeId, missing, now)
	for i, stores := range places {
		c := &pb.Chunk{Index: missing[i]}
		for _, id := range stores {
			c.Stores = append(c.Stores, bytes.Clone(id[:]))
		}
		op.Chunks = append(op.Chunks, c)
	}
	return nil
}

// inUse returns a store's used bytes for placement. A store that has no space for new blocks is
// reported as full enough to receive no new chunks.
func inUse(u *pb.StoreUsage) uint64 {
	open := u.GetCapacityBytes() - u.GetCapacityBytes()/20
	switch {
	case u.GetCondition() == pb.StoreUsage_NO_SPACE || u != nil && u.RoomBytes != nil && *u.RoomBytes == 0:
		return max(u.LiveBytes, open)
	case u.GetRoomBelow(), u.GetRoomMemory():
		return max(u.LiveBytes, open-min(*u.RoomBytes, open))
	}
	return u.GetLiveBytes() + u.GetHeldBytes()
}

// storeViews returns the stores as placement sees them, for chunks of v. Retired stores and those
// of drained hosts are included as a last resort.
func (t *Term) storeViews(kv state.KV, v *pb.Volume, now time.Duration) []StoreView {
	hosts := map[string]*pb.Host{}
	for _, h := range state.Hosts(kv) {
		hosts[h.Name] = h
	}
	members := map[string]*pb.Member{}
	for _, m := range v.Members {
		members[string(m.Store)] = m
	}
	var out []StoreView
	for _, st := range state.Stores(kv) {
		id, err := ids.StoreIDFromBytes(st.Id)
		h, m := hosts[st.Host], members[string(st.Id)]
		if err != nil || h == nil {
			continue
		}
		b, up := t.host(st.Host, now)
		u, sup := storeUp(b, up, st.Id)
		view := StoreView{ID: id, Host: st.Host, Domain: state.Label(h, v.Domain), Up: sup, SlowIO: u.GetSlowIo(), Space: t.space(b, st.Id, v),
			Member: m != nil, InSync: m.GetInSync(), CapacityBytes: st.CapacityBytes, UsedBytes: inUse(usageFor(v, u)), Slow: state.ClassOf(st) == state.ClassSlow, Drained: state.TakesNothing(h) || st.Retired}
		if c := u.GetCapacityBytes(); c > 0 {
			view.CapacityBytes = c
		}
		if u.GetTableFull() && m == nil { // it would refuse this volume
			view.UsedBytes = max(view.UsedBytes, view.CapacityBytes)
		}
		out = append(out, view)
	}
	return out
}
