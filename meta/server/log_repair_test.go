package server

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// sound fails the test if a node has lost data or has a corrupt log.
func (tr *trio) sound(i int) {
	tr.t.Helper()
	s := tr.nodes[i]
	if r := s.dir.record(); r.Lost || r.Doubt != "" || r.NeedIndex > 0 || s.Err() != nil {
		tr.t.Errorf("node %d takes itself for damaged: %+v: %v", i, r, s.Err())
	}
	if _, bad, err := s.logs.check(); bad > 0 || err != nil {
		tr.t.Errorf("entry %d of node %d's log is damaged: %v", bad, i, err)
	}
}

// Every node's log has a corrupt entry when the cluster starts. Each node still has its state, so
// nothing is lost.
func TestLogRepairAtStartOnAllNodes(t *testing.T) {
	t.Parallel()
	tr := newTrio(t, nil)
	ctx, c := tr.ctx(), tr.client()
	hostUp(t, ctx, c, 1)
	const n = 12
	for i := range n {
		must(t, ctx, c, create(fmt.Sprintf("volume-%02d", i)))
	}
	tr.agree()
	for i := range 3 {
		tr.stop(i)
		flipEvery(t, filepath.Join(tr.dirs[i], "raft.db"), fmt.Sprintf("volume-%02d", 3+i))
	}
	for i := range 3 {
		tr.start(i)
	}
	must(t, ctx, c, create("after"))
	tr.agree()
	if got := len(volumes(t, ctx, c)); got != n+1 {
		t.Fatalf("%d volumes of %d are left", got, n+1)
	}
	for i := range 3 {
		tr.sound(i)
	}
}

// A log is corrupted while its node runs. The node repairs it, keeps running, and can be restarted.
// A corrupt entry that is not yet applied stops the node for a resync.
func TestLogRepairWhileRunning(t *testing.T) {
	t.Parallel()
	tr := newTrio(t, func(_ int, c *Config) { c.Retries = retry.NewSet(quiet()) })
	ctx, c := tr.ctx(), tr.client()
	hostUp(t, ctx, c, 1)
	for i := range 12 {
		must(t, ctx, c, create(fmt.Sprintf("volume-%02d", i)))
	}
	for i, s := range tr.nodes {
		tr.agree() // a write to the log could move the entry while it is being damaged
		file := filepath.Join(tr.dirs[i], "raft.db")
		b, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for at := 0; bytes.Contains(b[at:], []byte("volume-07")); at++ {
			at += bytes.Index(b[at:], []byte("volume-07"))
			flip(t, file, int64(at), 0) // in place, because the node has the file open
		}
		if _, bad, err := s.logs.check(); bad == 0 || err != nil {
			t.Fatalf("a damaged entry is not found: %v", err)
		}
		s.logDoubt(1, status.Errorf(status.Corrupt, "raft has read it"))
		until(t, func() string {
			if _, bad, err := s.logs.check(); bad > 0 || err != nil {
				return fmt.Sprintf("entry %d is still damaged: %v", bad, err)
			}
			return ""
		})
		if !slices.ContainsFunc(s.node().Retries, func(r *pb.Retry) bool { return r.Kind == noteRepaired.Kind }) {
			t.Errorf("the repair is not reported: %v", s.node().Retries)
		}
		must(t, ctx, c, create(fmt.Sprintf("after-%d", i)))
	}
	tr.agree()
	for i := range 3 {
		tr.stop(i)
		tr.start(i)
		must(t, ctx, c, create(fmt.Sprintf("again-%d", i)))
		tr.sound(i)
	}
	tr.agree()
	s := tr.nodes[0]
	s.logDoubt(s.applied()+1000, status.Errorf(status.Corrupt, "an entry that is not applied"))
	if !Heals(s.Err()) {
		t.Fatalf("it goes on with %v", s.Err())
	}
}
