// This file tests power cuts after which an in-sync replica stays missing.

package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// blackout is a cluster under load, with a snapshot and a clone. Every third seed encrypts them.
type blackout struct {
	*world
	writer  *attachment // before the cut
	holders []*node     // of the first chunk, in random order
}

// blackouts plays a story for several seeds. Then everything returns, and all replicas must agree with
// what clients have read meanwhile.
func blackouts(t *testing.T, sh shape, story func(*blackout)) {
	t.Helper()
	for i := range envInt("CAIRN_SIM_SEEDS", 2) {
		seed := uint64(envInt("CAIRN_SIM_SEED", 1) + i)
		sh.grace, sh.sealed = time.Hour, seed%3 == 2
		b := &blackout{world: newWorld(Config{Seed: seed, Steps: 600, Faults: []Fault{}, shape: &sh})}
		if b.begin() {
			story(b)
		}
		b.powerOn(b.nodes...)
		b.expect("the load is over", b.load.over)
		b.converge("when all machines are back")
		if r := b.meta.volume().Recovered; r != nil {
			b.violate("P2", "a false alarm: %s", r.Loss)
		}
		b.faults.over = true
		b.everythingRead()
		b.lastCut()
		b.finish()
		if b.endProcesses(); b.failed != nil {
			t.Fatalf("CAIRN_SIM_SEED=%d CAIRN_SIM_SEEDS=1: %s at %v: %s", seed, b.failed.Guarantee, b.failed.At, b.failed.Text)
		}
	}
}

func (b *blackout) begin() bool {
	b.load.think = 40 * ms
	b.boot()
	b.faults.heal()
	if !b.expect("the load has begun", func() bool { return b.load.begun > 60 && b.operator.serving() != nil }) {
		return false
	}
	b.operator.snapshot()
	if !b.expect("the snapshot has been read", func() bool { return b.faults.fair(Fault{Kind: Clone}) }) {
		return false
	}
	b.operator.clone(b.check.living()[0])
	b.expect("the clone has chunks", func() bool {
		b.operator.use(b.clones[0])
		return b.load.begun > 300 && state.VolumeByName(b.meta.kv, b.clones[0].name).GetChunkCount() > 0 && b.operator.serving() != nil
	})
	if b.shape.sealed { // until then, interrupted rekeys end epochs
		b.expect("the load is over", func() bool { return b.load.over() && b.healthy() })
	}
	b.writer = b.operator.serving()
	for _, i := range b.rng.Perm(len(b.nodes)) {
		if holds(b.meta.chunks()[0], b.nodes[i]) {
			b.holders = append(b.holders, b.nodes[i])
		}
	}
	return b.failed == nil
}

func (b *blackout) pass(d time.Duration) { b.runUntil(b.now+d, func() bool { return false }) }

// await runs one operation of a's client to its end.
func (b *blackout) await(a *attachment, o volume.Op) status.Kind {
	sent := a.client.submit(&o, true)
	b.expect("an operation is answered", func() bool { return sent.over })
	return sent.status
}

// writeUnflushed has the writer acknowledge a write that no flush covers.
func (b *blackout) writeUnflushed() {
	b.await(b.writer, volume.Op{Kind: volume.OpWrite, Off: windows[0].first * ids.BlockSize, Len: 8 * ids.BlockSize})
}

func (b *blackout) others(not ...*node) []*node {
	return slices.DeleteFunc(slices.Clone(b.nodes), func(n *node) bool { return slices.Contains(not, n) })
}

// powerOff cuts the power of stores, and of the gateways that share their process.
func (b *blackout) powerOff(keep int, nodes ...*node) {
	for _, n := range nodes {
		if b.shape.local {
			b.gates[n.index].kill()
		}
		n.powerLoss(keep)
	}
}

func (b *blackout) powerOn(nodes ...*node) {
	for _, n := range nodes {
		n.start()
		b.gates[n.index].start()
	}
}

// cut takes all power away, and restores it except to the missing machines. Their disks keep nearly
// all unflushed data, so they are ahead of the others.
func (b *blackout) cut(missing ...*node) {
	b.powerOff(99, missing...)
	b.powerOff(b.rng.IntN(2)*50, b.others(missing...)...)
	b.pass(time.Second)
	b.powerOn(b.others(missing...)...)
}

// recordOutage commits what the leader does about stores that are down for d, or back if d is 0.
func (b *blackout) recordOutage(d time.Duration, nodes ...*node) {
	op := &pb.Housekeeping{}
	for _, n := range nodes {
		op.Outages = append(op.Outages, &pb.OutageChange{Store: n.id[:], DownNs: int64(d)})
	}
	b.meta.apply(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: op}})
}

// successor returns the later writer that serves, or nil.
func (b *blackout) successor() *attachment {
	if a := b.operator.serving(); a != b.writer {
		return a
	}
	return nil
}

// servesAgain requires a new writer that knows of the loss, and uses the volume and its clone.
func (b *blackout) servesAgain() {
	if !b.runUntil(b.now+40*time.Second, func() bool { return b.successor() != nil }) {
		b.violate("P7", "the volume is not served without the missing replica: %s", b.picture())
		return
	}
	a := b.successor()
	if !a.e.MayHaveLostWrites() || b.meta.volume().UnflushedLostEpoch != a.epoch {
		b.violate("P3", "a surviving client would not learn of the loss in epoch %d", a.epoch)
	}
	b.check.allRead()
	if k := b.await(a, volume.Op{Kind: volume.OpWrite, FUA: true, Off: windows[0].first * ids.BlockSize, Len: ids.BlockSize}); k != status.OK {
		b.violate("P7", "a write failed: %s", k)
	}
	b.pass(sessionLimit) // the clone's earlier session and its lease end
	ops := b.stats.CloneOps
	b.clones[0].open(a.g, true)
	b.expect("the clone is read", func() bool { return b.stats.CloneOps >= ops+len(windows) })
}

func TestPowerCutWithMachineMissing(t *testing.T) {
	for name, sh := range map[string]shape{
		"3 of 3 hosts": three,
		"2 of 3 hosts": {hosts: 3, replicas: 2, local: true, flushes: 2, zeros: 10},
		"3 of 5 hosts": {hosts: 5, replicas: 3, local: true, flushes: 2, zeros: 10},
	} {
		t.Run(name, func(t *testing.T) {
			blackouts(t, sh, func(b *blackout) {
				b.writeUnflushed()
				b.cut(b.holders[0])
				b.servesAgain()
			})
		})
	}
}

// An attach erases the signs of a loss, so the metadata must know of it even if the new writer crashes at once.
func TestPowerCutIsRecordedBeforeTheAttachEnds(t *testing.T) {
	blackouts(t, three, func(b *blackout) {
		b.writeUnflushed()
		b.cut()
		b.servesAgain()
	})
}

func TestPowerCutOfUnusedVolume(t *testing.T) {
	for name, detach := range map[string]bool{"idle": false, "detached": true} {
		t.Run(name, func(t *testing.T) {
			blackouts(t, three, func(b *blackout) {
				b.expect("the load is over", func() bool { return b.load.over() && b.load.idle() })
				if b.load.flushed(); detach {
					b.writer.step(&volume.Detach{})
					b.expect("the volume is detached", func() bool { return b.meta.volume().HolderSession == "" })
				}
				b.cut(b.holders[0])
				b.servesAgain()
			})
		})
	}
}

// The power fails again just when the missing replica has been excluded, and then another one stays off.
func TestPowerCutRepeated(t *testing.T) {
	blackouts(t, three, func(b *blackout) {
		b.writeUnflushed()
		b.cut(b.holders[0])
		b.expect("the replica is excluded", func() bool { return !b.meta.member(b.holders[0]).InSync })
		b.pass(b.span(0, 20*ms))
		b.cut(b.holders[1])
		b.recordOutage(time.Minute, b.holders[1])
		b.servesAgain()
		b.recordOutage(0, b.holders[1])
	})
}

// The missing machine has kept its power, its writer and its client, and is only cut off.
func TestPowerCutBesidePartitionedWriter(t *testing.T) {
	blackouts(t, rare, func(b *blackout) {
		b.writeUnflushed()
		old, healed := b.writer.g, b.now+80*time.Second
		b.faults.isolate(Fault{Host: old.index, Gate: old.index}, healed)
		rest := b.others(old.node)
		b.powerOff(0, rest...)
		flush := b.writer.client.submit(&volume.Op{Kind: volume.OpFlush}, true)
		b.powerOn(rest...)
		b.pass(time.Second)
		b.operator.attach(b.gates[rest[0].index], true)
		b.servesAgain()
		b.pass(healed - b.now)
		if b.expect("the old client's flush is answered", func() bool { return flush.over }) && flush.status == status.OK {
			b.violate("P2", "the old writer acknowledged a flush of writes that were rolled back")
		}
	})
}

// The writer outlives the power of all stores, of which one stays off.
func TestPowerCutUnderRunningWriter(t *testing.T) {
	blackouts(t, apart, func(b *blackout) {
		b.writeUnflushed()
		b.cut(b.holders[0])
		if b.await(b.writer, volume.Op{Kind: volume.OpFlush}) == status.OK {
			b.violate("P2", "the writer acknowledged a flush of writes that may be lost")
		}
		b.servesAgain()
	})
}

// One replica keeps its power, so nothing is lost and the client sees no error.
func TestPowerCutSparesOneReplica(t *testing.T) {
	for name, before := range map[string]time.Duration{"together": 0, "one after the other": 5 * time.Second} {
		t.Run(name, func(t *testing.T) {
			blackouts(t, apart, func(b *blackout) {
				b.writeUnflushed()
				if b.powerOff(99, b.holders[0]); before > 0 {
					b.pass(before)
					b.writeUnflushed()
				}
				b.powerOff(0, b.holders[1])
				b.powerOn(b.holders[1])
				if k := b.await(b.writer, volume.Op{Kind: volume.OpFlush}); k != status.OK || b.stats.Shakes > 0 {
					b.violate("P3", "unflushed writes were given up although a replica has them; the flush: %s", k)
				}
				b.check.allRead()
			})
		})
	}
}

// The replica that has kept its power returns in time, and no write is lost.
func TestPowerCutAwaitsRestartingReplica(t *testing.T) {
	blackouts(t, rare, func(b *blackout) {
		b.writeUnflushed()
		late := b.others(b.writer.g.node)[0]
		b.faults.down(late.index, true, true, late.kill, 8*time.Second)
		b.powerOff(0, b.others(late)...)
		b.powerOn(b.others(late)...)
		if b.expect("the volume is served", func() bool { return b.successor() != nil }) && b.successor().e.MayHaveLostWrites() {
			b.violate("P3", "the attach did not wait for the intact replica")
		}
	})
}

// One replica of three serves only when the leader misses the others too.
func TestPowerCutLeavesOneReplica(t *testing.T) {
	blackouts(t, three, func(b *blackout) {
		b.writeUnflushed()
		b.cut(b.holders[1:]...)
		if b.pass(30 * time.Second); b.successor() != nil {
			b.violate("P3", "one replica of three serves although the others may be running")
		}
		b.recordOutage(30*time.Second, b.holders[1:]...)
		b.servesAgain()
		b.recordOutage(0, b.holders[1:]...)
	})
}

// A replica that was excluded before the cut lacks flushed writes, and never serves.
func TestPowerCutLeavesOutdatedReplica(t *testing.T) {
	blackouts(t, apart, func(b *blackout) {
		b.holders[0].kill()
		b.writeUnflushed()
		b.load.flushed()
		b.writer.g.kill()
		b.cut(b.holders[1:]...)
		b.recordOutage(time.Minute, b.holders[1:]...)
		if b.pass(time.Minute); b.successor() != nil {
			b.violate("P5", "an outdated replica serves")
		}
		b.recordOutage(0, b.holders[1:]...)
	})
}

// No exclusion records the loss if all replicas return.
func TestPowerCutWithAllMachinesBack(t *testing.T) {
	blackouts(t, three, func(b *blackout) {
		b.writeUnflushed()
		b.cut()
		b.expect("the loss is recorded", func() bool { return b.meta.volume().UnflushedLostEpoch > b.writer.epoch })
	})
}

// The disks that return first have dropped flushed writes, which the last one proves.
func TestPowerCutRevealsIgnoredFlushes(t *testing.T) {
	sh := three
	sh.grace = time.Hour
	b := &blackout{world: newWorld(Config{Seed: 1, Steps: 600, Faults: []Fault{}, shape: &sh})}
	defer b.endProcesses()
	if !b.begin() || !b.expect("the load is over", func() bool { return b.load.over() && b.load.idle() }) {
		t.Fatal(b.failed.Text)
	}
	early := b.holders[1:]
	var images []image
	for _, n := range early {
		n.markedAt = b.now // no mark gives the disk away
		images = append(images, image{mem: n.disk.mem.Crash(0, 100)})
	}
	for i := range uint64(4) { // a store learns from later flushes that one has completed
		b.await(b.writer, volume.Op{Kind: volume.OpWrite, FUA: true, Off: (windows[0].first + i) * ids.BlockSize, Len: ids.BlockSize})
	}
	b.powerOff(99, b.nodes...)
	for i, n := range early {
		n.disk.mem = images[i].mem
		n.boot++
	}
	b.powerOn(early...)
	b.expect("the volume is served", func() bool { return b.successor() != nil })
	b.powerOn(b.holders[0])
	if !b.expect("the loss is reported", func() bool { return b.meta.volume().Recovered != nil }) {
		t.Fatal(b.failed.Text)
	}
}
