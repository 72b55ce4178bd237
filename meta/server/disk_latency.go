package server

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// This file makes a slow disk delay commands rather than stop them. Each node measures its writes
// to raft's log and vote, and
//
//   - reports the latency, for `cairn status`;
//   - extends the timeouts that cover writes: elections, raft's queue and the watchdog;
//   - acknowledges heartbeats while a write blocks raft's main loop (raft_slow_disk.go);
//   - resigns as leader if a majority with much faster disks can take over.

const (
	stuckWrite    = 3 * time.Second // a single write that takes this long also counts as slow
	fasterBy      = 4               // how much faster the disks of a leader's successors must be
	writesPerWait = 8               // an election takes six consecutive writes
	maxElection   = time.Minute
	resignEvery   = time.Minute // minimum interval, because the others may fail to elect a successor
)

// diskMeter measures the writes of raft's main loop, which are sequential.
type diskMeter struct {
	failed atomic.Bool // the last write to the log has failed

	mu    sync.Mutex       // guards both below
	last  [3]time.Duration // newest first
	began time.Time        // start of the write in progress; zero if there is none
}

func (m *diskMeter) measure(write func() error) error {
	began := time.Now()
	m.mu.Lock()
	m.began = began
	m.mu.Unlock()
	err := write()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.last, m.began = [3]time.Duration{time.Since(began), m.last[0], m.last[1]}, time.Time{}
	return err
}

// writing returns the age of the write in progress, or 0.
func (m *diskMeter) writing() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.began.IsZero() {
		return 0
	}
	return time.Since(m.began)
}

// completed returns the minimum latency of the last n writes.
func (m *diskMeter) completed(n int) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Min(m.last[:n])
}

// latency returns completed(n), or the age of a stuck write if that is greater.
func (m *diskMeter) latency(n int) time.Duration {
	if age := m.writing(); age >= stuckWrite {
		return max(age, m.completed(n))
	}
	return m.completed(n)
}

type meteredLog struct {
	raft.LogStore
	meter *diskMeter
}

// StoreLog implements raft.LogStore.
func (l meteredLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore.
func (l meteredLog) StoreLogs(entries []*raft.Log) error {
	err := l.meter.measure(func() error { return l.LogStore.StoreLogs(entries) })
	l.meter.failed.Store(err != nil)
	return err
}

// IsMonotonic implements raft.MonotonicLogStore.
func (l meteredLog) IsMonotonic() bool {
	m, is := l.LogStore.(raft.MonotonicLogStore)
	return is && m.IsMonotonic()
}

type meteredVote struct {
	raft.StableStore
	meter *diskMeter
}

// Set implements raft.StableStore.
func (v meteredVote) Set(key, val []byte) error {
	return v.meter.measure(func() error { return v.StableStore.Set(key, val) })
}

// SetUint64 implements raft.StableStore.
func (v meteredVote) SetUint64(key []byte, val uint64) error {
	return v.meter.measure(func() error { return v.StableStore.SetUint64(key, val) })
}

// peerLatencies returns the write latencies of the active voters, lowest first.
func peerLatencies(replies []*pb.NodeReply) (all []time.Duration) {
	for _, r := range replies {
		if r.GetRole() == "voter" && runsRaft(r) {
			all = append(all, time.Duration(r.WriteMs)*time.Millisecond)
		}
	}
	slices.Sort(all)
	return all
}

// notePeerDisks records the disk latencies that the other nodes reported.
func (s *Server) notePeerDisks(replies []*pb.NodeReply) {
	var quorum, slowest time.Duration
	all, needed := peerLatencies(replies), len(voters(s.servers()))/2
	if len(all) > 0 && needed > 0 {
		quorum, slowest = all[min(needed, len(all))-1], all[len(all)-1]
	}
	s.quorumLatency.Store(int64(quorum))
	s.slowestPeer.Store(int64(slowest))
}

// diskPatience returns the time to allow for a few consecutive writes on a majority that includes
// this node. A write that hangs on this node does not extend it.
func (s *Server) diskPatience() time.Duration {
	return writesPerWait * max(s.disk.completed(2), time.Duration(s.quorumLatency.Load()))
}

// enqueueWait returns the timeout for handing a command to raft's main loop, which accepts none
// while it writes.
func (s *Server) enqueueWait() time.Duration { return enqueueTimeout + 2*s.disk.latency(1) }

// adaptTimeouts lengthens elections for slow disks, and suspends those that the node cannot win.
func (s *Server) adaptTimeouts(r *raft.Raft) {
	const never = 365 * 24 * time.Hour
	heartbeat, election := s.cfg.Timeout, max(s.cfg.Timeout, min(s.diskPatience(), maxElection))
	if s.campaignsInVain() {
		heartbeat, election = never, never
	}
	if c := r.ReloadableConfig(); election != c.ElectionTimeout {
		c.HeartbeatTimeout, c.ElectionTimeout = heartbeat, election
		if err := r.ReloadConfig(c); err != nil {
			s.log.Warn("cannot adapt the election timeout", "err", err)
		}
	}
}

// watchDisk adapts the election timeout to the disks' latency, and gives up the leadership if this
// node's disk is slow, full or failing.
func (s *Server) watchDisk() {
	var resigned time.Time
	led := time.Now() // when a leader was last known
	for linux.Sleep(s.ctx, s.cfg.tick) == nil {
		r := s.raft.Load()
		s.adaptTimeouts(r)
		if _, id := r.LeaderWithID(); id != "" {
			led = time.Now()
		}
		s.stepAside(time.Since(led))
		if term := r.CurrentTerm(); s.leadsIn(term) && time.Since(resigned) > resignEvery && s.hasFasterSuccessors() {
			resigned = time.Now()
			s.trans.resign(term, abstainFor*s.cfg.Timeout)
			s.log.Warn("resigning as metadata leader: this node's disk is slow", "dir", s.dir.path, "write_latency", s.disk.latency(2))
		}
	}
}

// hasFasterSuccessors reports whether this node's disk is slow and those of a majority are not. It
// requires three slow writes, by which time the followers have measured the two that they report.
func (s *Server) hasFasterSuccessors() bool {
	own := s.disk.latency(3)
	if own < state.SlowWrite {
		return false
	}
	all, majority := peerLatencies(s.askAll(s.ctx, s.others())), len(voters(s.servers()))/2+1
	return len(all) >= majority && fasterBy*all[majority-1] < own
}

// remeasure follows a slow write with more writes until it is clear whether the disk is slow.
func (s *Server) remeasure(*leader.Term, time.Duration) error {
	if s.disk.completed(1) < state.SlowWrite || s.disk.completed(3) >= state.SlowWrite {
		return nil
	}
	return s.propose(&pb.Housekeeping{Audit: true})
}

// anySlowDisk reports whether the latest writes of any node were slow.
func (s *Server) anySlowDisk() bool {
	return max(s.disk.completed(2), time.Duration(s.slowestPeer.Load())) >= state.SlowWrite
}
