package server

import (
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// withLog modifies the log of a stopped node.
func (tr *trio) withLog(i int, fn func(l *checksummedLog) error) {
	tr.t.Helper()
	f, err := openLogFile(tr.dirs[i]+"/raft.db", quiet())
	if err != nil {
		tr.t.Fatal(err)
	}
	if err := fn(&checksummedLog{LogStore: f}); err != nil {
		tr.t.Error(err)
	}
	if err := f.Close(); err != nil {
		tr.t.Fatal(err)
	}
}

// A node that was down for longer than the log is retained gets a snapshot. It is then intact, also
// after a restart, and can elect a leader with one other node. So is a node whose log has a gap
// before its snapshot, as the first release left it. A gap after the snapshot is corruption.
func TestLogGapBeforeSnapshotIsHarmless(t *testing.T) {
	t.Parallel()
	tr := newTrio(t, func(_ int, c *Config) { c.snapEvery, c.tick = 8, 100*time.Millisecond })
	ctx, c := tr.ctx(), tr.client()
	hostUp(t, ctx, c, 1)
	away := (tr.leader() + 1) % 3
	other := (away + 1) % 3
	begins := func(node int) uint64 {
		first, err := tr.nodes[node].bolt.FirstIndex()
		if err != nil {
			t.Fatal(err)
		}
		return first
	}
	// A new leader with a longer log, or a request that was still under way, can make the snapshot needless.
	for volumes, installed := 0, false; !installed; {
		stopped := tr.nodes[away].raft.Load()
		tr.stop(away)
		last := stopped.LastIndex()
		for ; begins(tr.leader()) <= last+1; volumes++ {
			must(t, ctx, c, create(fmt.Sprintf("v%d", volumes)))
		}
		tr.start(away)
		tr.agree()
		first := begins(away)
		installed = first == 0 || first > last+1
	}
	for i := range 3 {
		tr.stop(i)
	}

	whole := func(what string) {
		t.Helper()
		tr.start(away)
		tr.start(other)
		if r := tr.nodes[away].dir.record(); r.Lost || !r.Joined || r.NeedIndex > 0 {
			t.Fatalf("%s: the node takes itself for damaged: %+v", what, r)
		}
		tr.leader() // elected by two nodes
		must(t, ctx, c, create("of-two-"+what))
		tr.stop(away)
		tr.stop(other)
	}
	whole("away")

	tr.withLog(away, func(l *checksummedLog) error {
		first, err := l.FirstIndex()
		if err != nil || first < 5 {
			return fmt.Errorf("the log begins at %d: %w", first, err)
		}
		return l.StoreLogs([]*raft.Log{{Index: 1, Term: 1}, {Index: 2, Term: 1}, {Index: 3, Term: 1}})
	})
	whole("gap")
	tr.withLog(away, func(l *checksummedLog) error {
		if first, err := l.FirstIndex(); err != nil || first < 5 {
			return fmt.Errorf("what was before the gap is still there: %d: %w", first, err)
		}
		end, err := l.LastIndex()
		if err != nil {
			return err
		}
		return l.StoreLogs([]*raft.Log{{Index: end + 2, Term: 1}})
	})
	tr.start(away)
	if r := tr.nodes[away].dir.record(); !r.Lost {
		t.Fatalf("an entry is missing behind the snapshot, and the node takes itself for whole: %+v", r)
	}
}
