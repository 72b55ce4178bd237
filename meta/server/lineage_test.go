package server

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// site is a trio whose nodes keep the configuration that they were first started with, and
// a members file outside their directories.
type site struct {
	*trio
}

// newSite starts the first nodes as a cluster. The others are configured with join = true.
func newSite(t *testing.T, first, all int) *site {
	t.Helper()
	st := &site{trio: &trio{t: t, nodes: make([]*Server, all)}}
	for i := range all {
		raftL, apiL := listen(t, ownAddr()), listen(t, ownAddr())
		st.peers = append(st.peers, Peer{ID: "meta-" + string(rune('1'+i)), RaftAddr: raftL.Addr().String(), APIAddr: apiL.Addr().String()})
		st.dirs = append(st.dirs, filepath.Join(t.TempDir(), "meta"))
		if err := errors.Join(raftL.Close(), apiL.Close()); err != nil {
			t.Fatal(err)
		}
	}
	dayOne := slices.Clone(st.peers[:first])
	st.set = func(i int, c *Config) {
		c.MembersFile, c.Peers, c.Join = st.dirs[i]+".members", []Peer{st.peers[i]}, i >= first
		if !c.Join {
			c.Peers = slices.Clone(dayOne)
			c.Peers[i] = st.peers[i]
		}
	}
	t.Cleanup(st.stopAll)
	for i := range first {
		st.start(i)
	}
	hostUp(t, st.ctx(), st.client(), 1)
	return st
}

func (st *site) stopAll() {
	for i := range st.nodes {
		st.stop(i)
	}
}

// replace stops a node and puts another in its place.
func (st *site) replace(old, by int) {
	st.t.Helper()
	st.stop(old)
	st.start(by)
	if _, err := st.client().ReplaceNode(st.ctx(), st.peers[by].APIAddr, st.peers[old].ID); err != nil {
		st.t.Fatal(err)
	}
}

// backup writes a backup. Without members, it has the format of older versions.
func (st *site) backup(withMembers bool) string {
	st.t.Helper()
	var in, out bytes.Buffer
	if err := st.client().Backup(st.ctx(), &in); err != nil {
		st.t.Fatal(err)
	}
	h, err := readHeader(&in)
	if !withMembers {
		h.Members = nil
	}
	file := filepath.Join(st.t.TempDir(), "backup")
	err = errors.Join(err, writeHeader(&out, h))
	_, cerr := io.Copy(&out, &in)
	if err := errors.Join(err, cerr, os.WriteFile(file, out.Bytes(), 0o600)); err != nil {
		st.t.Fatal(err)
	}
	return file
}

func (st *site) empty(i int) {
	st.t.Helper()
	st.stop(i)
	if err := os.RemoveAll(st.dirs[i]); err != nil {
		st.t.Fatal(err)
	}
}

func (st *site) restore(file string, nodes ...int) {
	st.t.Helper()
	for _, i := range nodes {
		st.empty(i)
		if _, err := Restore(st.config(i, nil, nil), file); err != nil {
			st.t.Fatal(err)
		}
	}
	for _, i := range nodes {
		st.start(i)
	}
}

// oneCluster waits until the running nodes follow one leader with one state, and checks
// their volumes.
func (st *site) oneCluster(want ...string) {
	st.t.Helper()
	until(st.t, func() string {
		leader := st.nodes[st.leader()].node()
		for _, s := range st.nodes {
			if s != nil && s.node().LeaderAddr != leader.Addr {
				return s.id + " does not follow " + leader.Id
			}
		}
		return ""
	})
	var got []string
	for _, v := range volumes(st.t, st.ctx(), st.client()) {
		got = append(got, v.Name)
	}
	if !slices.Equal(got, want) {
		st.t.Fatalf("volumes %q, want %q", got, want)
	}
	st.agree()
}

// ends waits until a node has stopped itself with an error that contains saying.
func (st *site) ends(i int, saying string) {
	st.t.Helper()
	until(st.t, func() string {
		if err := st.nodes[i].Err(); !errors.Is(err, status.Conflict) || !strings.Contains(err.Error(), saying) {
			return st.peers[i].ID + " has not ended saying " + saying
		}
		return ""
	})
	st.stop(i)
}

func (st *site) waits(i int, saying string) {
	st.t.Helper()
	until(st.t, func() string {
		if n := st.nodes[i].node(); n.State != phaseRestored || !strings.Contains(n.Detail, saying) {
			return n.Name + " is " + n.State + ": " + n.Detail
		}
		return ""
	})
}

func TestRestoreTakesMembersFromBackup(t *testing.T) {
	t.Parallel()
	st := newSite(t, 3, 4)
	must(t, st.ctx(), st.client(), create("v"))
	st.replace(2, 3)
	file, old := st.backup(true), st.backup(false)
	st.stopAll()

	refused := func(i int, file string) {
		t.Helper()
		st.empty(i)
		_, err := Restore(st.config(i, nil, nil), file)
		if _, serr := os.Stat(st.dirs[i]); !errors.Is(err, status.Conflict) || !strings.Contains(err.Error(), "--members-from-config") || serr == nil {
			t.Fatalf("restore on %s: %v; its directory: %v", st.peers[i].ID, err, serr)
		}
	}
	refused(2, file) // it was removed
	refused(0, old)  // its peers are no longer the members
	refused(3, old)  // it lists no peers
	st.restore(file, 0, 1, 3)
	st.oneCluster("v")

	// The operator names other members.
	st.stopAll()
	st.set = func(_ int, c *Config) { c.Peers, c.MembersFromPeers = st.peers[1:], true }
	st.restore(old, 1, 2, 3)
	st.oneCluster("v")
}

func TestRestoreWithoutMembersUsesUnchangedPeers(t *testing.T) {
	t.Parallel()
	st := newSite(t, 3, 4)
	must(t, st.ctx(), st.client(), create("v"))
	file := st.backup(false)
	st.stopAll()
	st.restore(file, 0, 1)
	st.oneCluster("v")
	st.restore(file, 2) // joins late
	st.start(3)
	if _, err := st.client().AddNode(st.ctx(), st.peers[3].APIAddr); err != nil {
		t.Fatal(err)
	}
	st.oneCluster("v")
}

// The survivor was added to the cluster later, so its configuration lists no peers.
func TestSurvivorIsRestoredAsOnlyMember(t *testing.T) {
	t.Parallel()
	st := newSite(t, 1, 2)
	st.start(1)
	if _, err := st.client().AddNode(st.ctx(), st.peers[1].APIAddr); err != nil {
		t.Fatal(err)
	}
	must(t, st.ctx(), st.client(), create("v"))
	st.stop(0)
	var saved bytes.Buffer
	until(t, func() string {
		if err := st.client().BackupSurvivor(st.ctx(), st.peers[1].APIAddr, &saved); err != nil {
			return err.Error()
		}
		return ""
	})
	file, set := filepath.Join(t.TempDir(), "backup"), st.set
	if err := os.WriteFile(file, saved.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	st.set = func(i int, c *Config) { set(i, c); c.OnlyMember = true }
	st.restore(file, 1)
	st.oneCluster("v")
}

func TestSecondRestoreIsLaterDespiteAWrongClock(t *testing.T) {
	t.Parallel()
	st := newSite(t, 1, 1)
	set, last := st.set, int64(0)
	for _, ahead := range []time.Duration{48 * time.Hour, 0} {
		st.set = func(i int, c *Config) { set(i, c); c.clock = func() time.Time { return time.Now().Add(ahead) } }
		st.restore(st.backup(true), 0)
		st.oneCluster()
		started := st.nodes[0].lineage.Load().Started
		if started <= last {
			t.Errorf("the restores have the times %d and %d", last, started)
		}
		last = started
	}
}

func TestRestoreSupersedesOldNode(t *testing.T) {
	t.Parallel()
	st := newSite(t, 3, 3)
	must(t, st.ctx(), st.client(), create("v"))
	file := st.backup(true)
	for range 2 { // the second time, the old node comes from a restore of the same backup
		must(t, st.ctx(), st.client(), create("since"))
		st.agree()
		st.stopAll()
		st.start(2) // its log is the longest
		st.restore(file, 0, 1)
		st.ends(2, "from before a restore")
		st.oneCluster("v")
		p := st.peers[2]
		if _, err := New(st.config(2, listen(t, p.RaftAddr), listen(t, p.APIAddr))); !errors.Is(err, status.Conflict) {
			t.Fatalf("a superseded node starts again: %v", err)
		}
		st.empty(2)
		st.start(2)
		st.oneCluster("v")
	}
}

// A backup that is restored elsewhere for a test has the same node ids as the cluster in use. A
// copy that has no leader yet would stop this node as soon as it has one.
func TestSurveyIgnoresRestoredCopyOfCluster(t *testing.T) {
	t.Parallel()
	for name, restored := range map[string][]int{"with a leader": {0, 1, 2}, "without a leader": {2}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			st, rehearsal := newSite(t, 3, 3), newSite(t, 3, 3)
			file := rehearsal.backup(true)
			rehearsal.stopAll()
			rehearsal.restore(file, restored...)
			if len(restored) == 3 {
				rehearsal.oneCluster()
			}
			st.stop(2)
			s, silent := st.nodes[0], st.peers[2]
			s.book.mu.Lock()
			s.book.announced[silent.ID] = rehearsal.peers[2].APIAddr
			s.book.mu.Unlock()
			s.survey()
			if p, _ := s.member(raft.ServerID(silent.ID)); p != silent {
				t.Errorf("%s is looked for at %s, in the restored copy", p.ID, p.APIAddr)
			}
		})
	}
}

func TestRestoreFromDifferentBackupsDoesNotMix(t *testing.T) {
	t.Parallel()
	st := newSite(t, 3, 3)
	must(t, st.ctx(), st.client(), create("a"))
	older := st.backup(true)
	must(t, st.ctx(), st.client(), create("b"))
	newer := st.backup(true)

	st.restore(newer, 2) // while the cluster runs
	st.waits(2, "still running")
	st.stop(1)
	st.restore(older, 0)
	st.waits(0, "meta-3 was not restored from the same backup")
	st.restore(older, 1)
	st.waits(2, "still running")
	st.stop(2)
	st.oneCluster("a")
}

func TestWipedNodeUsesCurrentMembers(t *testing.T) {
	t.Parallel()
	t.Run("grown from one node", func(t *testing.T) {
		t.Parallel()
		st := newSite(t, 1, 3)
		must(t, st.ctx(), st.client(), create("v"))
		for i := 1; i < 3; i++ {
			st.start(i)
			if _, err := st.client().AddNode(st.ctx(), st.peers[i].APIAddr); err != nil {
				t.Fatal(err)
			}
		}
		st.empty(0)
		st.start(0)
		st.oneCluster("v")
	})
	t.Run("a node was replaced", func(t *testing.T) {
		t.Parallel()
		st := newSite(t, 3, 4)
		must(t, st.ctx(), st.client(), create("v"))
		st.replace(2, 3)
		st.empty(0)
		if err := os.RemoveAll(st.dirs[0] + ".members"); err != nil { // it learns the members from its peers
			t.Fatal(err)
		}
		st.start(0)
		st.oneCluster("v")
		st.empty(2)
		st.start(2)
		st.ends(2, "join = true")
	})
}

// renumber restarts a node at new addresses, which only its own configuration has.
func (st *site) renumber(i int) {
	st.t.Helper()
	st.stop(i)
	raftL, apiL := listen(st.t, ownAddr()), listen(st.t, ownAddr())
	st.peers[i].RaftAddr, st.peers[i].APIAddr = raftL.Addr().String(), apiL.Addr().String()
	st.run(i, raftL, apiL)
}

func TestNodesFollowNewAddress(t *testing.T) {
	t.Parallel()
	st := newSite(t, 3, 4)
	st.replace(2, 3)
	for _, i := range []int{3, 0, 1} { // an added node, and nodes that the others have configured
		st.renumber(i)
		st.oneCluster()
	}
	st.awaitRecordedAddresses()
	st.stopAll() // the configurations of meta-1 and meta-2 are out of date
	st.start(0)
	st.start(1)
	st.oneCluster()
}

func TestAddNodeUpdatesMemberAddress(t *testing.T) {
	t.Parallel()
	st := newSite(t, 3, 3)
	moves := (st.leader() + 1) % 3
	set := st.set
	st.set = func(i int, c *Config) { // it finds no other node, so it cannot announce itself
		set(i, c)
		for j := range c.Peers {
			if j != i {
				c.Peers[j].APIAddr = "127.0.0.1:1"
			}
		}
	}
	st.renumber(moves)
	nodes, err := st.client().AddNode(st.ctx(), st.peers[moves].APIAddr)
	if err != nil || len(nodes) != 3 || slices.ContainsFunc(nodes, func(n *pb.NodeReply) bool { return n.State == "unreachable" }) {
		t.Fatalf("%v: %v", nodes, err)
	}
	must(t, st.ctx(), st.client(), create("v"))
	st.agree()
}
