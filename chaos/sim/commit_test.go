package sim

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
)

// wideCommits is a run whose client flushes so often that many of its writes are durable at once. The
// volume changes hosts while its chunks are allocated, so they get different stores. Besides the usual
// faults, the power fails right after flushes, and writers are cut off and superseded.
func wideCommits(seed uint64) Config {
	const steps = 1000
	r := rand.New(rand.NewPCG(seed, 0xc0))
	s := shape{hosts: 6, replicas: 1 + int(seed%3), local: seed%2 == 0, busy: 8, flushes: []int{20, 45, 60}[r.IntN(3)], zeros: 10, grace: time.Hour}
	plan := drawFaults(r, s, steps)
	for i := 1; i < 12; i++ {
		plan = append(plan, Fault{At: 6 * i, Kind: HandOver, Gate: i % s.hosts})
	}
	for at := 100; at < steps; at += 300 {
		from := r.IntN(s.hosts)
		plan = append(plan, Fault{At: at, Kind: PowerFlush, For: 800 * ms}, Fault{At: at + 40, Kind: HandOver, Gate: from},
			Fault{At: at + 150, Kind: CutMeta, Gate: from, For: 16 * time.Second}, Fault{At: at + 151, Kind: Takeover, Gate: (from + 1) % s.hosts},
			Fault{At: at + 250, Kind: PowerFlush, For: 800 * ms})
	}
	slices.SortStableFunc(plan, func(a, b Fault) int { return a.At - b.At })
	return Config{Seed: seed, Steps: steps, Faults: plan, shape: &s}
}

func TestCommitsOnWideVolumes(t *testing.T) { runShaped(t, 6, wideCommits, func(*Result) {}) }

func TestLongCommitsOnWideVolumes(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	runShaped(t, 300, wideCommits, func(*Result) {})
}

// Each story begins with an idle volume that has two chunks on different stores. The checker judges it.
func TestCommitStories(t *testing.T) {
	flush := volume.Op{Kind: volume.OpFlush}
	write := func(window int, fua bool) volume.Op {
		return volume.Op{Kind: volume.OpWrite, FUA: fua, Off: windows[window].first * ids.BlockSize, Len: ids.BlockSize}
	}
	powerCut := func(b *blackout) { b.powerOff(0, b.nodes...) }
	takeover := func(b *blackout) {
		host := slices.Index(b.gates, b.writer.g)
		b.writer.g.agentCut(b.now + time.Minute)
		for _, p := range b.writer.g.paths {
			p.toServer = b.now + time.Minute
		}
		b.operator.attach(b.gates[(host+1)%len(b.gates)], true)
		b.expect("another writer serves", func() bool { return b.check.served.after(b.writer.epoch, b.tick()) > 0 })
		b.writer.client.submit(&flush, true)
		b.pass(time.Minute)
	}
	for name, story := range map[string]struct {
		ops  []volume.Op
		then func(*blackout)
	}{
		"a flush of two chunks":       {[]volume.Op{write(0, false), write(2, false), flush}, powerCut},
		"a durable write":             {[]volume.Op{write(0, true), flush}, powerCut},
		"a durable write elsewhere":   {[]volume.Op{write(0, false), write(2, true)}, powerCut},
		"a superseded writer's flush": {[]volume.Op{write(2, true)}, takeover},
	} {
		for replicas := 1; replicas <= 3; replicas++ {
			b := &blackout{world: newWorld(Config{Seed: 1, Steps: 600, Faults: []Fault{}, shape: &shape{hosts: 5, replicas: replicas, grace: time.Hour}})}
			b.load.stopped = true
			b.boot()
			b.faults.heal()
			b.expect("the volume serves", func() bool { return b.operator.serving() != nil })
			b.await(b.operator.serving(), write(0, true))
			far := b.gates[slices.IndexFunc(b.nodes, func(n *node) bool { return !holds(b.meta.chunks()[0], n) })]
			b.operator.handOver(far)
			b.expect("the volume has moved", func() bool { b.writer = b.operator.serving(); return b.writer != nil && b.writer.g == far })
			b.await(b.writer, write(2, true))
			b.pass(3 * time.Second)
			for _, o := range story.ops {
				b.await(b.writer, o)
			}
			story.then(b)
			b.powerOn(b.nodes...)
			b.converge("after the story")
			b.everythingRead()
			if b.endProcesses(); b.failed != nil {
				t.Errorf("%s, %d replicas: %s at %v: %s", name, replicas, b.failed.Guarantee, b.failed.At, b.failed.Text)
			}
		}
	}
}
