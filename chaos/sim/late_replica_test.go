// This file tests volumes that go on without flushed writes, which a replica then brings back.
//
// The faults are a disk that loses its last second at a power cut, and a recovery without the newest
// replica. The invariant is that those writes stay on a replica of the volume until an operator decides.

package sim

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// lostBlocks is the number of blocks that the last second writes, at the start of the first window.
const lostBlocks = 4

// divergence is a blackout in which only the late nodes have some flushed writes.
type divergence struct {
	*blackout
	late    []*node
	layer   ids.LayerID
	flushed []uint64 // the versions of the first chunk's blocks in that layer; nil once an operator has decided
}

// divergences plays a story for several seeds. It must end with a decision, after which the volume has to
// be whole again.
func divergences(t *testing.T, sh shape, story func(*divergence)) {
	t.Helper()
	for i := range envInt("CAIRN_SIM_SEEDS", 2) {
		seed := uint64(envInt("CAIRN_SIM_SEED", 1) + i)
		sh.grace, sh.sealed = time.Hour, seed%3 == 2
		d := &divergence{blackout: &blackout{world: newWorld(Config{Seed: seed, Steps: 600, Faults: []Fault{}, shape: &sh})}}
		if d.begin() && d.expect("the load is over", func() bool { return d.load.over() && d.healthy() }) && d.load.flushed() {
			d.pass(3 * time.Second)
			d.writer = d.operator.serving()
			d.watch()
			story(d)
		}
		d.converge("after the decision")
		d.faults.over = true
		d.everythingRead()
		if d.endProcesses(); d.failed != nil {
			t.Fatalf("CAIRN_SIM_SEED=%d CAIRN_SIM_SEEDS=1: %s at %v: %s", seed, d.failed.Guarantee, d.failed.At, d.failed.Text)
		}
	}
}

func (d *divergence) versions(n *node) (versions []uint64) {
	var err error
	n.immediately(func() {
		versions, err = n.store.SurveyBlocks(d.writer.id, ids.ChunkID(d.meta.chunks()[0].Id), d.layer)
	})
	if err != nil {
		d.violate("sim", "cannot list %s: %v", n.name, err)
	}
	return versions
}

// watch checks the invariant from now on: a late replica is still in the chunk map, and exactly as it was.
func (d *divergence) watch() {
	d.after(100*ms, d.watch)
	if d.flushed != nil && !slices.ContainsFunc(d.late, func(n *node) bool {
		return holds(d.meta.chunks()[0], n) && (!n.up() || slices.Equal(d.versions(n), d.flushed))
	}) {
		d.violate("P2", "the only replicas with some flushed writes were changed or removed, and nobody has decided so: %s", d.picture())
	}
}

// writeLast writes and flushes the blocks that are going to be lost.
func (d *divergence) writeLast(late ...*node) {
	for i := range uint64(lostBlocks) {
		d.await(d.writer, volume.Op{Kind: volume.OpWrite, FUA: true, Off: (windows[0].first + i) * ids.BlockSize, Len: ids.BlockSize})
	}
	d.late, d.layer = late, d.writer.e.Top()
	d.flushed = d.versions(late[0])
}

// loseLastSecond cuts the power. All machines but the late ones return, with disks that have ignored the
// last flushes.
func (d *divergence) loseLastSecond(late ...*node) {
	early := d.others(late...)
	var images []image
	for _, n := range d.nodes {
		n.markedAt = d.now + time.Hour // no mark gives a disk away
	}
	d.pass(time.Second)
	for _, n := range early {
		images = append(images, image{mem: n.disk.mem.Crash(0, 100)})
	}
	d.writeLast(late...)
	d.pass(2 * time.Second) // until the stores know that the flushes are complete
	d.powerOff(99, d.nodes...)
	for i, n := range early {
		n.disk.mem = images[i].mem
		n.boot++
	}
	for _, n := range d.nodes {
		n.markedAt = d.now
	}
	d.powerOn(early...)
	d.recordOutage(time.Minute, late...)
	d.expect("the volume is served", func() bool { return d.successor() != nil })
}

// overwrite writes over the lost blocks, without the checker's knowledge.
func (d *divergence) overwrite() {
	if !d.expect("the volume is served", func() bool { return d.successor() != nil }) {
		return
	}
	done := false
	d.successor().step(&volume.Submit{Ops: []*volume.Op{{Kind: volume.OpWrite, FUA: true, Off: windows[0].first * ids.BlockSize,
		Len: lostBlocks * ids.BlockSize, Data: slices.Repeat([]byte{1}, lostBlocks*ids.BlockSize), User: func(k status.Kind) { done = k == status.OK }}}})
	d.expect("the blocks are overwritten", func() bool { return done })
}

func (d *divergence) diverged() bool {
	return slices.ContainsFunc(d.meta.volume().Members, state.Diverged)
}

// lateReturn brings the late machines back, and gives resyncs, rebuilds and garbage collection their time.
func (d *divergence) lateReturn() {
	d.powerOn(d.late...)
	d.recordOutage(0, d.late...)
	d.expect("a replica is kept", d.diverged)
	d.pass(20 * time.Second)
}

// recover detaches the volume and recovers it. The report must say loss.
func (d *divergence) recover(loss string, without ...ids.StoreID) {
	d.operator.rolling = true
	defer func() { d.operator.rolling = false }()
	d.expect("the volume is detached", func() bool {
		for _, g := range d.gates {
			if g.a != nil && g.a.e.State() != volume.Ended {
				g.a.step(&volume.Detach{Force: true})
			}
		}
		return d.meta.volume().HolderSession == "" && !d.operator.asking
	})
	report := d.runRecovery(&volume.Recovery{Without: without})
	if d.failed == nil && !strings.Contains(report.Loss, loss) {
		d.violate("P5", "the report says %q instead of %q", report.Loss, loss)
	}
	if without == nil {
		d.flushed = nil
	}
	d.runRecovery(&volume.Recovery{Accept: report.GetToken(), Without: without})
}

func (d *divergence) runRecovery(r *volume.Recovery) *pb.RecoveryReport {
	g := d.gates[slices.IndexFunc(d.gates, func(g *gateway) bool { return g.up })]
	a := &attachment{g: g, id: d.writer.id}
	at := &pb.Attach{Volume: volumeName, Host: g.host, Session: g.session, Maintenance: true, Recover: true}
	g.agent.do(&pb.Command{Op: &pb.Command_Attach{Attach: at}}, func(res *pb.Result, err error) {
		out := a.takeOut()
		if err == nil {
			a.epoch = res.Volume.Epoch
			a.e, err = volume.New(g.now(), volume.Config{Host: g.host, Volume: res.Volume, Chunks: res.Chunks, Recover: r}, out)
		}
		if err != nil {
			d.violate("P5", "cannot begin a recovery: %v", err)
			return
		}
		g.sides = append(g.sides, a)
		a.after(out)
	})
	if !d.expect("the recovery ends", func() bool { return a.ended && d.meta.volume().HolderSession == "" }) {
		return nil
	}
	a.abandon()
	g.sides = slices.DeleteFunc(g.sides, func(o *attachment) bool { return o == a })
	report, err := a.e.Recovered()
	if err != nil {
		d.violate("P5", "the recovery failed: %v", err)
	}
	return report
}

// One of the two late replicas is kept, although the volume has overwritten all that proves the loss. The
// other resyncs.
func TestLateReplicaIsKeptAndRevertedTo(t *testing.T) {
	divergences(t, three, func(d *divergence) {
		d.loseLastSecond(d.holders[1:]...)
		d.overwrite()
		d.powerOn(d.late...)
		for end := d.now + 10*time.Second; d.failed == nil && d.now < end && !d.diverged(); { // none of these may reach it
			d.overwrite()
		}
		d.lateReturn()
		if v := d.meta.volume(); v.Recovered == nil || d.meta.member(d.late[0]).InSync == d.meta.member(d.late[1]).InSync {
			d.violate("P2", "the loss is not reported, or the volume has not got its second replica: %s", d.picture())
		}
		d.recover("the volume reverts")
	})
}

func TestLateReplicaIsDiscarded(t *testing.T) {
	divergences(t, three, func(d *divergence) {
		d.loseLastSecond(d.holders[0])
		d.lateReturn()
		if d.failed != nil {
			return
		}
		d.flushed = nil
		d.operator.do(&pb.Command{Op: &pb.Command_DiscardDiverged{DiscardDiverged: &pb.DiscardDiverged{VolumeId: d.meta.volume().Id}}}, func() {})
		d.await(d.successor(), volume.Op{Kind: volume.OpWrite, Off: windows[0].first * ids.BlockSize, Len: lostBlocks * ids.BlockSize})
	})
}

// The missing replicas are rebuilt elsewhere before they return.
func TestLateReplicaOutlastsItsRebuild(t *testing.T) {
	divergences(t, shape{hosts: 5, replicas: 3, local: true, flushes: 2, zeros: 10}, func(d *divergence) {
		d.loseLastSecond(d.holders[1:]...)
		overdue := &pb.Housekeeping{}
		for _, n := range d.late {
			overdue.Outages = append(overdue.Outages, &pb.OutageChange{Store: n.id[:], DownNs: int64(time.Hour), Overdue: true})
		}
		d.meta.apply(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: overdue}})
		d.expect("the chunk is rebuilt", func() bool {
			return len(slices.DeleteFunc(d.others(d.late...), func(n *node) bool { return !holds(d.meta.chunks()[0], n) })) == 3
		})
		d.pass(10 * time.Second)
		d.lateReturn()
		d.recover("")
	})
}

// The operator has recovered the volume from an outdated replica, and the newer one returns after all.
func TestLateReplicaAfterRecovery(t *testing.T) {
	divergences(t, shape{hosts: 2, replicas: 2, flushes: 2, zeros: 10}, func(d *divergence) {
		older, newer := d.holders[0], d.holders[1]
		older.kill()
		d.writeLast(newer) // it dies before it learns of the last flush
		newer.kill()
		older.start()
		d.recover("may be missing", newer.id)
		d.overwrite()
		d.lateReturn()
		d.recover("the volume reverts")
	})
}

// The recovery has given up whole chunks, and filled them with poison.
func TestLateReplicaOfLostChunk(t *testing.T) {
	divergences(t, shape{hosts: 3, replicas: 1, flushes: 2, zeros: 10}, func(d *divergence) {
		only := d.holders[0]
		if len(d.meta.volume().Members) == 1 || d.shape.sealed { // nothing, or possibly no key, would be left
			return
		}
		d.writeLast(only)
		only.kill()
		d.recover("cannot be read", only.id)
		d.lateReturn()
		d.recover("come back")
	})
}
