package volume

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// takeSnapshot freezes the top layer and names it.
func (w *world) takeSnapshot() {
	old := uint32(w.e.layers.top)
	ev := &Freeze{Volume: w.prepare(), Until: w.now + time.Hour}
	w.step(ev)
	w.until("held", func() bool { return uint32(w.e.layers.top) != old })
	w.step(&Release{ev})
	w.layer(old).State = pb.LayerState_LAYER_STATE_SNAPSHOT
}

// twoSnapshots returns a volume with six blocks in layer 0, of which layer 1 overwrites block 2.
func twoSnapshots(t *testing.T, seed uint64) *world {
	w := filled(t, seed, 6)
	w.takeSnapshot()
	w.write(2, 90)
	w.until("written", w.idle)
	w.takeSnapshot()
	return w
}

// keepLayer marks a layer as deleted and merged downward.
func (w *world) keepLayer(id uint32) {
	l := w.layer(id)
	l.State, l.MayStay, l.Kept = pb.LayerState_LAYER_STATE_DELETED, true, true
	w.step(&Refresh{Volume: w.known()})
}

// blockIn returns the key of a block of the volume in one layer.
func (w *world) blockIn(layer ids.LayerID, block uint64) blockKey {
	k := w.key(block)
	k.layer = layer
	return k
}

// moveBlock moves a block to another layer on some stores, as a merge does.
func (w *world) moveBlock(block uint64, from, to ids.LayerID, stores ...int) {
	for _, i := range stores {
		s := w.stores[i]
		b := s.blocks[w.blockIn(from, block)]
		b.en.Layer = to
		b.en.Sum = wire.SealedSum(ids.VolumeID(w.vol.Id), b.en.Chunk, to, b.en.Block, b.en.Version, b.data, b.en.Tag)
		delete(s.blocks, w.blockIn(from, block))
		s.blocks[w.blockIn(to, block)] = b
		s.durable = maps.Clone(s.blocks)
		w.tell(i)
	}
}

// A reader may still use a member that has gone out of sync. Whichever of the replicas has merged,
// the member shows snapshot 1 throughout its join, and never shows its blocks as snapshot 0.
func TestJoinKeepsSnapshotsReadable(t *testing.T) {
	for seed := range uint64(40) {
		w := twoSnapshots(t, seed)
		w.fall(2)
		w.until("excluded", func() bool { return !w.vol.Members[2].InSync })
		w.keepLayer(0)
		w.moveBlock(2, 1, 0, [][]int{{0, 1}, {2}}[seed%2]...)
		s, installs := w.stores[2], 0
		want := w.shows(s, s.blocks, 1)
		s.tamper = func(q *wire.Request, _ *wire.Reply) {
			if q.Kind != wire.Install {
				return
			}
			installs++
			if got := w.shows(s, s.blocks, 1); !maps.Equal(got, want) {
				w.fail("the joiner shows %v instead of %v", got, want)
			}
			if s.marks[0] != 1 && s.blocks[w.blockIn(0, 2)].data[0] == 90 {
				w.fail("the joiner serves the deleted snapshot with a later block")
			}
		}
		w.fall(2)
		w.until("in sync", w.allInSync)
		if installs < 2 {
			w.fail("the join took %d installs", installs)
		}
	}
}

// Block 1 is damaged in a kept layer, which cannot be read by itself. Block 2 is damaged in the
// child, where the other replicas no longer have it.
func TestScrubFindingsAreRepairedAcrossAMerge(t *testing.T) {
	w := twoSnapshots(t, 1)
	w.keepLayer(0)
	w.moveBlock(2, 1, 0, 0, 1)
	s := w.stores[2]
	want := w.shows(s, s.blocks, 1)
	s.bad[w.blockIn(0, 1)], s.bad[w.blockIn(1, 2)], s.tells = true, true, true
	w.now += damageEvery
	w.step(&Tick{})
	w.until("repaired", func() bool { return len(s.bad) == 0 })
	if got := w.shows(s, s.blocks, 1); !maps.Equal(got, want) {
		w.fail("the repaired replica shows %v instead of %v", got, want)
	}
}

// No scrub has run, and like those of earlier releases, the store lists only the block at which a merge
// has stopped. A block that no replica has is retried only after the long pause.
func TestMergeResumesAfterEachRepair(t *testing.T) {
	for _, hopeless := range []bool{false, true} {
		w := twoSnapshots(t, 1)
		s, listed, failures := w.stores[2], map[ids.Block]bool{}, 0
		for _, b := range []uint64{0, 1, 3, 4, 5} { // layer 1 hides block 2
			for _, o := range w.stores {
				if o == s || hopeless {
					o.bad[w.blockIn(0, b)] = true
				}
			}
		}
		s.tells = true
		s.tamper = func(q *wire.Request, r *wire.Reply) {
			switch {
			case q.Kind == wire.Merge && r.Status == status.Corrupt:
				listed[r.Block] = true
				failures++
			case q.Kind == wire.Damaged:
				r.Entries = slices.DeleteFunc(r.Entries, func(en wire.Entry) bool { return !listed[en.Block] })
			}
		}
		w.layer(0).State = pb.LayerState_LAYER_STATE_DELETED
		w.step(&Refresh{Volume: w.known()})
		w.settleFor(reclaimSick / 2)
		if pruned := w.layer(0) == nil; pruned == hopeless || hopeless && failures > reclaimChunks {
			w.fail("no good copy: %v; pruned: %v, after %d failed merges", hopeless, pruned, failures)
		}
	}
}

// A gateway detaches a volume that nobody uses once it is neither healing nor merging.
func TestMergeShowsProgressAcrossARepair(t *testing.T) {
	for _, early := range []bool{false, true} { // the repair precedes the merge's reply
		w := twoSnapshots(t, 1)
		s, block, failed := w.stores[2], w.blockIn(0, 1), false
		s.bad[block], s.tells = true, true
		s.tamper = func(q *wire.Request, r *wire.Reply) {
			switch {
			case q.Kind == wire.Merge && r.Status == status.Corrupt:
				if failed = true; early {
					delete(s.bad, block)
				}
			case q.Kind == wire.Damaged && !failed:
				r.Entries = nil
			}
		}
		w.layer(0).State = pb.LayerState_LAYER_STATE_DELETED
		w.step(&Refresh{Volume: w.known()})
		w.until("merged", func() bool {
			if why := w.e.mergeWhy(); why != "" && !w.e.healing() {
				w.fail("early repair: %v; the merge seems stuck: %s", early, why)
			}
			return w.layer(0) == nil
		})
		if !failed {
			w.fail("the merge met no bad block")
		}
	}
}

// The store keeps listing a block whose repairs succeed.
func TestRepairsThatDoNotHelpLeaveAMergePaused(t *testing.T) {
	for failure, want := range map[status.Kind]int{status.Corrupt: 2, status.NoSpace: 1} {
		w := twoSnapshots(t, 1)
		s, attempts := w.stores[2], 0
		s.tells = true
		s.tamper = func(q *wire.Request, r *wire.Reply) {
			if q.Kind == wire.Chunks { // as if the merge had failed before it moved anything
				r.Digests = []uint64{uint64(w.key(2).chunk)}
			}
			if q.Kind == wire.Merge {
				r.Status, r.Block = failure, 1
				s.bad[w.blockIn(1, 2)] = true
				attempts++
			}
		}
		w.layer(0).State = pb.LayerState_LAYER_STATE_DELETED
		w.step(&Refresh{Volume: w.known()})
		w.settleFor(reclaimSick - damageEvery)
		if attempts != want || w.e.stats.Repaired == 0 {
			w.fail("%v: %d attempts, want %d; %d repairs", failure, attempts, want, w.e.stats.Repaired)
		}
	}
}

// Store 2 has block 2 in layer 1. On the others, a newer write has moved through that layer into
// layer 0.
func TestRecoveryDropsOvertakenBlocks(t *testing.T) {
	w := twoSnapshots(t, 1)
	w.write(2, 91)
	w.until("written", w.idle)
	w.takeSnapshot()
	w.detached()
	w.keepLayer(0)
	w.keepLayer(1)
	w.moveBlock(2, 2, 1, 0, 1)
	w.moveBlock(2, 1, 0, 0, 1)
	delete(w.stores[2].blocks, w.blockIn(2, 2))
	for i := range w.stores {
		w.damage(i)
	}
	if rep := w.accepted(); rep.DroppedBlocks != 0 {
		w.fail("the report says %+v", rep)
	}
	for i, s := range w.stores {
		if got := w.shows(s, s.blocks, 2)[2]; got != 91 {
			w.fail("store %d shows %d in block 2", i, got)
		}
	}
}

// These stores do not report the sizes of layers.
func TestMergeGoesUpWithoutSizes(t *testing.T) {
	w := twoSnapshots(t, 1)
	w.layer(0).State, w.layer(0).MayStay = pb.LayerState_LAYER_STATE_DELETED, true
	w.step(&Refresh{Volume: w.known()})
	w.until("pruned", func() bool { return w.layer(0) == nil })
	for _, s := range w.stores {
		if slices.ContainsFunc(s.log, func(q wire.Request) bool { return q.Kind == wire.MergeDown }) {
			w.fail("a layer of unknown size was merged down")
		}
	}
}

func TestWaitingMergeNamesTheStore(t *testing.T) {
	w := twoSnapshots(t, 1)
	w.fall(2)
	w.until("excluded", func() bool { return !w.e.replicas[2].inSync })
	w.layer(0).State = pb.LayerState_LAYER_STATE_DELETED
	w.step(&Refresh{Volume: w.known()})
	if in := w.e.Info(); !in.Merging || !strings.Contains(in.MergeWhy, "store "+w.stores[2].id.Short()+" on host host-3") {
		w.fail("merging %v: %q", in.Merging, in.MergeWhy)
	}
}

// Layer 1 must have finished with its own child before it moves down, also if an older update
// arrives late.
func TestNewestLayerMergesFirst(t *testing.T) {
	w := twoSnapshots(t, 1)
	w.takeSnapshot()
	w.keep = func(_ int, q *wire.Request) bool { return q.Kind == wire.Layers }
	w.layer(0).State = pb.LayerState_LAYER_STATE_DELETED
	late := w.known()
	w.layer(1).State = pb.LayerState_LAYER_STATE_DELETED
	w.step(&Refresh{Volume: w.known()})
	w.step(&Refresh{Volume: late})
	if m, _, ok := w.e.nextMerge(0); !ok || m.layer != 1 {
		w.fail("the next merge is %+v", m)
	}
}

func TestSlowMergeIsNoStall(t *testing.T) {
	for _, diskHangs := range []bool{false, true} {
		w := twoSnapshots(t, 1)
		w.keep = func(i int, q *wire.Request) bool {
			return i == 2 && (q.Kind == wire.Merge || diskHangs && w.e.replicas[2].merging > 0 && q.Kind != wire.Ping)
		}
		w.layer(0).State = pb.LayerState_LAYER_STATE_DELETED
		w.step(&Refresh{Volume: w.known()})
		w.until("merging", func() bool { return w.e.replicas[2].merging > 0 })
		gen := w.e.replicas[2].gen
		w.settleFor(5 * w.e.cfg.Stall)
		if r := w.e.replicas[2]; (r.gen != gen || !r.inSync) != diskHangs {
			w.fail("its disk hangs: %v, and the replica is in sync: %v", diskHangs, r.inSync)
		}
	}
}
