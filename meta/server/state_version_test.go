package server

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Three nodes are upgraded from state version 1 to 2 one at a time, and one is also downgraded and
// upgraded again, while no command fails. Version 2 commands are refused until all nodes support
// them. From then on a version 1 binary can neither open its directory nor apply the log.
func TestRollingUpgradeAndDowngrade(t *testing.T) {
	t.Parallel()
	formats := [3]uint32{1, 1, 1}
	tr := newTrio(t, func(i int, c *Config) { c.format = formats[i] })
	ctx, c := tr.ctx(), tr.client()
	hostUp(t, ctx, c, 1)
	newer := func() error {
		_, err := c.Do(ctx, &pb.Command{Op: &pb.Command_MoveChunks{MoveChunks: &pb.MoveChunks{VolumeId: 1 << 40, Moves: []*pb.ChunkMove{{Wish: true}}}}})
		return err
	}
	restart := func(i int, format uint32) {
		tr.stop(i)
		progress(t, ctx, c)
		formats[i] = format
		tr.start(i)
		until(t, func() string {
			lead := tr.nodes[tr.leader()].node()
			if n := tr.nodes[i].node(); n.Applied+5 < lead.Applied || n.Format != format {
				return fmt.Sprintf("%s lags: %d of %d", n.Id, n.Applied, lead.Applied)
			}
			return ""
		})
	}
	stop := busy(t, ctx, tr.addrs(), 2)
	for _, step := range []struct {
		node   int
		format uint32
	}{{0, 2}, {1, 2}, {0, 1}, {0, 2}} {
		restart(step.node, step.format)
		if err := newer(); !errors.Is(err, status.Unsupported) || !strings.Contains(err.Error(), "cairn upgrade finish") {
			t.Fatalf("with nodes of versions %v a newer command is answered %v", formats, err)
		}
	}
	restart(2, 2)
	until(t, func() string {
		for _, s := range tr.nodes {
			if n := s.node(); n.FormatInUse != 2 {
				return fmt.Sprintf("all know version 2 and %s uses %d", n.Id, n.FormatInUse)
			}
		}
		return ""
	})
	if err := newer(); errors.Is(err, status.Unsupported) {
		t.Errorf("a newer command after the upgrade: %v", err)
	}
	t.Logf("%d volumes made meanwhile", stop())
	tr.agree()

	tr.stop(0)
	formats[0] = 1
	old := func() (*Server, error) {
		p := tr.peers[0]
		return New(tr.config(0, listen(t, p.RaftAddr), listen(t, p.APIAddr)))
	}
	if _, err := old(); !errors.Is(err, status.Unsupported) || !strings.Contains(err.Error(), "start the newer version") {
		t.Errorf("an older program's start: %v", err)
	}
	if err := os.RemoveAll(tr.dirs[0]); err != nil { // without a state, it learns the version from the log
		t.Fatal(err)
	}
	s, err := old()
	if err != nil {
		t.Fatal(err)
	}
	<-s.Done()
	if !errors.Is(s.Err(), status.Unsupported) {
		t.Errorf("an older program that is given a newer log ends with %v", s.Err())
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
	formats[0] = 2
	tr.start(0)
	tr.agree()
}

// The first volumes of a new cluster wait briefly for all nodes to start. If a node stays down,
// later volumes do not wait, even after an election.
func TestOnlyNewClusterWaitsForAllNodes(t *testing.T) {
	t.Parallel()
	const away = 2
	var aged atomic.Int64
	tr := newTrio(t, func(i int, c *Config) {
		c.youngFor, c.clock = 30*time.Minute, func() time.Time { return time.Now().Add(time.Duration(aged.Load())) }
		if i == away {
			c.format = 1 // the state version cannot rise while this node runs either
		}
	})
	ctx, c := tr.ctx(), tr.client()
	tr.leader()
	tr.agree()
	tr.stop(away)
	hostUp(t, ctx, c, 1)
	asked := func() error {
		s := tr.nodes[tr.leader()]
		in, err := s.lead()
		if err != nil {
			return err
		}
		return s.awaitFirstUpgrade(in)
	}
	if err := asked(); !errors.Is(err, status.Unavailable) || !strings.Contains(err.Error(), "the cluster is new") {
		t.Errorf("the first volume: %v", err)
	}
	must(t, ctx, c, &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "one", SizeBytes: 1 << 30, Replicas: 1}}})
	if err := asked(); !errors.Is(err, status.Unavailable) {
		t.Errorf("a volume after one that said how many copies it wants: %v", err)
	}
	aged.Store(int64(31 * time.Minute))
	must(t, ctx, c, create("first"))
	lead := tr.leader()
	tr.stop(lead)
	tr.start(lead)
	until(t, func() string { // right after the new leader's election
		if err := asked(); err != nil {
			if strings.Contains(err.Error(), "the cluster is new") {
				t.Fatal(err)
			}
			return err.Error()
		}
		return ""
	})
}

// A cluster that has run an earlier release keeps its state version until the upgrade is finished.
func TestStateVersionRisesOnlyOnRequest(t *testing.T) {
	t.Parallel()
	format := state.Format - 1
	tr := newTrio(t, func(_ int, c *Config) { c.format = format })
	ctx, c := tr.ctx(), tr.client()
	uses := func(want uint32) string {
		s := tr.nodes[tr.leader()]
		if err := s.raiseFormat(); err != nil || s.node().FormatInUse != want {
			return fmt.Sprintf("state version %d is in use, want %d: %v", s.node().FormatInUse, want, err)
		}
		return ""
	}
	refused := func(says string) {
		until(t, func() string {
			err := c.FinishUpgrade(ctx)
			if !errors.Is(err, status.Conflict) {
				t.Fatalf("%v, want %q", err, says)
			}
			if !strings.Contains(err.Error(), says) { // a node has only just started
				return err.Error()
			}
			return ""
		})
	}
	allSupport := func(nodes int) {
		until(t, func() string {
			all := tr.nodes[tr.leader()].nodes(ctx)
			if slices.ContainsFunc(all[:nodes], func(n *pb.NodeReply) bool { return n.Format != format }) {
				return "the leader does not see the upgraded nodes"
			}
			return ""
		})
	}
	until(t, func() string { return uses(format) })
	format++
	for i := range 2 {
		tr.stop(i)
		tr.start(i)
	}
	allSupport(2)
	refused("supports only")
	tr.stop(2)
	refused("does not respond")
	tr.start(2)
	allSupport(3)
	hostUp(t, ctx, c, 1)
	if wrong := uses(format - 1); wrong != "" {
		t.Fatal(wrong)
	}
	for range 2 {
		if err := c.FinishUpgrade(ctx); err != nil {
			t.Fatal(err)
		}
	}
	until(t, func() string { return uses(format) })
	tr.agree()
}

// The second release enabled its features without a command, and programs rely on that.
func TestFirstReleaseGetsTheSecondStateVersionUnasked(t *testing.T) {
	t.Parallel()
	format := uint32(5)
	tr := newTrio(t, func(_ int, c *Config) { c.format = format })
	reaches := func(want uint32) {
		until(t, func() string {
			s := tr.nodes[tr.leader()]
			if err := s.raiseFormat(); err != nil || s.node().FormatInUse != want {
				return fmt.Sprintf("state version %d is in use, want %d: %v", s.node().FormatInUse, want, err)
			}
			return ""
		})
	}
	reaches(5)
	format = state.Format
	for i := range 3 {
		tr.stop(i)
		tr.start(i)
	}
	reaches(6)
	tr.agree()
}

// The nodes ignore fields that are newer than the state version. Reporting success for one would
// leave a revoked key valid.
func TestLeaderRefusesItsOwnNewerCommands(t *testing.T) {
	t.Parallel()
	tr := newTrio(t, func(_ int, c *Config) { c.format = state.TrustFormat - 1 })
	if err := tr.nodes[tr.leader()].propose(&pb.Housekeeping{Expel: state.MetaKind + "meta-4"}); !errors.Is(err, status.Unsupported) {
		t.Errorf("revoking a key before the state has keys: %v", err)
	}
}
