package server

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/proto/pb"
)

// boundedLog stores no batch that begins after the index in limit, unless that is 0.
type boundedLog struct {
	raft.LogStore
	limit *atomic.Uint64
}

func (l boundedLog) StoreLogs(logs []*raft.Log) error {
	if limit := l.limit.Load(); limit > 0 && logs[0].Index > limit {
		return errors.New("beyond the test's limit")
	}
	return l.LogStore.StoreLogs(logs)
}

// fillBatch creates as many volumes as a leader sends entries at a time, and returns their names.
func (st *site) fillBatch() (names []string) {
	for i := range raft.DefaultConfig().MaxAppendEntries {
		names = append(names, fmt.Sprintf("v%03d", i))
		must(st.t, st.ctx(), st.client(), create(names[i]))
	}
	return names
}

// refillPartly wipes the first node and lets it apply one batch. It gets the rest when limit is set to 0.
func (st *site) refillPartly() (limit *atomic.Uint64) {
	st.empty(0)
	limit = st.startBounded(0)
	st.awaitBatch(0)
	return limit
}

// startBounded starts a node with a boundedLog whose limit is 1.
func (st *site) startBounded(node int) (limit *atomic.Uint64) {
	limit = new(atomic.Uint64)
	limit.Store(1)
	set := st.set
	st.set = func(i int, c *Config) {
		if set(i, c); i == node {
			c.tick = 5 * c.Timeout
			c.logs = func(l raft.LogStore) raft.LogStore { return boundedLog{l, limit} }
		}
	}
	st.start(node)
	return limit
}

// awaitBatch waits until a node has applied one batch.
func (st *site) awaitBatch(i int) {
	until(st.t, func() string {
		if index, _ := st.nodes[i].fsm.at(); index < uint64(raft.DefaultConfig().MaxAppendEntries) {
			return fmt.Sprint("the node has applied ", index, " entries")
		}
		return ""
	})
}

// awaitBackups waits until a node would make an automatic backup.
func (st *site) awaitBackups(i int) {
	until(st.t, func() string {
		return map[bool]string{false: "the node makes no backups"}[st.nodes[i].worthBackingUp()]
	})
}

func TestNodeThatCatchesUpMakesNoBackup(t *testing.T) {
	t.Parallel()
	st := newSite(t, 3, 3)
	want := st.fillBatch()
	st.oneCluster(want...)
	limit := st.refillPartly()
	if st.nodes[0].worthBackingUp() {
		t.Error("the node would back up old metadata")
	}
	limit.Store(0)
	st.awaitBackups(0)
}

func TestNodeThatWasAwayMakesNoBackupUntilItHasCaughtUp(t *testing.T) {
	t.Parallel()
	st := newSite(t, 3, 3)
	st.agree()
	away, batch := st.nodes[0], raft.DefaultConfig().MaxAppendEntries
	st.stop(0)
	for i := range 2*batch + 1 {
		must(t, st.ctx(), st.client(), create(fmt.Sprint("v", i)))
	}
	limit := st.startBounded(0)
	limit.Store(away.logged() + uint64(batch))
	st.awaitBatch(0)
	if st.nodes[0].worthBackingUp() {
		t.Error("the node would back up old metadata")
	}
	limit.Store(0)
	st.awaitBackups(0)
}

// Until its barrier has passed, a leader may not have applied all that its predecessors committed.
func TestNewLeaderMakesNoBackupUntilItIsReady(t *testing.T) {
	t.Parallel()
	st := newSite(t, 1, 1)
	must(t, st.ctx(), st.client(), create("v"))
	st.awaitBackups(0)
	s := st.nodes[0]
	next := &term{number: s.raft.Load().CurrentTerm()}
	next.ready.Lock() // as while the barrier runs
	s.mu.Lock()
	s.term = next
	s.mu.Unlock()
	if s.worthBackingUp() {
		t.Error("the leader would back up before it is ready")
	}
	next.ready.Unlock()
	must(t, st.ctx(), st.client(), create("w"))
	st.awaitBackups(0)
}

func TestNodeThatIsBeingAddedMakesNoBackupAndNamesNoMembers(t *testing.T) {
	t.Parallel()
	st := newSite(t, 1, 2)
	st.fillBatch()
	limit := st.startBounded(1)
	added, ctx, client := make(chan error, 1), st.ctx(), st.client()
	go func() {
		_, err := client.AddNode(ctx, st.peers[1].APIAddr)
		added <- err
	}()
	st.awaitBatch(1)
	if st.nodes[1].worthBackingUp() {
		t.Error("the node would back up old metadata")
	}
	wiped := &Server{id: st.peers[0].ID}
	wiped.known.Store(&st.peers)
	if changed, err := wiped.learnMembers([]*pb.NodeReply{st.nodes[1].node()}); changed || err != nil {
		t.Errorf("a wiped node would ask only %v: %v", wiped.knownMembers(), err)
	}
	limit.Store(0)
	if err := <-added; err != nil {
		t.Fatal(err)
	}
}

// The start of a grown cluster's log says that its founder is the only voter.
func TestFounderThatCatchesUpDoesNotElectItself(t *testing.T) {
	t.Parallel()
	st := newSite(t, 1, 3)
	want := st.fillBatch()
	for i := 1; i < 3; i++ {
		st.start(i)
		if _, err := st.client().AddNode(st.ctx(), st.peers[i].APIAddr); err != nil {
			t.Fatal(err)
		}
	}
	st.oneCluster(want...)
	limit := st.refillPartly()
	if servers := st.nodes[0].servers(); len(servers) != 1 {
		t.Fatalf("the founder's log has the members %v", servers)
	}
	st.stop(1)
	st.stop(2)
	for range 2 { // after a restart, it campaigns before it suspends its elections
		s := st.nodes[0]
		until(t, func() string {
			if !s.leads() && s.raft.Load().ReloadableConfig().ElectionTimeout < time.Hour {
				return "the founder keeps campaigning"
			}
			return ""
		})
		if err := errors.Join(s.saveMembers(), s.updateRecord(s.raft.Load())); err != nil {
			t.Fatal(err)
		}
		if s.leads() || len(s.others()) != 2 {
			t.Fatalf("the founder leads: %v; it knows of these other nodes: %v", s.leads(), s.others())
		}
		if members := s.node().Members; len(members) != 3 { // another wiped node would ask only these
			t.Errorf("the founder reports the members %v", members)
		}
		if _, err := os.Stat(s.cfg.MembersFile); err != nil {
			t.Fatal(err)
		}
		st.stop(0)
		limit.Store(0)
		st.start(0)
	}
	st.start(1)
	st.start(2)
	st.oneCluster(want...)
}

// The other nodes were removed as soon as this one had caught up, and it stopped before it recorded that.
func TestLastNodeLeadsOnceItsLogHasCaughtUp(t *testing.T) {
	t.Parallel()
	st := newSite(t, 1, 1)
	must(t, st.ctx(), st.client(), create("v"))
	index := st.nodes[0].applied()
	st.stop(0)
	st.editRecord(0, func(r *record) { r.NeedIndex = index })
	st.start(0)
	st.oneCluster("v")
}

// snapshotAhead gives a node a snapshot of its state under an earlier index, stops all nodes, and ends its log at that index.
func (st *site) snapshotAhead(i int, index uint64) {
	st.t.Helper()
	for other := range st.nodes {
		if other != i {
			st.stop(other) // so that the state no longer changes
		}
	}
	snap, err := st.nodes[i].fsm.Snapshot()
	if err != nil {
		st.t.Fatal(err)
	}
	sink, err := st.nodes[i].createSnapshotAt(index)
	if err == nil {
		err = snap.Persist(sink)
	}
	if snap.Release(); err != nil {
		st.t.Fatal(err)
	}
	st.stop(i)
	st.endLogAt(i, index)
}

// A leader may have taken its snapshot while it replayed its log.
func TestSnapshotAheadOfItsIndexIsNoDamage(t *testing.T) {
	t.Parallel()
	for _, joining := range []bool{false, true} {
		st := newSite(t, 2, 3)
		st.start(2)
		if _, err := st.client().AddNode(st.ctx(), st.peers[2].APIAddr); err != nil {
			t.Fatal(err)
		}
		st.agree()
		index := st.nodes[2].applied()
		must(t, st.ctx(), st.client(), create("v"))
		st.agree()
		st.snapshotAhead(2, index)
		if joining {
			st.editRecord(2, func(r *record) { r.Members = nil }) // it has not reached its own addition in the log
		}
		st.start(0)
		st.start(1)
		if st.start(2); st.nodes[2].salvagedIndex() > 0 {
			t.Error("the follower has given up its log")
		}
		st.oneCluster("v")
	}
}

// editRecord changes the record of a stopped node.
func (st *site) editRecord(i int, edit func(*record)) {
	st.t.Helper()
	c := st.config(i, nil, nil)
	d, err := openDir(c.Dir, c.ID, c.Cluster)
	if err != nil {
		st.t.Fatal(err)
	}
	edit(&d.rec)
	if err := errors.Join(d.save(), d.close()); err != nil {
		st.t.Fatal(err)
	}
}

func TestDamagedJoiningNodeIsNotCalledTheOnlyOne(t *testing.T) {
	t.Parallel()
	st := newSite(t, 1, 2)
	st.start(1)
	st.stop(1)
	if err := os.WriteFile(filepath.Join(st.dirs[1], "raft.db"), []byte(strings.Repeat("x", 1<<16)), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := New(st.config(1, listen(t, st.peers[1].RaftAddr), listen(t, st.peers[1].APIAddr)))
	if err == nil || !strings.Contains(err.Error(), "cairn meta add") {
		t.Fatalf("the wrong advice: %v", err)
	}
}
