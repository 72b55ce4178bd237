package gateway

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// lastBlock is in the second chunk of the rig's volume.
const lastBlock = 300

// A rekey is interrupted before each of its writes and flushes, and before and after each of its
// commands. Afterwards it has either completed or not happened, the writer uses the key that the
// header names, and the keys that metadata lists suffice at every moment.
func TestAnInterruptedRekeyCompletesOrRollsBack(t *testing.T) {
	for _, first := range []string{"", "old"} {
		for _, how := range []string{"Ctrl-C", "power cut", "lost reply"} {
			for step, reached := int32(1), true; reached; step++ {
				reached = false // also if the subtest fails, or is not run
				t.Run(fmt.Sprintf("key %q, %s at step %d", first, how, step), func(t *testing.T) {
					reached = interruptRekey(newRig(t, first, state.Format), how, step)
				})
			}
		}
	}
}

// interruptRekey interrupts a rekey at step at, and reports whether the rekey had that many steps.
func interruptRekey(r *rig, how string, at int32) bool {
	v, p := r.attach(), r.process
	r.write(v, 0, 1)
	r.write(v, lastBlock, 2)
	r.settled(v)
	ctx, cancel := context.WithCancel(r.patience())
	defer cancel()
	var steps atomic.Int32
	var mu sync.Mutex // guards returned
	returned := false
	step := func() error {
		mu.Lock()
		defer mu.Unlock()
		switch {
		case returned && how == "power cut": // background work; nothing would restart the process
		case steps.Add(1) != at:
		case how == "lost reply":
			return status.New(status.Unknown, "the reply was lost")
		case how == "power cut":
			p.kill()
			fallthrough
		default:
			cancel()
		}
		return nil
	}
	command := func(cmd *pb.Command) error {
		if cmd.GetAllocate() != nil && how == "lost reply" { // the engine retries after a pause
			return nil
		}
		return step()
	}
	r.inject(faults{command: command, applied: command, request: func(q *wire.Request) status.Kind {
		if how != "lost reply" && (q.Kind == wire.Write || q.Kind == wire.Flush && q.Flags&wire.FlagNoSync == 0) {
			return status.Of(step())
		}
		return status.OK
	}})
	err := r.g.Rekey(ctx, "v", "new")
	mu.Lock()
	returned = true
	mu.Unlock()
	if p.killed() {
		r.restart(r.named()...)
		v = r.attach()
	}
	r.until("the rekey has ended", func() bool { return v.keys.running.Load() == 0 })
	v.keys.after.Store(0)
	r.settled(v)
	r.inject(faults{})
	r.write(v, 1, 3)

	vol, used := r.volume(), v.keyFrom()
	if err == nil && vol.WrappedBy != "new" || len(vol.OtherKeys) > 0 || vol.PartlyPlain || (used != 0) != (vol.WrappedBy != "") {
		r.t.Fatalf("the rekey says %v, the writer has a key from %v on, and the metadata has %v", err, used, vol)
	}
	r.restart(r.named()...)
	v = r.attach()
	if said := v.keyFrom(); said != used {
		r.t.Fatalf("the writer used its newest key from %v on, and the header says %v", used, said)
	}
	r.expect(v, 0, 1)
	r.expect(v, lastBlock, 2)
	r.expect(v, 1, 3)
	if older, err := v.showsOlder(r.patience(), used); older || err != nil {
		r.t.Fatalf("blocks have an older key: %v", err)
	}
	return steps.Load() >= at
}

// The command is interrupted while the new row waits for a slow store. The row still reaches the
// header, so the writer must use it.
func TestCtrlCDuringAWriteOfTheHeader(t *testing.T) {
	for _, first := range []string{"", "old"} {
		r := newRig(t, first, state.Format)
		v := r.attach()
		r.write(v, 0, 1)
		before := v.keyFrom()
		ctx, cancel := context.WithCancel(r.patience())
		gone := make(chan struct{})
		r.inject(faults{request: func(q *wire.Request) status.Kind {
			if q.Kind == wire.Write {
				cancel()
				<-gone
			}
			return status.OK
		}})
		err := r.g.Rekey(ctx, "v", "new")
		close(gone)
		if err == nil {
			t.Fatal("an interrupted command has succeeded")
		}
		r.settled(v)
		if got := r.named(); v.keyFrom() <= before || !slices.Equal(got, []string{"new"}) {
			t.Errorf("the writer's key counts from %v on, as from %v before; the metadata names %v", v.keyFrom(), before, got)
		}
	}
}

// No block is encrypted under a key or row that a power loss could still remove.
func TestTheHeaderIsDurableBeforeItIsUsed(t *testing.T) {
	r := newRig(t, "old", state.Format)
	var mu sync.Mutex
	unflushed, encrypted := 0, 0
	r.inject(faults{request: func(q *wire.Request) status.Kind {
		mu.Lock()
		defer mu.Unlock()
		switch {
		case q.Kind == wire.Flush && q.Flags&wire.FlagNoSync == 0:
			unflushed = 0
		case q.Kind != wire.Write:
		case unflushed > 0:
			t.Errorf("block %d is written at version %v while a block of the header is not durable", q.Block, q.Version)
		case q.Tags != nil:
			encrypted++
		case q.Flags&wire.FlagDurable == 0:
			unflushed++
		}
		return status.OK
	}})
	r.write(r.attach(), 0, 1)
	r.must(r.g.Rekey(r.patience(), "v", "new"))
	mu.Lock()
	defer mu.Unlock()
	if encrypted != 2 {
		t.Errorf("%d encrypted writes instead of 2", encrypted)
	}
}

func TestRekeyRefusedChangesNothing(t *testing.T) {
	for _, first := range []string{"", "old"} {
		for _, why := range []status.Kind{status.NotFound, status.NoSpace} {
			r := newRig(t, first, state.Format)
			v := r.attach()
			r.write(v, 0, 1)
			if first != "" {
				r.until("the key check is recorded", r.hasKeyCheck)
			}
			r.settled(v)
			if why == status.NotFound {
				r.restart("old")
			} else {
				r.inject(faults{room: wire.RoomNoWrites})
			}
			v = r.attach()
			r.expect(v, 0, 1)
			before, key := r.volume(), v.keyFrom()
			if err := r.g.Rekey(r.patience(), "v", "new"); status.Of(err) != why {
				t.Fatalf("key %q: %v instead of %v", first, err, why)
			}
			after := r.volume()
			after.ChunkCount = before.ChunkCount // an empty header may be left
			if !proto.Equal(before, after) || v.keyFrom() != key {
				t.Errorf("key %q, %v: %v has become %v", first, why, before, after)
			}
			r.restart("old")
			v = r.attach()
			r.expect(v, 0, 1)
			r.write(v, 0, 2)
		}
	}
}

func TestRollbackRecordsSnapshotKey(t *testing.T) {
	r := newRig(t, "old", state.Format)
	r.write(r.attach(), 0, 1)
	r.snapshot("s")
	r.must(r.g.Rekey(r.patience(), "v", "new"))
	if vol := r.volume(); vol.WrappedBy != "new" || !slices.Equal(vol.Layers[0].Keys, []string{"old"}) {
		t.Fatalf("after the rekey: %v", vol)
	}
	r.rollback("s")
	r.restart(r.named()...)
	r.expect(r.attach(), 0, 1)
}

func TestRollbackBeforeEncryptionIsPartlyPlain(t *testing.T) {
	r := newRig(t, "", state.Format)
	r.write(r.attach(), 0, 1)
	r.snapshot("s")
	r.must(r.g.Rekey(r.patience(), "v", "new"))
	r.rollback("s")
	v := r.attach()
	r.settled(v)
	if vol := r.volume(); vol.WrappedBy != "new" || !vol.PartlyPlain || len(vol.Layers[0].Keys) > 0 {
		t.Fatalf("after the rollback: %v", vol)
	}
	r.must(r.g.Rekey(r.patience(), "v", "new"))
	if r.expect(v, 0, 1); r.volume().PartlyPlain {
		t.Error("it is partly plain after a rekey")
	}
}

// State version 6 records only one key name, which a rollback invalidates. After the upgrade a
// maintenance session corrects it and finds the snapshots' key names, without having any key.
func TestUpgradeRecordsHeaderKeys(t *testing.T) {
	r := newRig(t, "old", 6)
	r.write(r.attach(), 0, 1)
	r.snapshot("a")
	r.meta.ok(&pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: "v", WrappedBy: "new"}}})
	r.must(r.g.Rekey(r.patience(), "v", "new"))
	r.snapshot("b")
	r.rollback("a")
	r.restart()
	r.raise(state.Format)
	r.g.maintain([]string{"v"})
	r.until("the keys are verified", func() bool { return !r.volume().KeysUnverified })
	vol := r.volume()
	if got := fmt.Sprint(r.named(), vol.Layers[0].Keys, vol.Layers[1].Keys); got != "[old] [old] [new]" {
		t.Errorf("the volume and its snapshots need %s", got)
	}
}

// The previous release could mark a volume as encrypted and keep writing plaintext.
func TestEncryptionKeepsOlderPlaintextReadable(t *testing.T) {
	r := newRig(t, "", 6)
	v := r.attach()
	v.keys.running.Add(1) // suppress key handling, as in that release
	r.meta.ok(&pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: "v", WrappedBy: "new"}}})
	r.write(v, 0, 1)
	r.restart("new")
	r.expect(r.attach(), 0, 1)
}

func TestRekeyManyTimes(t *testing.T) {
	r := newRig(t, "old", state.Format)
	r.write(r.attach(), 0, 1)
	r.snapshot("first")
	for range 80 { // more keys than one block holds
		r.must(r.g.Rekey(r.patience(), "v", "new"))
	}
	r.restart("new")
	r.expect(r.attach(), 0, 1)
	r.rollback("first")
	r.restart(r.named()...)
	r.expect(r.attach(), 0, 1)
}

// After a snapshot, the row of a new attach needs a new block. It comes out of the stores' reserve.
func TestEncryptionOverwriteOnFullStore(t *testing.T) {
	r := newRig(t, "old", state.Format)
	v := r.attach()
	r.snapshot("s")
	r.write(v, 0, 1)
	r.restart("old")
	r.inject(faults{room: wire.RoomInPlace})
	v = r.attach()
	r.expect(v, 0, 1)
	r.write(v, 0, 2)
	if k := r.do(v, volume.OpWrite, 1, filled(1)); k != status.NoSpace {
		t.Errorf("a write to a new block: %v", k)
	}
}

// Without space even for its header row, a volume can be read, trimmed and snapshotted. It accepts
// the very first write after there is space again.
func TestAnEncryptedVolumeIsReadWithoutRoomForItsHeader(t *testing.T) {
	r := newRig(t, "old", state.Format)
	v := r.attach()
	r.write(v, 0, 1)
	r.write(v, 1, 2)
	r.restart("old")
	r.inject(faults{room: wire.RoomNoWrites})
	v = r.attach()
	r.expect(v, 0, 1)
	if k := r.do(v, volume.OpTrim, 1, nil); k != status.OK {
		t.Errorf("a trim: %v", k)
	}
	r.expect(v, 1, 0)
	r.snapshot("s")
	if k := r.do(v, volume.OpWrite, 0, filled(3)); k != status.NoSpace {
		t.Errorf("a write: %v", k)
	}
	r.inject(faults{})
	if k := r.do(v, volume.OpWrite, 0, filled(3)); k != status.OK {
		t.Errorf("the first write after space was freed: %v", k)
	}
	r.restart("old")
	r.expect(r.attach(), 0, 3)
}

// Each block of the header is made unreadable in turn. The volume opens, and the block is
// rewritten.
func TestEncryptionSurvivesBadHeaderBlock(t *testing.T) {
	r := newRig(t, "old", state.Format)
	r.write(r.attach(), 0, 1)
	header := ids.ChunkID(state.ChunkAt(r.meta.kv, r.volume().Id, uint32(ids.HeaderChunk)).Id)
	for _, bad := range []ids.Block{0, 1, 2, 128 + 2} {
		r.restart("old")
		var rewritten atomic.Bool
		r.inject(faults{request: func(q *wire.Request) status.Kind {
			if q.Chunk != header || bad < q.Block || bad >= q.Block+ids.Block(q.Count) || rewritten.Load() {
				return status.OK
			}
			if rewritten.Store(q.Kind == wire.Write); q.Kind == wire.Read {
				return status.Corrupt
			}
			return status.OK
		}})
		if r.expect(r.attach(), 0, 1); !rewritten.Load() {
			t.Errorf("block %d stays bad", bad)
		}
	}
}

// fragmented returns a volume in which every other one of the first 200 blocks has data.
func fragmented(r *rig) *Volume {
	v := r.attach()
	for b := uint64(0); b < 200; b += 2 {
		r.write(v, b, byte(b+1))
	}
	r.settled(v)
	return v
}

func TestRekeyRewritesFragmentsTogether(t *testing.T) {
	r := newRig(t, "old", state.Format)
	v := fragmented(r)
	var trips atomic.Int32
	r.inject(faults{batch: func(reqs []*wire.Request) {
		if slices.ContainsFunc(reqs, func(q *wire.Request) bool { return q.Kind == wire.Read }) {
			trips.Add(1)
		}
	}})
	r.must(r.g.Rekey(r.patience(), "v", "new"))
	if trips.Load() > 25 {
		t.Errorf("100 fragments and the header were read in %d round trips", trips.Load())
	}
	if older, err := v.showsOlder(r.patience(), v.keyFrom()); older || err != nil {
		t.Errorf("blocks have an older key: %v", err)
	}
	for b := uint64(0); b < 200; b += 2 {
		r.expect(v, b, byte(b+1))
	}
}

func TestRekeyRewritesAllButUnreadableFragments(t *testing.T) {
	r := newRig(t, "old", state.Format)
	v := fragmented(r)
	r.inject(faults{request: func(q *wire.Request) status.Kind {
		if q.Kind == wire.Read && (q.Block == 40 || q.Block == 140) {
			return status.Corrupt
		}
		return status.OK
	}})
	if err := r.g.Rekey(r.patience(), "v", "new"); status.Of(err) != status.IO {
		t.Errorf("the rekey says %v", err)
	}
	runs, err := v.listOlder(r.patience(), 0, v.keyFrom())
	if r.must(err); len(runs) != 2 || runs[0].First != 40 || runs[1].First != 140 {
		t.Errorf("the blocks with the old key are %v", runs)
	}
}
