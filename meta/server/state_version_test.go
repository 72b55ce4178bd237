package server

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/metadata"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Three nodes are upgraded to the newest state version one at a time, and one is also downgraded and
// upgraded again, while no command fails. Newer commands are refused until the upgrade is
// finished. From then on an older binary can neither open its directory nor apply the log.
func TestRollingUpgradeAndDowngrade(t *testing.T) {
	t.Parallel()
	const from, to = state.Format - 1, state.Format
	formats := [3]uint32{from, from, from}
	tr := newTrio(t, func(i int, c *Config) { c.format = formats[i] })
	ctx, c := tr.ctx(), tr.client()
	hostUp(t, ctx, c, 1)
	newer := func() error {
		_, err := c.Do(ctx, &pb.Command{Op: &pb.Command_DiscardDiverged{DiscardDiverged: &pb.DiscardDiverged{VolumeId: 1 << 40}}})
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
	}{{0, to}, {1, to}, {0, from}, {0, to}} {
		restart(step.node, step.format)
		if err := newer(); !errors.Is(err, status.Unsupported) || !strings.Contains(err.Error(), "cairn upgrade finish") {
			t.Fatalf("with nodes of versions %v a newer command is answered %v", formats, err)
		}
	}
	restart(2, to)
	until(t, func() string {
		if err := c.FinishUpgrade(ctx); err != nil {
			return err.Error()
		}
		for _, s := range tr.nodes {
			if n := s.node(); n.FormatInUse != to {
				return fmt.Sprintf("the upgrade is finished and %s uses %d", n.Id, n.FormatInUse)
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
	formats[0] = from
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
	formats[0] = to
	tr.start(0)
	tr.agree()
}

func (tr *trio) awaitServing() {
	tr.t.Helper()
	until(tr.t, func() string {
		if _, err := tr.nodes[tr.leader()].serving(); err != nil {
			return err.Error()
		}
		return ""
	})
}

// earlyCluster returns three stopped nodes with the state of the first release. They start with formats.
func earlyCluster(t *testing.T, formats *[3]uint32) *trio {
	*formats = [3]uint32{5, 5, 5}
	tr := newTrio(t, func(i int, c *Config) { c.format = formats[i] })
	tr.awaitServing()
	tr.agree()
	for i := range 3 {
		tr.stop(i)
	}
	*formats = [3]uint32{state.Format, state.Format, state.Format}
	return tr
}

// refusesAll waits until a node refuses commands, queries and heartbeats with a kind and a text.
func refusesAll(t *testing.T, s *Server, kind status.Kind, says string) {
	t.Helper()
	until(t, func() string {
		_, command := s.do(t.Context(), create("v"))
		_, query := s.query(t.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}})
		_, heartbeat := s.renew(&pb.RenewRequest{Host: "host-1"})
		for _, err := range []error{command, query, heartbeat} {
			if status.Of(err) != kind || !strings.Contains(err.Error(), says) {
				return fmt.Sprintf("got %v, want %q", err, says)
			}
		}
		return ""
	})
}

// The last step is left to `cairn upgrade finish`, which asks for the safe defaults.
func TestEarlyClusterServesOnceLostNodeIsRemoved(t *testing.T) {
	t.Parallel()
	tr := earlyCluster(t, &[3]uint32{})
	tr.start(0)
	tr.start(1)
	ctx, c, lost := tr.ctx(), tr.client(), tr.peers[2].ID
	refusesAll(t, tr.nodes[tr.leader()], status.Unavailable, "cairn meta remove "+lost)
	if _, err := c.RemoveNode(ctx, lost); err != nil {
		t.Fatal(err)
	}
	hostUp(t, ctx, c, 1)
	if used := tr.nodes[tr.leader()].node().FormatInUse; used != state.MinFormat {
		t.Errorf("state version %d is in use", used)
	}
}

// The member has the third release, or 1.2.0 in an upgrade that is not finished.
func TestEarlyMemberIsMadeTheLeader(t *testing.T) {
	t.Parallel()
	for _, format := range []uint32{state.MinFormat - 1, state.MinFormat} {
		var formats [3]uint32
		tr := earlyCluster(t, &formats)
		log, err := os.Create(filepath.Join(t.TempDir(), "log"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = log.Close() })
		tr.set = func(i int, c *Config) { c.format, c.Log = formats[i], slog.New(slog.NewTextHandler(log, nil)) }
		tr.start(0)
		tr.start(1)
		s := tr.nodes[tr.leader()]
		formats[2] = format
		tr.start(2)
		until(t, func() string {
			if _, err := s.serving(); err == nil {
				t.Fatalf("the state version has risen beside a node of version %d", format)
			}
			if text, err := os.ReadFile(log.Name()); !strings.Contains(string(text), "upgrade through 1.2.0") || tr.leader() != 2 {
				return fmt.Sprintf("node %d leads, and the log has %s, %v", tr.leader(), text, err)
			}
			return ""
		})
		// Here a node of version 8 has this release's code, and raises the version when it leads.
		if used := s.node().FormatInUse; used > format {
			t.Errorf("state version %d is in use", used)
		}
	}
}

// This release is installed on the only metadata node, while a host of an earlier one keeps running.
func TestStateVersionStaysWhileAnEarlyHostRuns(t *testing.T) {
	t.Parallel()
	format := state.MinFormat - 1
	tr := newNodes(t, 1, func(_ int, c *Config) { c.format = format })
	tr.awaitServing()
	logAsEarlyLeader(t, tr.nodes[0], &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "host-1"}}}})
	earlier := metadata.NewIncomingContext(t.Context(), metadata.Pairs("user-agent", "grpc-go/1.70.0"))
	renew := func(pace *pb.PaceReport) func() string {
		return func() string {
			rep, _ := tr.nodes[0].Renew(earlier, &pb.RenewRequest{Host: "host-1", Pace: pace})
			return rep.Detail
		}
	}
	starting := func() string {
		res, _ := tr.nodes[0].Do(earlier, &pb.Command{Session: "s", Who: "host-1", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
		return res.Detail
	}
	for i, call := range []func() string{renew(nil), renew(&pb.PaceReport{}), starting} { // release 1.2.0 sends a pace
		tr.stop(0)
		format = state.Format
		tr.start(0)
		s := tr.nodes[0]
		until(t, func() string {
			refusal := call()
			if used := s.node().FormatInUse; used >= state.MinFormat {
				t.Fatalf("state version %d is in use", used)
			}
			if term := s.lastTerm(); term == nil || i > 0 && linux.SinceBoot() < term.Since()+s.cfg.Lease+s.cfg.Timeout {
				return "the leader still waits for heartbeats"
			}
			if !strings.Contains(refusal, "host host-1 still runs an earlier release") {
				return "the answer is: " + refusal
			}
			return ""
		})
	}
	hostUp(t, tr.ctx(), tr.client(), 1) // it was stopped, and has this release
}

// Two of five nodes are lost.
func TestEarlyClusterRevokesTheKeyOfEachLostNode(t *testing.T) {
	t.Parallel()
	for _, old := range []uint32{state.TrustFormat, state.TrustFormat - 1} {
		keys := rings(t, keyring.Require, "meta/meta-1", "meta/meta-2", "meta/meta-3", "meta/meta-4", "meta/meta-5", "user/ann")
		format := old
		tr := newNodes(t, 5, func(_ int, c *Config) { c.format, c.Keys = format, keys[keyring.AnyMeta+c.ID] })
		tr.awaitServing()
		for i := range 5 {
			tr.stop(i)
		}
		format = state.Format
		for i := range 3 {
			tr.start(i)
		}
		ctx, c := tr.ctx(), tr.as(keys["user/ann"])
		remove := func(name string) {
			if _, err := c.RemoveNode(ctx, name); err != nil {
				t.Fatalf("from version %d: %v", old, err)
			}
			until(t, func() string {
				if slices.ContainsFunc(tr.nodes[:3], func(s *Server) bool { return s.hasStrayKey(name) }) {
					return "the key of " + name + " is valid"
				}
				return ""
			})
		}
		if old < state.TrustFormat { // such a state has no key list
			if _, err := c.RemoveNode(ctx, "meta-4"); status.Of(err) != status.Conflict || !strings.Contains(err.Error(), "repeat `cairn meta remove meta-4`") {
				t.Fatal(err)
			}
			remove("meta-5")
			remove("meta-4")
			continue
		}
		remove("meta-4")
		remove("meta-5")
	}
}

// logAsEarlyLeader commits a command without this release's checks.
func logAsEarlyLeader(t *testing.T, s *Server, cmd *pb.Command) {
	cmd.Session, cmd.Seq = "old", 1
	for _, cmd := range []*pb.Command{{Session: "old", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}}, cmd} {
		if res, err := s.stampAndCommit(cmd); err != nil || res.Status != 0 {
			t.Fatal(res, err)
		}
	}
}

func TestEarlyHostIsRefused(t *testing.T) {
	t.Parallel()
	tr := newTrio(t, nil)
	ctx, c := tr.ctx(), tr.client()
	register := func() *pb.Command {
		return &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "old", DataAddr: "old:1", Features: []string{state.FeatureTasks}}}}}
	}
	_, atStart := c.Do(ctx, register())
	s := tr.nodes[tr.leader()]
	logAsEarlyLeader(t, s, register())
	_, running := s.renew(&pb.RenewRequest{Host: "old"})
	for _, err := range []error{atStart, running} {
		if !errors.Is(err, status.Unsupported) || !strings.Contains(err.Error(), "host old runs a release before 1.2.0") {
			t.Errorf("got %v", err)
		}
	}
	if _, err := s.renew(&pb.RenewRequest{Host: "old", Pace: &pb.PaceReport{}}); err != nil {
		t.Errorf("a newer host whose record is from an old backup: %v", err)
	}
}

func TestEarlyClusterAtVersionOneIsNotTakenForNew(t *testing.T) {
	t.Parallel()
	format := uint32(1)
	tr := newTrio(t, func(_ int, c *Config) { c.format = format })
	logAsEarlyLeader(t, tr.nodes[tr.leader()], &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "old"}}}})
	tr.agree()
	for i := range 3 {
		tr.stop(i)
	}
	format = state.Format
	for i := range 3 {
		tr.start(i)
	}
	hostUp(t, tr.ctx(), tr.client(), 2)
	if used := tr.nodes[tr.leader()].node().FormatInUse; used != state.MinFormat {
		t.Errorf("state version %d is in use, so nothing asks for the safe defaults", used)
	}
}

// A cluster that has run an earlier release keeps its state version until the upgrade is finished.
func TestStateVersionRisesOnlyOnRequest(t *testing.T) {
	t.Parallel()
	format := state.Format - 1
	tr := newTrio(t, func(_ int, c *Config) { c.format = format })
	ctx, c := tr.ctx(), tr.client()
	uses := func(want uint32) string {
		s := tr.nodes[tr.leader()]
		if _, err := s.serving(); err != nil || s.node().FormatInUse != want {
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

// The nodes ignore fields that are newer than the state version. Reporting success for one would
// leave a revoked key valid.
func TestLeaderRefusesItsOwnNewerCommands(t *testing.T) {
	t.Parallel()
	tr := newTrio(t, func(_ int, c *Config) { c.format = state.TrustFormat - 1 })
	if err := tr.nodes[tr.leader()].propose(&pb.Housekeeping{Expel: state.MetaKind + "meta-4"}); !errors.Is(err, status.Unsupported) {
		t.Errorf("revoking a key before the state has keys: %v", err)
	}
}
