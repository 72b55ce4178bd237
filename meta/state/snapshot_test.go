package state

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func prepare(v *pb.Volume, current uint32) *pb.Command {
	return &pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: &pb.PrepareSnapshot{VolumeId: v.Id, Epoch: v.Epoch, Current: current}}}
}

func nameCuts(name string, cuts ...*pb.Cut) *pb.Command {
	return &pb.Command{Op: &pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{Name: name, Cuts: cuts}}}
}

func deleteSnap(volume, name string) *pb.Command {
	return &pb.Command{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{Volume: volume, Name: name}}}
}

func cloneOf(volume, snap, name string) *pb.Command {
	return &pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: volume, Snapshot: snap, Name: name}}}
}

func rollback(volume, snap string) *pb.Command {
	return &pb.Command{Op: &pb.Command_RollbackVolume{RollbackVolume: &pb.RollbackVolume{Volume: volume, Snapshot: snap}}}
}

func remove(volume string) *pb.Command {
	return &pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: volume}}}
}

func detachOf(v *pb.Volume) *pb.Command {
	return &pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: v.Id, Epoch: v.Epoch}}}
}

// rejected requires a command to fail with the given kind and words, and to leave the volumes
// unchanged.
func (c *cluster) rejected(cmd *pb.Command, k status.Kind, words ...string) {
	c.t.Helper()
	before := stateOf(c.kv)
	res := c.do(cmd)
	if status.Kind(res.Status) != k {
		c.t.Fatalf("%v: %s %q, want %s", cmd.Op, status.Kind(res.Status), res.Detail, k)
	}
	for _, w := range words {
		if !strings.Contains(res.Detail, w) {
			c.t.Fatalf("%v: %q does not say %q", cmd.Op, res.Detail, w)
		}
	}
	if !maps.Equal(before, stateOf(c.kv)) {
		c.t.Fatalf("%v: refused, and changed the state", cmd.Op)
	}
}

// stateOf returns the raw pairs that describe volumes.
func stateOf(kv KV) map[string]string {
	out := map[string]string{}
	for _, table := range []byte{tVolume, tName, tOrigin} {
		kv.Scan([]byte{table}, nil, func(k, v []byte) bool { out[string(k)] = string(v); return true })
	}
	return out
}

// snap takes a snapshot of an attached volume as its writer does.
func (c *cluster) snap(volume, name string) {
	c.t.Helper()
	v := c.volume(volume)
	cur := v.Top
	c.ok(prepare(v, cur))
	c.ok(nameCuts(name, &pb.Cut{VolumeId: v.Id, Layer: cur, SizeBytes: v.SizeBytes}))
}

func TestSnapshotLifecycle(t *testing.T) {
	c := newCluster(t)
	c.ok(create("v"))
	c.rejected(prepare(c.volume("v"), 0), status.Fenced)
	c.ok(attach("v", "host-1", false))
	c.snap("v", "a")
	c.snap("v", "b")
	v := c.volume("v")
	if v.Top != 2 || v.LastLayer != 2 || len(v.Layers) != 3 || snapshot(v, "a").Id != 0 || snapshot(v, "b").Id != 1 || snapshot(v, "b").SizeBytes != v.SizeBytes {
		t.Fatalf("%+v", v)
	}
	c.rejected(nameCuts("a", &pb.Cut{VolumeId: v.Id, Layer: 2}), status.Exists, "v", "a")
	c.rejected(nameCuts("x", &pb.Cut{VolumeId: v.Id, Layer: 2}), status.Conflict, "aborted")
	c.rejected(deleteSnap("v", "x"), status.NotFound)
	c.ok(deleteSnap("v", "a")) // in the middle of the chain, so it must be merged
	if l := LayerList(c.volume("v")); l.Last != 2 || len(l.Layers) != 3 || !l.Layers[0].Merging || l.Layers[0].Into != 1 || l.Layers[1].Merging {
		t.Fatalf("%+v", l)
	}
	prune := func(layer uint32, rev uint64) *pb.Command {
		return &pb.Command{Op: &pb.Command_PruneLayer{PruneLayer: &pb.PruneLayer{VolumeId: v.Id, Epoch: v.Epoch, Revision: rev, Layer: layer}}}
	}
	c.rejected(prune(0, v.Revision+1), status.Conflict)
	c.rejected(prune(1, v.Revision), status.Conflict, "still in use")
	c.ok(prune(0, v.Revision))
	v = c.volume("v")
	if len(v.Layers) != 2 || layer(v, 1).HasParent {
		t.Fatalf("%+v", v.Layers)
	}
	c.snap("v", "a") // the name is free again
	if v = c.volume("v"); snapshot(v, "a").Id != 2 || v.Top != 3 {
		t.Fatalf("a layer's number was used again: %+v", v.Layers)
	}
}

// A layer is pruned only when every member has merged it.
func TestPruneRefusedWhileMemberOutOfSync(t *testing.T) {
	c := newCluster(t)
	c.ok(create("v"))
	c.ok(attach("v", "host-1", false))
	c.ok(allocate(c.volume("v"), 1, 0))
	c.snap("v", "a")
	c.ok(deleteSnap("v", "a"))
	c.ok(change(c.volume("v"), 2, 0))
	v := c.volume("v")
	cmd := &pb.Command{Op: &pb.Command_PruneLayer{PruneLayer: &pb.PruneLayer{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Layer: 0}}}
	c.rejected(cmd, status.Conflict, "host-2")
	c.ok(change(v, 0, 2))
	c.rejected(cmd, status.Conflict) // stale revision
	cmd.GetPruneLayer().Revision = c.volume("v").Revision
	c.ok(cmd)
}

// Preparing a snapshot is idempotent. A prepared snapshot cannot be named after its epoch has
// ended.
func TestSnapshotAbortedAfterPrepare(t *testing.T) {
	c := newCluster(t)
	c.ok(create("v"))
	c.ok(attach("v", "host-1", false))
	v := c.volume("v")
	for range 2 {
		if res := c.ok(prepare(v, 0)); res.Volume.Top != 1 || res.Volume.LastLayer != 1 {
			t.Fatalf("%+v", res.Volume)
		}
	}
	c.rejected(prepare(v, 7), status.Conflict)
	c.ok(attach("v", "host-2", true))
	c.rejected(nameCuts("a", &pb.Cut{VolumeId: v.Id, Layer: 0}), status.Conflict, "aborted")
	if l := LayerList(c.volume("v")); !l.Layers[0].Merging {
		t.Fatalf("the layer nobody named stays: %+v", l)
	}
	v = c.volume("v")
	c.ok(prepare(v, 1))
	given := nameCuts("", &pb.Cut{VolumeId: v.Id, Layer: 1}, &pb.Cut{VolumeId: v.Id, Layer: 2}, &pb.Cut{VolumeId: 99})
	given.GetNameSnapshots().GiveUp = true
	c.ok(given)
	if got := c.volume("v"); layer(got, 1).State != pb.LayerState_LAYER_STATE_DELETED || layer(got, 2).State != pb.LayerState_LAYER_STATE_OPEN {
		t.Fatalf("given up: %+v", got.Layers)
	}
	c.ok(attach("v", "host-2", true))
	v = c.volume("v")
	c.ok(prepare(v, 2)) // the writer switched layers, but the snapshot was never named
	c.ok(prepare(v, 3))
	if got := c.volume("v"); layer(got, 2).State != pb.LayerState_LAYER_STATE_DELETED || layer(got, 3).State != pb.LayerState_LAYER_STATE_OPEN {
		t.Fatalf("%+v", got.Layers)
	}
}

// A group snapshot is atomic: if one member cannot be named, none is.
func TestSnapshotGroupIsAtomic(t *testing.T) {
	c := newCluster(t)
	var cuts []*pb.Cut
	for _, n := range []string{"v", "w"} {
		c.ok(create(n))
		c.ok(attach(n, "host-1", false))
		v := c.volume(n)
		c.ok(prepare(v, 0))
		cuts = append(cuts, &pb.Cut{VolumeId: v.Id, Layer: 0, SizeBytes: 4096})
	}
	c.rejected(nameCuts("g", cuts[0], cuts[0]), status.Invalid, "twice")
	bad := proto.Clone(cuts[1]).(*pb.Cut)
	bad.Layer = 5
	c.rejected(nameCuts("g", cuts[0], bad), status.Conflict)
	if res := c.ok(nameCuts("g", cuts...)); len(res.Volumes) != 2 || snapshot(c.volume("v"), "g") == nil || snapshot(c.volume("w"), "g") == nil {
		t.Fatalf("%+v", res)
	}
}

func TestClonesProtectTheirParents(t *testing.T) {
	c := newCluster(t)
	c.ok(create("v"))
	c.ok(attach("v", "host-1", false))
	c.snap("v", "gold")
	c.ok(cloneOf("v", "gold", "k"))
	k := c.volume("k")
	if k.SizeBytes != 1<<30 || k.Replicas != 3 || k.Origin.GetLayer() != 0 || k.Id == c.volume("v").Id {
		t.Fatalf("%+v", k)
	}
	c.rejected(cloneOf("v", "gold", "k"), status.Exists)
	c.rejected(cloneOf("v", "none", "l"), status.NotFound)
	c.rejected(deleteSnap("v", "gold"), status.Held, "k")
	c.ok(detachOf(c.volume("v")))
	c.rejected(remove("v"), status.Held, "k")
	// A clone of the clone also protects the volume in the middle.
	c.ok(attach("k", "host-2", false))
	c.snap("k", "s")
	c.ok(cloneOf("k", "s", "l"))
	if o := Origins(c.kv, c.volume("l")); len(o) != 2 || o[0].Volume.Name != "k" || o[1].Volume.Name != "v" || o[1].Layer != 0 {
		t.Fatalf("%+v", o)
	}
	k = c.volume("k")
	flat := func(v *pb.Volume) *pb.Command {
		return &pb.Command{Op: &pb.Command_FlattenVolume{FlattenVolume: &pb.FlattenVolume{VolumeId: v.Id, Epoch: v.Epoch}}}
	}
	c.rejected(flat(k), status.Held, "s")
	c.rejected(deleteSnap("k", "s"), status.Held, "l")
	c.ok(attach("l", "host-3", false))
	c.ok(flat(c.volume("l")))
	c.ok(deleteSnap("k", "s"))
	c.ok(flat(k))
	c.ok(deleteSnap("v", "gold"))
	c.ok(remove("v"))
	c.ok(detachOf(c.volume("l")))
	c.ok(remove("l"))
	for i := range MaxCloneDepth + 2 {
		c.ok(attach("k", "host-2", true))
		c.snap("k", fmt.Sprint("d", i))
		if i == 0 {
			c.ok(cloneOf("k", "d0", "c0"))
			continue
		}
		from := fmt.Sprint("c", i-1)
		c.ok(attach(from, "host-2", true))
		c.snap(from, "s")
		if i == MaxCloneDepth {
			c.rejected(cloneOf(from, "s", "deep"), status.TooBig)
			break
		}
		c.ok(cloneOf(from, "s", fmt.Sprint("c", i)))
	}
}

func TestRollback(t *testing.T) {
	c := newCluster(t)
	c.ok(create("v"))
	c.ok(attach("v", "host-1", false))
	c.snap("v", "a")
	c.ok(&pb.Command{Op: &pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{Volume: "v", SizeBytes: 2 << 30}}})
	c.snap("v", "b")
	c.rejected(rollback("v", "a"), status.Held, "host-1")
	c.ok(detachOf(c.volume("v")))
	c.rejected(rollback("v", "c"), status.NotFound)
	c.ok(rollback("v", "a"))
	v := c.volume("v")
	if v.SizeBytes != 1<<30 || v.Top != 3 || layer(v, 3).Parent != 0 || layer(v, 2) != nil || snapshot(v, "b") == nil {
		t.Fatalf("%+v", v)
	}
	c.rejected(&pb.Command{Op: &pb.Command_ShrinkVolume{ShrinkVolume: &pb.ShrinkVolume{VolumeId: v.Id, Epoch: v.Epoch, SizeBytes: 1 << 29}}}, status.Held, "snapshot a", "delete it")
	c.ok(rollback("v", "b"))
	if v = c.volume("v"); v.SizeBytes != 2<<30 || layer(v, 4).Parent != 1 || len(v.Layers) != 3 {
		t.Fatalf("%+v", v)
	}
}

// A volume can have 59 snapshots plus its top layer, and a clone can have 15 ancestors. One more is
// refused with an error that explains what to do, and the existing ones keep working.
func TestSnapshotAndCloneLimits(t *testing.T) {
	c := newCluster(t)
	c.ok(create("v"))
	c.ok(attach("v", "host-1", false))
	for i := range 59 {
		c.snap("v", fmt.Sprint("s", i))
	}
	v := c.volume("v")
	c.rejected(prepare(v, v.Top), status.TooBig, "59 snapshots", "delete some")
	c.ok(deleteSnap("v", "s7"))
	c.rejected(prepare(v, v.Top), status.TooBig, "merged") // its layer is still there
	v = c.volume("v")
	c.ok(&pb.Command{Op: &pb.Command_PruneLayer{PruneLayer: &pb.PruneLayer{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Layer: 7}}})
	c.snap("v", "one-more")

	c.ok(create("c0"))
	for i := range 15 {
		name := fmt.Sprint("c", i)
		c.ok(attach(name, "host-1", false))
		c.snap(name, "s")
		c.ok(cloneOf(name, "s", fmt.Sprint("c", i+1)))
	}
	if n := len(Origins(c.kv, c.volume("c15"))); n != 15 {
		t.Fatalf("the last clone reads through %d others", n)
	}
	c.ok(attach("c15", "host-1", false))
	c.snap("c15", "s")
	c.rejected(cloneOf("c15", "s", "c16"), status.TooBig, "export", "delete the volume's snapshots", "flatten c15")
}

// A snapshot is taken during a shrink, the shrink is undone, and the volume is rolled back. When it
// grows it shows zeros, not the truncated data.
func TestRollbackDoesNotExposeTruncatedData(t *testing.T) {
	c := newCluster(t)
	c.raise(rollbackUndoFormat - 1)
	c.ok(at(create("v"), 1000))
	v := c.ok(attach("v", "host-1", false)).Volume
	cb := v.ChunkBytes
	c.ok(allocate(v, v.Epoch, uint32(v.SizeBytes/cb)-1))
	c.ok(shrink(v, v.SizeBytes-cb, true, 3600))
	c.snap("v", "small")
	c.ok(undoShrink("v", false))
	c.snap("v", "large")
	c.ok(detachOf(c.volume("v")))
	c.rejected(rollback("v", "small"), status.Held, "delete snapshot large")
	c.ok(deleteSnap("v", "large"))
	c.ok(rollback("v", "small"))
	c.ok(resize("v", v.SizeBytes)) // truncates first
	if n := len(Chunks(c.kv, v.Id)); n != 0 {
		t.Fatalf("%d chunks beyond the end are left", n)
	}
	c.ok(rollback("v", "small"))
	c.ok(resize("v", v.SizeBytes)) // immediate, because there are no chunks to truncate
}

// history is a volume whose layers change at random, with the expected contents of each.
type history struct {
	c      *cluster
	t      *testing.T
	rng    *rand.Rand
	seed   uint64
	writer uint32           // the layer that is written to
	writes int              // number of writes so far
	held   map[uint32][]int // writes, by layer
	shown  map[string][]int // writes by snapshot, at the time that it was taken
	given  map[uint32]bool  // layer ids used so far
}

// view returns the writes visible in a layer: its own and those of all its ancestors.
func (h *history) view(v *pb.Volume, id uint32) (out []int) {
	for l := layer(v, id); l != nil; l = layer(v, l.Parent) {
		out = append(out, h.held[l.Id]...)
		if !l.HasParent {
			break
		}
	}
	slices.Sort(out)
	return out
}

// Snapshots are prepared, named, rolled back to, deleted and pruned at random, with epoch changes
// in between. A layer holds its writes, and pruning merges them into its child. Every snapshot
// keeps its contents, no layer id is reused, and the layer list for stores stays consistent.
func TestSnapshotsKeepContentUnderRandomOperations(t *testing.T) {
	for seed := range uint64(60) {
		h := &history{c: newCluster(t), t: t, rng: rand.New(rand.NewPCG(seed, 3)), seed: seed, held: map[uint32][]int{}, shown: map[string][]int{}, given: map[uint32]bool{0: true}}
		h.c.ok(create("v"))
		h.c.ok(attach("v", "host-1", false))
		for step := range 200 {
			v := h.c.volume("v")
			names := slices.Sorted(maps.Keys(h.shown))
			switch k := h.rng.IntN(10); {
			case k < 4:
				h.writes++
				h.held[h.writer] = append(h.held[h.writer], h.writes)
			case k < 6:
				h.cut(v, fmt.Sprint("s", step))
			case k == 6 && len(names) > 0:
				n := names[h.rng.IntN(len(names))]
				h.c.ok(deleteSnap("v", n))
				delete(h.shown, n)
			case k == 7 && len(names) > 0 && h.rng.IntN(2) == 0:
				h.rollBack(v, names[h.rng.IntN(len(names))])
			case k == 8:
				h.writer = h.c.ok(attach("v", "host-2", true)).Volume.Top
			default:
				h.prune(v)
			}
			v = h.c.volume("v")
			for n, want := range h.shown {
				if got := h.view(v, snapshot(v, n).Id); !slices.Equal(got, want) {
					t.Fatalf("seed %d step %d: snapshot %s shows %v, at its cut %v\n%v", seed, step, n, got, want, v.Layers)
				}
			}
			checkTree(t, seed, v, h.writer)
		}
	}
}

// cut prepares a snapshot. Sometimes the writer never switches to the new layer, or the snapshot is
// never named.
func (h *history) cut(v *pb.Volume, name string) {
	res := h.c.do(prepare(v, h.writer))
	if res.Status != 0 {
		if status.Kind(res.Status) != status.TooBig {
			h.t.Fatalf("seed %d: %s", h.seed, res.Detail)
		}
		return
	}
	h.given[res.Volume.Top] = true
	if h.rng.IntN(4) == 0 {
		return
	}
	cut := h.writer
	h.writer = res.Volume.Top
	if h.rng.IntN(4) == 0 {
		return
	}
	h.shown[name] = h.view(h.c.volume("v"), cut)
	h.c.ok(nameCuts(name, &pb.Cut{VolumeId: v.Id, Layer: cut, SizeBytes: v.SizeBytes}))
}

// rollBack rolls the volume back to a snapshot, unless that is refused.
func (h *history) rollBack(v *pb.Volume, name string) {
	h.c.ok(detachOf(v))
	res := h.c.do(rollback("v", name))
	top := h.c.ok(attach("v", "host-1", false)).Volume.Top
	if h.writer = top; res.Status != 0 {
		return
	}
	if got := h.view(h.c.volume("v"), top); h.given[top] || !slices.Equal(got, h.shown[name]) {
		h.t.Fatalf("seed %d: rolled back to %v with layer %d", h.seed, got, top)
	}
	h.given[top] = true
}

// prune merges one deleted layer into its child.
func (h *history) prune(v *pb.Volume) {
	for _, ref := range LayerList(v).Layers {
		if ref.Merging && ref.Id != h.writer {
			h.held[ref.Into] = append(h.held[ref.Into], h.held[ref.Id]...)
			delete(h.held, ref.Id)
			h.c.ok(&pb.Command{Op: &pb.Command_PruneLayer{PruneLayer: &pb.PruneLayer{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Layer: ref.Id}}})
			return
		}
	}
}

func checkTree(t *testing.T, seed uint64, v *pb.Volume, writer uint32) {
	t.Helper()
	if len(v.Layers) == 0 {
		return
	}
	roots := 0
	for _, l := range v.Layers {
		if !l.HasParent {
			roots++
		} else if p := layer(v, l.Parent); p == nil || p.Id >= l.Id {
			t.Fatalf("seed %d: layer %d over %v", seed, l.Id, p)
		}
		if l.State == pb.LayerState_LAYER_STATE_DELETED && (len(children(v, l.Id)) == 0 || l.Id == writer) {
			t.Fatalf("seed %d: deleted layer %d, written %d: %v", seed, l.Id, writer, v.Layers)
		}
	}
	if top := layer(v, v.Top); roots != 1 || top == nil || len(children(v, v.Top)) != 0 || layer(v, writer) == nil {
		t.Fatalf("seed %d: %d roots, top %d: %v", seed, roots, v.Top, v.Layers)
	}
	for _, r := range LayerList(v).Layers {
		if r.Merging && r.Into <= r.Id {
			t.Fatalf("seed %d: merged down: %v", seed, r)
		}
	}
}
