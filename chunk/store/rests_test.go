package store

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

func TestHousekeepingSparesCommits(t *testing.T) {
	const pieces, blocks = 128, 32
	nothing := func(*wire.Reply) {}
	for name, start := range map[string]func(w *timedStore) (done func() bool){
		"scrub": func(w *timedStore) func() bool {
			if err := w.s.StartScrub(0, 1<<30); err != nil {
				t.Fatal(err)
			}
			return func() bool { s := w.s.ScrubStatus(); return !s.Running && s.Blocks >= pieces*blocks && s.BadHeads == 0 }
		},
		"merge": func(w *timedStore) func() bool {
			merged := false
			w.send(layersOf(1, [2]ids.LayerID{0, 1}, [2]ids.LayerID{1}), nothing)
			w.send(wire.Request{Kind: wire.Merge, Volume: 1, Chunk: 1}, func(*wire.Reply) { merged = true })
			return func() bool { return merged }
		},
		"compaction": func(w *timedStore) func() bool {
			for i := range ids.Block(pieces) {
				w.send(wire.Request{Kind: wire.Zero, Volume: 1, Chunk: 1, Block: i * blocks, Count: blocks - 4, Version: ids.MakeVersion(2, 1)}, nothing)
			}
			return func() bool { return w.s.Usage().CopiedBytes >= pieces*3*blockBytes }
		},
	} {
		w := newTimed(t)
		for i := range ids.Block(pieces) {
			w.write(1, i*blocks, blocks, nothing)
			w.run(2 * time.Millisecond)
		}
		w.write(1, pieces*blocks, 200, nothing) // a batch that is larger than a small window
		took := w.database(10 * time.Millisecond)
		w.run(50 * time.Millisecond)
		done := start(w)
		w.run(250 * time.Millisecond) // the trims count as a load
		if name == "compaction" {
			*took = nil
		}
		w.run(3 * time.Second)
		if slowest := slices.Max(*took); !done() || slowest > 8*time.Millisecond {
			t.Errorf("%s: done %v, and the slowest commit took %v", name, done(), slowest)
		}
	}
}

func TestDefragmentationGetsAShareOfABusyDisk(t *testing.T) {
	const blocks, period = 4096, 200 * time.Millisecond
	nothing := func(*wire.Reply) {}
	for name, c := range map[string]struct {
		readEvery   time.Duration
		commits     bool
		least, most float64 // of the disk's time
	}{
		"light reads": {2 * time.Millisecond, false, 0.35, 0.55},
		"many reads":  {100 * time.Microsecond, false, 0.15, 0.3},
		"commits":     {2 * time.Millisecond, true, 0.1, 0.25},
	} {
		w := newTimed(t)
		for b := range ids.Block(blocks) {
			w.write(1, b*7%blocks, 1, nothing)
		}
		var read func()
		read = func() { w.send(readOf(1, 0, 1, 0), nothing); w.After(c.readEvery, read) }
		read()
		w.run(period)
		took := new([]time.Duration)
		if c.commits {
			took = w.database(10 * time.Millisecond)
		}
		w.run(99 * time.Millisecond) // until just before a tick
		w.send(readOf(1, 0, defragRun, 0), nothing)
		w.run(period)
		share := float64(w.s.defrag.moved*blockBytes*2*4) / float64(period) // read and written, at 4 ns a byte
		if share < c.least || share > c.most || c.commits && slices.Max(*took) > 8*time.Millisecond {
			t.Errorf("%s: defragmentation has %.2f of the disk, and commits took %v", name, share, *took)
		}
		if w.run(5 * period); w.s.runs(t) > raggedBlocks/defragRun || w.s.defrag.moved < blocks-defragWindow {
			t.Errorf("%s: %d blocks were moved", name, w.s.defrag.moved)
		}
	}
}
