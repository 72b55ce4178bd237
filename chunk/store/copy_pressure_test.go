package store

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// rebuild keeps 4 copies of 256 KiB to volume 1 in flight, and returns their latencies so far.
func (w *timedStore) rebuild() *[]time.Duration {
	const blocks = 64
	var took []time.Duration
	var install func(first ids.Block)
	install = func(first ids.Block) {
		began, version := w.now, ids.MakeVersion(1, w.ctr+1)
		q := wire.Request{Kind: wire.Install, Volume: 1, Chunk: 1, Limit: version + 1, Data: make([]byte, blocks*blockBytes)}
		for b := first; b < first+blocks; b++ {
			q.Entries = append(q.Entries, wire.Entry{Chunk: 1, Block: b, Kind: wire.EntryData, Version: version, Sum: wire.BlockSum(1, 1, 0, b, version, q.Data[:blockBytes])})
		}
		w.send(q, func(*wire.Reply) {
			took = append(took, w.now-began)
			install(first + 4*blocks) // a rebuild overwrites nothing, so it causes no compaction
		})
	}
	for i := range ids.Block(4) {
		install(i * blocks)
	}
	return &took
}

func TestRebuildLeavesNoBacklogForACommit(t *testing.T) {
	w := newTimed(t)
	w.writeBack = true
	commits, copies := w.database(100*time.Millisecond), w.rebuild()
	w.run(500 * time.Millisecond)
	if len(*commits) < 4 || slices.Max(*commits) > 15*time.Millisecond {
		t.Errorf("the commits took %v", *commits)
	}
	if len(*copies) < 200 {
		t.Errorf("%d copies, of the 480 that the disk can write", len(*copies))
	}
}

func TestSlowSyncsDoNotStarveARebuild(t *testing.T) {
	w := newTimed(t)
	copies := w.rebuild()
	w.run(10 * time.Millisecond)
	w.syncDelay, *copies = time.Second, nil
	w.run(2*maxCopyDelay + 10*time.Millisecond)
	if len(*copies) < 8 || slices.Max(*copies) > maxCopyDelay+time.Millisecond {
		t.Errorf("the copies took %v", *copies)
	}
}
