// This file tests restores of the metadata from a backup, and of stores from recent disk images.

package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

// The metadata is restored from a backup taken before the volume's layers, chunks or replicas
// changed. The volume, its snapshots and its clones must return the last flushed data.
func TestMetadataRestore(t *testing.T) {
	single, sealed := shape{hosts: 3, replicas: 1, flushes: 9, zeros: 10}, three
	sealed.sealed = true
	for _, s := range []scenario{
		{"chunks allocated", single, []Fault{{At: 0, Kind: MetaRestore}, {At: 50, Kind: Snapshot}}},
		{"snapshots taken and merged", sealed, []Fault{{At: 20, Kind: Snapshot}, {At: 80, Kind: MetaRestore}, {At: 120, Kind: Snapshot}, {At: 200, Kind: Remove}}},
		{"a rollback to the oldest snapshot", apart, []Fault{{At: 20, Kind: Snapshot}, {At: 60, Kind: MetaRestore}, {At: 100, Kind: Snapshot}, {At: 220, Kind: RollBack}}},
		{"clones flattened", twins, []Fault{{At: 20, Kind: Snapshot}, {At: 100, Kind: Clone}, {At: 110, Kind: MetaRestore}, {At: 150, Kind: Use}, {At: 240, Kind: Remove}}},
		{"replicas moved", moves, []Fault{{At: 40, Kind: MetaRestore}, {At: 50, Kind: Drain, Host: 1, For: 300 * ms}, {At: 150, Kind: Snapshot}}},
	} {
		t.Run(s.trap, func(t *testing.T) {
			for seed := uint64(1); seed <= 2; seed++ {
				if r := s.run(seed); r.Failure != nil {
					report(t, r)
				} else if r.Stats.Restores != 1 {
					t.Errorf("seed %d: the metadata was not restored", seed)
				}
			}
		})
	}
}

// A group snapshot captures the same instant in both volumes, also after a metadata restore.
func TestGroupSnapshots(t *testing.T) {
	s := scenario{shape: apart, faults: []Fault{{At: 5, Kind: Snapshot}, {At: 60, Kind: Clone}, {At: 70, Kind: MetaRestore}, {At: 120, Kind: GroupSnapshot}, {At: 240, Kind: Remove, Arg: 1}}}
	groups := 0
	for seed := uint64(1); seed <= 4; seed++ {
		r := s.run(seed)
		if groups += r.Stats.Groups; r.Failure != nil {
			report(t, r)
		}
	}
	if groups == 0 {
		t.Error("no group snapshot was taken")
	}
}

// recent is a cluster whose store marks are never renewed, so the marks cannot reveal that an image
// is outdated.
type recent struct {
	*world
	victim *node // not on the writer's host
	image  image
}

func newRecent(sh shape) *recent {
	sh.grace = time.Hour
	r := &recent{world: newWorld(Config{Seed: 1, Steps: 200, Faults: []Fault{}, shape: &sh})}
	for _, n := range r.nodes {
		n.markedAt = time.Hour
	}
	r.boot()
	r.expect("the load is over", r.load.over)
	r.write(0)
	r.victim = r.other(func(n *node) bool { return holds(r.meta.chunks()[0], n) })
	return r
}

func (r *recent) other(match func(*node) bool) *node {
	return r.nodes[slices.IndexFunc(r.nodes, func(n *node) bool { return n != r.operator.serving().g.node && match(n) })]
}

// write overwrites a window and then advances the stores' durable versions past that write.
func (r *recent) write(win int) {
	r.expect("the volume is served", func() bool { return r.operator.serving() != nil && r.load.idle() })
	for _, w := range []window{windows[win], {first: windows[0].first, count: 1}, {first: windows[0].first, count: 1}} {
		o := r.operator.serving().client.submit(&volume.Op{Kind: volume.OpWrite, FUA: true, Off: w.first * ids.BlockSize, Len: w.count * ids.BlockSize}, true)
		r.expect("a write is answered", func() bool { return o.over })
	}
}

func (r *recent) takeImage() {
	r.image = image{mem: r.victim.disk.mem.Crash(0, 100)}
}

func (r *recent) snapshot() {
	r.operator.snapshot()
	r.expect("the snapshot is taken", func() bool { return r.stats.Snapshots > 0 && r.healthy() })
}

// putBack kills the victim and restarts it from the image.
func (r *recent) putBack() {
	n := r.victim
	n.kill()
	n.disk.mem = r.image.mem
	clear(n.forgot)
	n.start()
	r.expect("the store is back", n.up)
}

func (r *recent) verdict(t *testing.T) {
	t.Helper()
	r.converge("after an image was put back")
	r.everythingRead()
	if r.endProcesses(); r.failed != nil {
		t.Errorf("%s: %s", r.failed.Guarantee, r.failed.Text)
	}
}

// A store is restored from an image taken just before it acknowledged a change whose loss an attach
// would not detect. It must be marked out of sync before it serves anything, including snapshot
// reads.
func TestRecentImageIsOutOfSync(t *testing.T) {
	for name, since := range map[string]func(r *recent){
		"merge": func(r *recent) {
			r.snapshot()
			r.write(0) // so much that the merge is not deferred
			r.takeImage()
			r.operator.remove(r.check.snaps[0])
			r.expect("the layer is merged", func() bool { return r.stats.Merged > 0 })
		},
		"snapshot": func(r *recent) {
			r.takeImage()
			r.write(1)
			r.snapshot()
		},
		"backfill": func(r *recent) {
			c, from := r.meta.chunks()[0], r.victim
			r.victim = r.nodes[slices.IndexFunc(r.nodes, func(n *node) bool { return !holds(c, n) })]
			r.takeImage()
			r.operator.serving().step(&volume.Hints{Moves: []*pb.ChunkWish{{Index: c.Index, From: from.id[:], To: r.victim.id[:]}}})
			r.expect("the chunk has moved", func() bool { return r.stats.Moves > 0 })
		},
		"join": func(r *recent) {
			r.victim.kill()
			r.write(0)
			r.victim.start()
			r.expect("the store is back", r.victim.up)
			r.takeImage()
			r.converge("to join")
		},
		"repair": func(r *recent) {
			a := r.operator.serving()
			c := ids.ChunkID(r.meta.chunks()[0].Id)
			r.victim.ask(a, &wire.Request{Kind: wire.Install, Volume: a.id, Epoch: ids.Epoch(a.epoch), Chunk: c, Limit: ids.MaxVersion, // a lost write
				Entries: []wire.Entry{{Chunk: c, Block: ids.Block(windows[0].first + 1)}}})
			r.write(2)
			r.takeImage()
			revision := r.meta.volume().Revision
			r.expect("the repair is committed", func() bool { return a.e.Stale() > 0 && r.meta.volume().Revision > revision })
		},
		"detach": func(r *recent) {
			r.takeImage()
			r.write(0)
			r.operator.rolling = true
			r.operator.serving().step(&volume.Detach{})
			r.expect("the volume is detached", func() bool { return r.meta.volume().HolderSession == "" })
			r.operator.rolling = false
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRecent(shape{hosts: 4, replicas: 3, flushes: 9})
			since(r)
			for _, g := range r.gates {
				g.kill()
			}
			r.putBack()
			if m := r.meta.member(r.victim); m.GetInSync() {
				t.Errorf("%s is in sync", r.victim.name)
			}
			for _, g := range r.gates {
				g.start()
			}
			r.verdict(t)
		})
	}
}

// A store is restored while its writer is waiting for it. Only the writer knows how far the store
// had advanced.
func TestRecentImageReturnsToItsWriter(t *testing.T) {
	r := newRecent(apart)
	r.takeImage()
	r.write(0)
	r.victim.kill()
	r.other(func(n *node) bool { return n != r.victim }).pausedUntil = r.now + 500*ms // no exclusion meanwhile
	r.putBack()
	r.verdict(t)
}

// A store is restored to its state before the first flush of a volume that it has just joined. It
// has no durable version from which the attach could tell what it lacks.
func TestRecentImageOfANewMember(t *testing.T) {
	r := &recent{world: newWorld(Config{Seed: 1, Steps: 200, Faults: []Fault{}, shape: &shape{hosts: 3, replicas: 3, flushes: 9, grace: time.Hour}})}
	for _, n := range r.nodes {
		n.markedAt = time.Hour
	}
	r.boot()
	r.victim = r.nodes[2]
	r.takeImage()
	r.expect("the load is over", r.load.over)
	r.write(0)
	for _, g := range r.gates {
		g.kill()
	}
	r.putBack()
	for _, g := range r.gates {
		g.start()
	}
	r.verdict(t)
}
