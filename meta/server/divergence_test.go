package server

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// divergedTrio returns an idle cluster in which the node that is offset places after the leader has
// diverged. Its snapshot has the difference too, so it cannot repair itself from its own files. The
// nodes compare their states only when the test calls checkState.
func divergedTrio(t *testing.T, offset int) (tr *trio, victim int) {
	tr = newTrio(t, func(i int, c *Config) {
		stableLeader(i, c)
		c.audit = time.Hour
	})
	tr.raised()
	ctx, c := tr.ctx(), tr.client()
	hostUp(t, ctx, c, 1)
	must(t, ctx, c, create("before"))
	tr.agree()
	victim = (tr.leader() + offset) % 3
	diverge(t, tr.nodes[victim])
	return tr, victim
}

// diverge gives a node a state of its own, and a snapshot of it.
func diverge(t *testing.T, s *Server) {
	s.fsm.mu.Lock()
	kv := newView(s.fsm.db)
	over := state.NewOverlay(kv)
	over.Set([]byte("\xffcosmic ray"), []byte(s.id))
	s.fsm.hash += over.HashDelta()
	err := s.fsm.commit(over, s.fsm.applied, s.fsm.hash)
	kv.close()
	s.fsm.mu.Unlock()
	if err := errors.Join(err, s.raft.Load().Snapshot().Error()); err != nil {
		t.Fatal(err)
	}
}

// finishRepair lets a diverged node copy the state, restarts it, and requires one state.
func finishRepair(tr *trio, victim int, repair *stateCopy) {
	t, s := tr.t, tr.nodes[victim]
	t.Helper()
	until(t, func() string {
		if s.checkState(repair, s.nodes(s.ctx)); !Heals(s.Err()) {
			return fmt.Sprintf("not repaired: %v, %s", s.Err(), s.node().Detail)
		}
		return ""
	})
	before := s.node()
	tr.stop(victim)
	tr.start(victim)
	s = tr.nodes[victim]
	if rec := s.dir.record(); s.oldIndex < before.LastIndex || s.oldTerm < before.Term || rec.Lost || rec.NeedIndex != 0 {
		t.Errorf("the node had index %d and term %d, and restarted with %d and %d: %+v", before.LastIndex, before.Term, s.oldIndex, s.oldTerm, rec)
	}
	must(t, tr.ctx(), tr.client(), create("after"))
	tr.agree()
}

func TestDivergedSnapshotIsReplacedByMajorityState(t *testing.T) {
	t.Parallel()
	for offset, role := range []string{"leader", "follower"} {
		t.Run(role, func(t *testing.T) {
			t.Parallel()
			tr, victim := divergedTrio(t, offset)
			finishRepair(tr, victim, &stateCopy{})
			saved, err := os.ReadFile(tr.nodes[victim].dir.file(divergedFile))
			if _, damage := CheckBackup(bytes.NewReader(saved)); err != nil || damage != nil || !bytes.Contains(saved, []byte("cosmic ray")) {
				t.Errorf("the node has no backup of the state that it gave up: %v, %v", err, damage)
			}
		})
	}
}

// A node that cannot store the copy says why. It finishes later, when the quorum depends on it.
func TestStateCopyResumesWithOneOtherNode(t *testing.T) {
	t.Parallel()
	tr, victim := divergedTrio(t, 1)
	s, repair := tr.nodes[victim], &stateCopy{}
	room := s.snaps.room
	s.snaps.room = func() error { return errors.New("no space") }
	until(t, func() string {
		if s.checkState(repair, s.nodes(s.ctx)); !strings.Contains(s.node().Detail, "no space") {
			return "the node reports: " + s.node().Detail
		}
		return ""
	})
	if _, err := s.fsm.Snapshot(); !errors.Is(err, errDiverged) {
		t.Errorf("a snapshot of the diverged state: %v", err)
	}
	tr.stop(tr.leader())
	s.snaps.room = room
	finishRepair(tr, victim, repair)
}

// Raft opens a snapshot to send it as the leader, and to load one that it has received as a follower.
func TestDivergedLeaderSendsNoSnapshot(t *testing.T) {
	t.Parallel()
	tr, victim := divergedTrio(t, 0)
	s := tr.nodes[victim]
	s.fsm.diverged.Store(true)
	newest, err := s.newestSnapshot()
	if err != nil {
		t.Fatal(err)
	}
	for offset, want := range []error{errDiverged, nil} {
		if err := s.elect(tr.ctx(), tr.peers[(victim+offset)%3].ID); err != nil {
			t.Fatal(err)
		}
		until(t, func() string {
			_, r, err := s.snaps.Open(newest.ID)
			if err == nil {
				err = r.Close()
			}
			if !errors.Is(err, want) {
				return fmt.Sprintf("opening the snapshot as %s: %v", s.node().State, err)
			}
			return ""
		})
	}
}

func TestPeersRememberWhyANodeIsDown(t *testing.T) {
	t.Parallel()
	tr, victim := divergedTrio(t, 1)
	peer := tr.nodes[(victim+1)%3]
	reports := func(want ...string) {
		t.Helper()
		until(t, func() string {
			peer.checkState(&stateCopy{}, peer.nodes(peer.ctx))
			var got []string
			for _, m := range peer.node().Members {
				if m.AuditIndex > 0 {
					got = append(got, m.Id)
				}
			}
			if !slices.Equal(got, want) {
				return fmt.Sprintf("%v have diverged, want %v", got, want)
			}
			return ""
		})
	}
	reports(tr.peers[victim].ID)
	tr.stop(victim)
	reports(tr.peers[victim].ID)
	tr.start(victim)
	finishRepair(tr, victim, &stateCopy{})
	reports()
}

func TestNoDivergenceWithoutMajority(t *testing.T) {
	for name, third := range map[string]*pb.NodeReply{
		"unreachable":   {Id: "c"},
		"third state":   {Id: "c", Applied: 9, StateHash: 3},
		"other index":   {Id: "c", Applied: 8, StateHash: 2},
		"other lineage": {Id: "c", Applied: 9, StateHash: 2, Lineage: &pb.Lineage{Founders: []uint64{1}}},
	} {
		var d divergences
		d.update([]*pb.NodeReply{{Id: "a", Applied: 9, StateHash: 1}, {Id: "b", Applied: 9, StateHash: 2}, third}, nil)
		if d.of("a") != nil || d.of("b") != nil || d.of("c") != nil {
			t.Errorf("%s: %v", name, d.byID)
		}
	}
}

func TestOnlyVotersDecideWhoHasDiverged(t *testing.T) {
	for name, c := range map[string]struct {
		voters, learners []uint64 // their hashes; 1 is the right one
	}{
		"learners against the only voter":   {[]uint64{1}, []uint64{2, 2}},
		"learner with the leader's mistake": {[]uint64{2, 1, 1}, []uint64{2}},
	} {
		var members []*pb.NodeReply
		for role, hashes := range map[string][]uint64{"voter": c.voters, "learner": c.learners} {
			for i, hash := range hashes {
				members = append(members, &pb.NodeReply{Id: fmt.Sprint(role, i), Role: role, Applied: 9, StateHash: hash})
			}
		}
		var d divergences
		d.update(members, nil)
		for _, m := range members {
			if diverged := d.of(m.Id) != nil; diverged != (m.StateHash != 1) {
				t.Errorf("%s: %s has diverged: %v", name, m.Id, diverged)
			}
		}
	}
}

func TestRestoreSettlesStatesWithoutMajority(t *testing.T) {
	t.Parallel()
	st := newSite(t, 3, 3)
	must(t, st.ctx(), st.client(), create("v"))
	st.agree()
	st.stop(2) // two nodes must never outvote the third
	diverge(t, st.nodes[0])
	diverge(t, st.nodes[1])
	st.start(2)
	for _, s := range st.nodes {
		if s.checkState(&stateCopy{}, s.nodes(s.ctx)); s.fsm.diverged.Load() {
			t.Fatalf("%s gives up its state", s.id)
		}
	}
	file := st.backup(true)
	st.stopAll()
	st.restore(file, 0, 1, 2)
	st.oneCluster("v")
	st.agree()
}

func TestDivergedStateIsNotSavedInTheSpaceForItsRepair(t *testing.T) {
	t.Parallel()
	tr := newTrio(t, func(_ int, c *Config) { c.free = func(string) (uint64, error) { return freeReserve + 1, nil } })
	s := tr.nodes[tr.leader()]
	if err := s.saveOwnState(); !errors.Is(err, status.NoSpace) {
		t.Errorf("saving the state: %v", err)
	}
	if left, err := filepath.Glob(s.dir.file(divergedFile) + "*"); len(left) > 0 || err != nil {
		t.Errorf("it has left %v, %v", left, err)
	}
}
