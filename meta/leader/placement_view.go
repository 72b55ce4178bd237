// This file builds the view of the cluster that the Placer works on.

package leader

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// picture builds the cluster view for one call of the placer, without the hosts in except.
func (t *Term) picture(kv state.KV, now time.Duration, except []string) *Picture {
	not := map[string]bool{}
	for _, h := range except {
		not[h] = true
	}
	p := &Picture{NowMs: t.cfg.Today(now) / 1e6, VMs: state.VMs(kv), Policy: state.PlacementOf(kv)}
	p.Chunks = func(vm *pb.VM) []ChunkView { return t.chunkViews(kv, vm, now) }
	p.Running, p.FailedMoves = t.runningVM, t.attempts.failed
	p.Stays = func(vm *pb.VM) bool { return !t.attempts.due(vm.Name, now) }
	p.Overhead = func(vm *pb.VM) uint64 { return state.Overhead(kv, vm) }
	p.PauseObstacle = func(vm *pb.VM, to string) string { return state.PauseObstacle(kv, vm, to) }
	p.Keys = func(vm *pb.VM) []string { return state.KeysOfDisks(kv, vm) }
	t.mu.Lock()
	quiet := t.quiet
	t.mu.Unlock()
	for _, h := range t.Hosts(kv, now) {
		p.KVM = p.KVM || cpuspec.HasKVM(h.Host.Platform)
		if !not[h.Host.Name] {
			lives := !state.Guarded(h.Host) || h.Host.Lost < h.Host.Epoch && quiet[h.Host.Name] == 0
			host, shuttingDown := t.forVMs(h.Host, now)
			p.Hosts = append(p.Hosts, HostView{Host: host, ShuttingDown: shuttingDown, Up: h.Up && lives, FreeBytes: freeOn(h)})
		}
	}
	return p
}

func freeOn(h *pb.HostState) (sum uint64) {
	for _, s := range h.Stores {
		if s.Up && !s.Store.Retired {
			sum += s.Usage.GetCapacityBytes() - min(s.Usage.GetCapacityBytes(), s.Usage.GetLiveBytes())
		}
	}
	return sum
}

// chunkViews returns a VM's chunks with their known heat.
func (t *Term) chunkViews(kv state.KV, vm *pb.VM, now time.Duration) (out []ChunkView) {
	for _, name := range append([]string{vm.Volume}, vm.Disks...) {
		v := state.VolumeByName(kv, name)
		if v == nil {
			continue
		}
		at, heat := inSyncHosts(v), t.heatOf(v.Id, now)
		for _, c := range someChunks(kv, v, heat) {
			out = append(out, t.usedChunk(v, c, at, heat[c.Index]))
		}
		out = append(out, t.originViews(kv, v, now)...)
	}
	return out
}

// originViews returns the chunks that a clone reads through. A copy in the image cache counts like a replica.
func (t *Term) originViews(kv state.KV, clone *pb.Volume, now time.Duration) (out []ChunkView) {
	visible := clone.SizeBytes
	for v := clone; v.Origin != nil; {
		visible = min(visible, v.Origin.SizeBytes)
		if v = state.VolumeByID(kv, v.Origin.VolumeId); v == nil {
			break
		}
		at := inSyncHosts(v)
		heat, cached := t.originHeatOf(clone.Id, v.Id, now)
		for _, c := range someChunks(kv, v, heat) {
			if uint64(c.Index)*v.ChunkBytes >= visible {
				break
			}
			view := chunkView(v, c, at)
			view.Read, view.Shared = float64(heat[c.Index].GetRead()), true
			if view.Read > 0 && clone.HolderHost != "" && slices.Contains(cached, c.Index) && !slices.Contains(view.Hosts, clone.HolderHost) {
				view.Hosts = append(view.Hosts, clone.HolderHost)
			}
			out = append(out, view)
		}
	}
	return out
}

// inSyncHosts maps each in-sync member of a volume to its host.
func inSyncHosts(v *pb.Volume) map[string]string {
	at := map[string]string{}
	for _, m := range v.Members {
		if m.InSync {
			at[string(m.Store)] = m.Host
		}
	}
	return at
}

// usedChunk is chunkView with the chunk's heat, which may be nil, and its pending move.
func (t *Term) usedChunk(v *pb.Volume, c *pb.Chunk, at map[string]string, heat *pb.ChunkHeat) ChunkView {
	view := chunkView(v, c, at)
	view.Read, view.Write = float64(heat.GetRead()), float64(heat.GetWrite())
	if t.relocations.pending(v.Id, c.Index) {
		view.Settled, view.Moving = false, true
	}
	return view
}

// chunksLooked limits the chunks of one volume that placement examines. A volume may have 16
// million.
const chunksLooked = 1 << 14

// someChunks returns a volume's first chunksLooked chunks, and the later ones that have heat.
func someChunks(kv state.KV, v *pb.Volume, heat map[uint32]*pb.ChunkHeat) []*pb.Chunk {
	out := state.ChunksFrom(kv, v.Id, 0, chunksLooked)
	if len(out) < chunksLooked {
		return out
	}
	last := out[len(out)-1].Index
	for _, i := range slices.Sorted(maps.Keys(heat)) {
		if i <= last {
			continue
		}
		if c := state.ChunkAt(kv, v.Id, i); c != nil {
			out = append(out, c)
		}
	}
	return out
}

// chunkView converts a chunk. at maps each in-sync member to its host.
func chunkView(v *pb.Volume, c *pb.Chunk, at map[string]string) ChunkView {
	view := ChunkView{Volume: v.Id, Name: v.Name, Index: c.Index, Domain: v.Domain, Bytes: v.ChunkBytes, Settled: len(c.Filling) == 0, Moving: len(c.Filling) > 0}
	for _, b := range c.Stores {
		h := at[string(b)]
		id, err := ids.StoreIDFromBytes(b)
		if h == "" || err != nil {
			view.Settled = false
			if i := slices.IndexFunc(v.Members, func(m *pb.Member) bool { return string(m.Store) == string(b) }); i >= 0 && err == nil {
				view.Offline = append(view.Offline, Replica{id, v.Members[i].Host})
			}
			continue
		}
		view.Hosts, view.Stores = append(view.Hosts, h), append(view.Stores, id)
	}
	return view
}

// pictureWithStores is like picture, but also includes stores and volume samples.
func (t *Term) pictureWithStores(kv state.KV, now time.Duration) *Picture {
	p := t.picture(kv, now, nil)
	p.Clients = t.clientStandIns(kv)
	p.Hot = func(vm *pb.VM) bool {
		return slices.ContainsFunc(append([]string{vm.Volume}, vm.Disks...), func(name string) bool {
			v := state.VolumeByName(kv, name)
			return v != nil && t.heatOf(v.Id, now) != nil
		})
	}
	p.Stores = slices.DeleteFunc(t.storeViews(kv, &pb.Volume{}, now), func(s StoreView) bool { return s.Drained || s.SlowIO })
	t.relocations.used(p.Stores)
	sample := sync.OnceValue(func() []VolumeView {
		vs := t.relocations.sample(kv)
		for _, v := range vs {
			t.warmth(&v, now)
		}
		return vs
	})
	p.Sample, p.Stored = sample, func() []VolumeView { return t.stored(kv, p.Stores, sample, now) }
	return p
}
