package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// solo starts a cluster of one node.
func solo(t *testing.T, dir string, set func(c *Config)) (*Server, error) {
	t.Helper()
	r, a := listen(t, "127.0.0.1:0"), listen(t, "127.0.0.1:0")
	c := Config{ID: "meta-1", Cluster: "test", Dir: dir, RaftListener: r, APIListener: a, Placer: firstStores{}, Timeout: 50 * time.Millisecond, Log: quiet(),
		Peers: []Peer{{ID: "meta-1", RaftAddr: r.Addr().String(), APIAddr: a.Addr().String()}}}
	if set != nil {
		set(&c)
	}
	s, err := New(c)
	if err == nil {
		t.Cleanup(func() {
			if err := s.Close(); err != nil {
				t.Error(err)
			}
		})
	}
	return s, err
}

func soloClient(t *testing.T, s *Server) *client.Client {
	c := client.New(client.Config{Addrs: []string{s.cfg.Peers[0].APIAddr}})
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	return c
}

func attach(volume, host, session string) *pb.Attach {
	return &pb.Attach{Volume: volume, Host: host, Session: session}
}

// doFor sends an attach with the given timeout.
func doFor(c *client.Client, d time.Duration, op *pb.Attach) (*pb.Result, error) {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	return c.Do(ctx, &pb.Command{Op: &pb.Command_Attach{Attach: op}})
}

// wantBlocked requires an attach to wait for a lease. The node says so only answerTime before the
// deadline, so the window doubles until that answer arrives in time.
func wantBlocked(t *testing.T, c *client.Client, op *pb.Attach) {
	t.Helper()
	for window := time.Second; ; window *= 2 {
		res, err := doFor(c, window, op)
		if errors.Is(err, status.Unknown) && strings.Contains(err.Error(), "lease") {
			return
		}
		if !errors.Is(err, context.DeadlineExceeded) || window > patience/4 {
			t.Fatalf("attach on %s did not wait for the lease: %v %v", op.Host, res, err)
		}
	}
}

// With leases of an hour nothing expires during the test, so an attach that returns did not wait,
// and one that must wait is seen to block.
func TestAttachWaitsForLeaseUnlessEnded(t *testing.T) {
	s, err := solo(t, t.TempDir(), func(c *Config) { c.Lease = time.Hour })
	if err != nil {
		t.Fatal(err)
	}
	c := soloClient(t, s)
	ctx := context.Background()
	hostUp(t, ctx, c, 1)
	hostUp(t, ctx, c, 2)
	must(t, ctx, c, create("v"))
	renew := func(host, session string, v *pb.Volume, release bool) *pb.RenewReply {
		t.Helper()
		req := &pb.RenewRequest{Host: host, Session: session}
		l := []*pb.Lease{{VolumeId: v.Id, Epoch: v.Epoch}}
		if release {
			req.Release = l
		} else {
			req.Leases = l
		}
		rep, err := c.Renew(ctx, req)
		if err != nil {
			t.Fatal(err)
		}
		return rep
	}
	quick := func(op *pb.Attach) *pb.Volume {
		t.Helper()
		res, err := doFor(c, patience, op)
		if err != nil {
			t.Fatalf("attach on %s: %v", op.Host, err)
		}
		return res.Volume
	}

	v := quick(attach("v", "host-1", "a"))
	if rep := renew("host-1", "a", v, false); len(rep.Volumes) != 1 || rep.LeaseMs != 3600_000 || rep.Volumes[0].SizeBytes != v.SizeBytes {
		t.Fatalf("renewal: %v", rep)
	}
	if _, err := doFor(c, patience, attach("v", "host-2", "b")); !errors.Is(err, status.Held) || !strings.Contains(err.Error(), "host-1") {
		t.Fatalf("a held volume: %v", err)
	}
	take := attach("v", "host-2", "b")
	take.Takeover = true
	wantBlocked(t, c, take)
	if rep := renew("host-1", "a", v, false); len(rep.Refused) != 1 || len(rep.Volumes) != 0 {
		t.Fatalf("a fenced holder renewed: %v", rep)
	}
	// The attach was committed, and its holder retries under its own session. It must still wait
	// for the previous holder's lease.
	wantBlocked(t, c, attach("v", "host-2", "b"))
	// The previous holder cannot release that lease any more, because its epoch has ended. Only
	// expiry or the loss of that host would end it. The test continues with a new volume.
	must(t, ctx, c, create("w"))
	w := quick(attach("w", "host-1", "a"))
	renew("host-1", "a", w, false)
	gone := attach("w", "host-1", "a2")
	gone.PredecessorGone = true
	w = quick(gone)
	renew("host-1", "a2", w, false)
	w = quick(attach("w", "host-1", "a2")) // the same process again
	renew("host-1", "a2", w, false)
	renew("host-2", "b", w, true) // not the holder, so it cannot release
	if _, err := doFor(c, patience, attach("w", "host-2", "b")); !errors.Is(err, status.Held) {
		t.Fatalf("a lease was released by another host: %v", err)
	}
	renew("host-1", "a2", w, true)
	w = quick(attach("w", "host-2", "b")) // no takeover needed: the lease has ended
	renew("host-2", "b", w, false)
	must(t, ctx, c, &pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: w.Id, Epoch: w.Epoch}}})
	w = quick(attach("w", "host-1", "a3"))
	if w.Epoch != 5 {
		t.Fatalf("epoch %d after five attaches", w.Epoch)
	}
}

// A holder that does not renew loses its volume to the next attach, which waits for the lease to
// expire.
func TestExpiredLeaseAllowsAttach(t *testing.T) {
	s, err := solo(t, t.TempDir(), func(c *Config) { c.Lease = 200 * time.Millisecond })
	if err != nil {
		t.Fatal(err)
	}
	c := soloClient(t, s)
	ctx := context.Background()
	hostUp(t, ctx, c, 1)
	must(t, ctx, c, create("v"))
	begin := linux.SinceBoot()
	if _, err := doFor(c, patience, attach("v", "host-1", "a")); err != nil {
		t.Fatal(err)
	}
	until(t, func() string {
		if _, err := doFor(c, patience, attach("v", "host-2", "b")); err != nil {
			if !errors.Is(err, status.Held) {
				t.Fatal(err)
			}
			return err.Error()
		}
		return ""
	})
	if took := linux.SinceBoot() - begin; took < 700*time.Millisecond {
		t.Fatalf("admitted after %v", took)
	}
}

// A foreign or corrupt directory is refused with a clear error, and left unchanged.
func TestOpenRefusesForeignDirectory(t *testing.T) {
	dir := t.TempDir()
	s, err := solo(t, dir, nil)
	if err != nil {
		t.Fatal(err)
	}
	must(t, context.Background(), soloClient(t, s), &pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{ClusterId: "c"}}})
	if _, err := solo(t, dir, nil); !errors.Is(err, status.Held) || !strings.Contains(err.Error(), "in use") {
		t.Fatalf("an occupied directory: %v", err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(dir, "node.json")
	good, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	other := func(c *Config) {
		c.ID = "meta-9"
		c.Peers[0].ID = "meta-9"
	}
	for _, x := range []struct {
		what string
		with string // replaces node.json; "-" removes it
		set  func(c *Config)
		kind status.Kind
		says string
	}{
		{"another version", strings.Replace(string(good), `"format": 2`, `"format": 7`, 1), nil, status.Unsupported, "format version 7"},
		{"another node", string(good), other, status.Conflict, "belongs to node meta-1"},
		{"another cluster", string(good), func(c *Config) { c.Cluster = "theirs" }, status.Conflict, "belongs to cluster test"},
		{"a flipped bit", strings.Replace(string(good), `"joined": true`, `"joinfd": true`, 1), nil, status.Corrupt, "checksum"},
		{"a damaged record", "{", nil, status.Corrupt, "corrupt"},
		{"no record", "-", nil, status.Corrupt, "no node.json"},
	} {
		if err := os.WriteFile(file, []byte(x.with), 0o600); err != nil {
			t.Fatal(err)
		}
		if x.with == "-" {
			if err := os.Remove(file); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := solo(t, dir, x.set); !errors.Is(err, x.kind) || !strings.Contains(err.Error(), x.says) {
			t.Errorf("%s: %v (%v)", x.what, err, status.Of(err))
		}
	}
	if err := os.WriteFile(file, good, 0o600); err != nil {
		t.Fatal(err)
	}
	s, err = solo(t, dir, nil)
	if err != nil {
		t.Fatalf("after all these: %v", err)
	}
	if rep, err := soloClient(t, s).Query(context.Background(), &pb.QueryRequest{Q: &pb.QueryRequest_Cluster{Cluster: true}}); err != nil || rep.ClusterId != "c" {
		t.Fatalf("after all these: %v %v", rep, err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(dir, "raft.db")); err != nil {
		t.Fatal(err)
	}
	if _, err := solo(t, dir, nil); !errors.Is(err, status.Corrupt) || !strings.Contains(err.Error(), "log") {
		t.Errorf("without its log: %v", err)
	}
}

// hungLog is a log whose writes hang while hang is set.
type hungLog struct {
	raft.LogStore
	hang atomic.Bool
	free chan struct{}
}

func (h *hungLog) StoreLogs(logs []*raft.Log) error {
	if h.hang.Load() {
		<-h.free
	}
	return h.LogStore.StoreLogs(logs)
}

// A leader with a hung disk stops itself, because raft would keep it as leader forever.
func TestWatchdogStopsLeaderWithHungDisk(t *testing.T) {
	h := &hungLog{free: make(chan struct{})}
	fatal := make(chan error, 1)
	s, err := solo(t, t.TempDir(), func(c *Config) {
		c.tick = 100 * time.Millisecond // one slow sync during the setup must not count as a hang
		c.logs = func(l raft.LogStore) raft.LogStore { h.LogStore = l; return h }
		c.Fatal = func(err error) { fatal <- err }
	})
	if err != nil {
		t.Fatal(err)
	}
	c := soloClient(t, s)
	hostUp(t, context.Background(), c, 1)
	h.hang.Store(true)
	defer close(h.free) // before the node is closed
	ctx, cancel := context.WithCancel(context.Background())
	told := make(chan error, 1)
	go func() {
		_, err := c.Do(ctx, create("v"))
		told <- err
	}()
	err = <-fatal
	<-s.Done()
	if !errors.Is(err, status.IO) || !errors.Is(s.Err(), status.IO) || !strings.Contains(err.Error(), "hung") {
		t.Errorf("ended with %v, %v", err, s.Err())
	}
	cancel()
	if err := <-told; !errors.Is(err, status.Unknown) {
		t.Errorf("the command in flight was told %v", err)
	}
}

// With little free space, commands that use more are refused, those that keep volumes running are
// accepted for longer, and a refusal does not use a sequence number.
func TestLowDiskSpaceRefusesCommands(t *testing.T) {
	var free atomic.Uint64
	free.Store(1 << 30)
	s, err := solo(t, t.TempDir(), func(c *Config) { c.free = func(string) (uint64, error) { return free.Load(), nil } })
	if err != nil {
		t.Fatal(err)
	}
	c, ctx := soloClient(t, s), context.Background()
	hostUp(t, ctx, c, 1)
	must(t, ctx, c, create("v"))
	free.Store(63 << 20)
	for range 3 {
		if _, err := c.Do(ctx, create("w")); !errors.Is(err, status.NoSpace) || !strings.Contains(err.Error(), "63 MiB") {
			t.Fatalf("with 63 MiB: %v", err)
		}
	}
	must(t, ctx, c, &pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "v"}}})
	free.Store(15 << 20)
	if _, err := c.Do(ctx, &pb.Command{Op: &pb.Command_ChangeMembers{ChangeMembers: &pb.ChangeMembers{}}}); !errors.Is(err, status.NoSpace) {
		t.Fatalf("with 15 MiB: %v", err)
	}
	free.Store(1 << 30)
	must(t, ctx, c, create("w"))
}

// A node that has lost its data neither votes nor campaigns before it has caught up, so it cannot
// undo committed entries together with a lagging node.
func TestWipedNodeDoesNotVote(t *testing.T) {
	t.Parallel()
	tr := newTrio(t, nil)
	ctx, c := tr.ctx(), tr.client()
	hostUp(t, ctx, c, 1)
	tr.agree()
	first := tr.leader()
	lags, loses := (first+1)%3, (first+2)%3
	tr.stop(lags)
	for _, name := range []string{"a", "b", "c"} {
		must(t, ctx, c, create(name)) // acknowledged by the leader and the node that will be wiped
	}
	index := tr.nodes[first].node().LastIndex
	tr.stop(loses)
	tr.stop(first)
	// This is the wiped node's directory after it has queried its peers, and has learned the term.
	if err := os.RemoveAll(tr.dirs[loses]); err != nil {
		t.Fatal(err)
	}
	d, err := openDir(tr.dirs[loses], tr.peers[loses].ID, "test")
	if err != nil {
		t.Fatal(err)
	}
	d.rec.Joined, d.rec.NeedIndex, d.rec.AboveTerm = true, index, 2
	log, err := openLogFile(d.file("raft.db"), quiet())
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(checksummedVote{log}.SetUint64([]byte("CurrentTerm"), 2), log.Close(), d.save(), d.close()); err != nil {
		t.Fatal(err)
	}
	tr.start(loses)
	tr.start(lags)
	until(t, func() string { // the lagging node has requested its vote repeatedly
		for _, i := range []int{lags, loses} {
			if tr.nodes[i].node().Leader {
				t.Fatalf("%s was elected by a node without memory", tr.peers[i].ID)
			}
		}
		if tr.nodes[loses].trans.vote.refusals.Load() < 5 {
			return "the lagging node does not stand for election"
		}
		if term := tr.nodes[loses].votingTerm(); term != 0 {
			t.Fatalf("a node that may have forgotten its vote confirms term %d", term)
		}
		return ""
	})
	tr.start(first)
	if got := volumes(t, ctx, c); len(got) != 3 {
		t.Fatalf("%d volumes, three were committed", len(got))
	}
	tr.agree()
}

// Close leaves no goroutine running.
func TestCloseLeavesNothingRunning(t *testing.T) {
	before := runtime.NumGoroutine()
	tr := newTrio(t, nil)
	c := client.New(client.Config{Addrs: tr.addrs()})
	hostUp(t, tr.ctx(), c, 1)
	if err := c.Close(); err != nil {
		t.Error(err)
	}
	for i := range 3 {
		tr.stop(i)
	}
	until(t, func() string { // raft's goroutines exit shortly after Close returns
		if n := runtime.NumGoroutine(); n > before {
			buf := make([]byte, 1<<20)
			return string(buf[:runtime.Stack(buf, true)])
		}
		return ""
	})
}

// The directory record has the documented format.
func TestRecordFormat(t *testing.T) {
	b, err := json.Marshal(record{Format: 2, ID: "meta-1", Cluster: "c", Joined: true, NeedIndex: 5, AboveTerm: 2})
	if want := `{"format":2,"id":"meta-1","cluster":"c","joined":true,"need_index":5,"above_term":2}`; err != nil || string(b) != want {
		t.Fatalf("%s, want %s", b, want)
	}
}

// With a corrupt snapshot and no state, a node either recovers fully from an older snapshot and the
// log, or reports what to do.
func TestCorruptSnapshotIsNeverServed(t *testing.T) {
	t.Parallel()
	const n = 120
	whole, refused := 0, 0
	for _, damage := range []int{1, snapshotsKept} { // the newest snapshot, or all of them
		dir := t.TempDir()
		set := func(c *Config) { c.snapEvery = 25 }
		s, err := solo(t, dir, set)
		if err != nil {
			t.Fatal(err)
		}
		c, ctx := soloClient(t, s), context.Background()
		hostUp(t, ctx, c, 1)
		for i := range n {
			must(t, ctx, c, create(fmt.Sprintf("v%d", i)))
			if i%40 == 39 {
				if err := s.raft.Load().Snapshot().Error(); err != nil && !errors.Is(err, raft.ErrNothingNewToSnapshot) {
					t.Fatal(err)
				}
			}
		}
		snaps, err := s.snaps.List()
		if err != nil || len(snaps) < 2 {
			t.Fatalf("%d snapshots: %v", len(snaps), err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		if err := os.RemoveAll(filepath.Join(dir, "state")); err != nil {
			t.Fatal(err)
		}
		for _, m := range snaps[:min(damage, len(snaps))] {
			file := filepath.Join(dir, "snapshots", m.ID, "state.bin")
			b, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			b[len(b)/2] ^= 4
			if err := os.WriteFile(file, b, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		s, err = solo(t, dir, set)
		if err != nil {
			if !errors.Is(err, status.Corrupt) || !strings.Contains(err.Error(), "restore a backup") {
				t.Fatalf("%d damaged: %v", damage, err)
			}
			refused++
			continue
		}
		if got := volumes(t, ctx, soloClient(t, s)); len(got) != n {
			t.Fatalf("%d damaged: %d volumes of %d", damage, len(got), n)
		}
		whole++
	}
	if refused == 0 {
		t.Error("a node without any snapshot and with a cut log started")
	}
	t.Logf("%d came back whole, %d refused", whole, refused)
}
