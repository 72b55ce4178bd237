package server

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// newSlowSite is a site whose nodes never get to their periodic update of the record.
func newSlowSite(t *testing.T, first, all int) *site {
	t.Helper()
	st := newSite(t, first, all)
	must(t, st.ctx(), st.client(), create("v"))
	st.stopAll()
	set := st.set
	st.set = func(i int, c *Config) {
		set(i, c)
		c.tick = time.Hour
	}
	for i := range first {
		st.start(i)
	}
	st.oneCluster("v")
	return st
}

// haveRecorded checks that the directories of the given nodes name exactly those nodes.
func (st *site) haveRecorded(nodes ...int) {
	st.t.Helper()
	var want []string
	for _, i := range nodes {
		want = append(want, st.peers[i].APIAddr)
	}
	slices.Sort(want)
	for _, i := range nodes {
		if got := slices.Sorted(slices.Values(RecordedAPIs(st.dirs[i]))); !slices.Equal(got, want) {
			st.t.Errorf("%s has recorded %v, want %v", st.peers[i].ID, got, want)
		}
	}
}

func TestChangesOfTheMembersAreRecordedBeforeTheyAreReported(t *testing.T) {
	t.Parallel()
	st := newSlowSite(t, 3, 5)
	st.replace(0, 3)
	st.haveRecorded(1, 2, 3)
	st.start(4)
	if _, err := st.client().AddNode(st.ctx(), st.peers[4].APIAddr); err != nil {
		t.Fatal(err)
	}
	st.haveRecorded(1, 2, 3, 4)
	if _, err := st.client().RemoveNode(st.ctx(), st.peers[4].ID); err != nil {
		t.Fatal(err)
	}
	st.haveRecorded(1, 2, 3)
}

func TestEveryNodeSalvagesItsStateRightAfterAReplacement(t *testing.T) {
	t.Parallel()
	st := newSlowSite(t, 3, 4)
	st.replace(0, 3)
	st.stopAll()
	for i := 1; i <= 3; i++ {
		if err := os.WriteFile(filepath.Join(st.dirs[i], "raft.db"), bytes.Repeat([]byte{7}, 1<<16), 0o600); err != nil {
			t.Fatal(err)
		}
		if st.start(i); st.nodes[i].salvagedIndex() == 0 {
			t.Errorf("%s has salvaged nothing", st.peers[i].ID)
		}
	}
	until(t, func() string {
		stopped := func(s *Server) bool { return s.Err() != nil && strings.Contains(s.Err().Error(), salvagedFile) }
		return map[bool]string{false: "no node has stopped and named its backup"}[slices.ContainsFunc(st.nodes[1:], stopped)]
	})
}

// A voter that took its empty log for a new node's could elect a leader that lacks committed entries.
func TestNewVoterNoticesThatItsLogIsGone(t *testing.T) {
	t.Parallel()
	st := newSlowSite(t, 3, 4)
	st.replace(0, 3)
	st.noticesLostLog(3, 1, 2)
}

func TestRefilledNodeNoticesThatItsLogIsGoneAgain(t *testing.T) {
	t.Parallel()
	st := newSlowSite(t, 3, 3)
	st.empty(0)
	st.start(0)
	st.oneCluster("v")
	st.noticesLostLog(0, 1, 2)
}

// noticesLostLog deletes all but the record of a node, which must then wait for the others.
func (st *site) noticesLostLog(node int, others ...int) {
	st.t.Helper()
	st.stopAll()
	if err := errors.Join(os.Remove(filepath.Join(st.dirs[node], "raft.db")), os.RemoveAll(filepath.Join(st.dirs[node], "state"))); err != nil {
		st.t.Fatal(err)
	}
	if st.start(node); st.nodes[node].raft.Load() != nil {
		st.t.Fatal("the node runs raft before it has asked the others")
	}
	for _, i := range others {
		st.start(i)
	}
	st.oneCluster("v")
}

func TestLearnerThatCannotWriteItsRecordIsNotPromoted(t *testing.T) {
	t.Parallel()
	st := newSlowSite(t, 1, 2)
	st.start(1)
	name := filepath.Join(st.dirs[1], "node.json")
	if err := os.Rename(name, name+".away"); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(name, 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := st.client().AddNode(st.ctx(), st.peers[1].APIAddr); err == nil || !strings.Contains(err.Error(), "node.json") {
		t.Errorf("the error does not name the file: %v", err)
	}
	if got := role(st.nodes[0].servers(), st.nodes[1].id); got != "learner" {
		t.Errorf("the node is a %s", got)
	}
	if err := st.nodes[1].Err(); err != nil {
		t.Errorf("the node has stopped, so its reply may be lost: %v", err)
	}
}

// The last entries of a new leader's log are no commands, so a learner's state does not count them.
func TestLearnerCatchesUpWithAnIdleLeader(t *testing.T) {
	t.Parallel()
	s, err := solo(t, t.TempDir(), func(c *Config) { c.audit, c.auditEnds = time.Hour, time.Hour })
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	learner, p := joiner(t, "meta-2", t.TempDir())
	p.ID = learner.id
	until(t, func() string {
		used, err := s.formatInUse()
		return map[bool]string{false: "the leader has not raised the state version"}[err == nil && used == s.cfg.format]
	})
	r := s.raft.Load()
	if err := errors.Join(r.AddNonvoter(raft.ServerID(p.ID), joinAddr(p), 0, changeTimeout).Error(), r.Barrier(changeTimeout).Error()); err != nil {
		t.Fatal(err)
	}
	if err := s.waitCaughtUp(ctx, p); err != nil {
		t.Fatal(err)
	}
}
