// Package server runs one node of the metadata service.
//
// A [Server] replicates commands with Raft over TCP, keeps the log and snapshots on disk and the
// state in Badger, and serves the gRPC API for clients and hosts. On the leader it also runs the
// timers of the background tasks. [Restore] creates a node's directory from a backup.
//
// The package provides I/O and concurrency only. Package meta/state defines what a command does,
// and package meta/leader makes the leader's decisions.
package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/grantor"
	"github.com/cairnstore/cairn/proto/pb"
)

// Server is a running node of the metadata service.
type Server struct {
	pb.UnimplementedMetaServer
	cfg    Config
	log    *slog.Logger
	dir    *nodeDir
	fsm    *fsm
	bolt   *logFile
	logs   *checksummedLog // in bolt
	grants *grantor.Grantor

	sawTiebreaker atomic.Bool               // a member has reported that it is a tiebreaker
	earlierHost   atomic.Pointer[heartbeat] // the last one from a host of an earlier release

	badLog chan struct{}   // signals that raft read a corrupt entry that is already applied; capacity 1
	vote   checksummedVote // in bolt
	snaps  *checksummedSnaps
	id     string                 // raft server id; see raft_members.go
	dials  connPool               // connections to other nodes
	addrs  map[raft.ServerID]Peer // from the configuration
	kept   bool                   // the state in Badger needs no restoring

	book        *addressBook
	known       atomic.Pointer[[]Peer] // the last known members; nil: the configured peers
	membersFile membersFile
	lineage     atomic.Pointer[lineage] // nil: the cluster was never restored
	uuid        atomic.Pointer[string]  // the cluster's id, once it is known
	changing    chan struct{}           // full while the voters are checked and changed; capacity 1
	removing    sync.Mutex              // keeps an address update from re-adding a node that has just been removed

	waitsFor atomic.Pointer[string] // why a restored node cannot start yet, or a diverged one is not repaired yet
	stalled  atomic.Pointer[string] // why raft cannot go on (raft_term.go); nil if it can

	backupReport atomic.Pointer[backupReport]
	replaying    sync.Mutex // one backup without a quorum at a time

	// Status that the node reports before raft runs.
	phase             atomic.Pointer[string] // new, restored or starting
	oldIndex, oldTerm uint64                 // found in the directory at startup

	grpc   *grpc.Server
	ctx    context.Context // canceled when Close begins
	cancel context.CancelFunc
	wg     sync.WaitGroup

	filesClosed atomic.Bool

	raft               atomic.Pointer[raft.Raft] // nil until raft is started
	trans              *transport                // set before raft
	verify             verifier
	lateness           lateness // peers that were slow to confirm leadership
	flight             flight
	disk               diskMeter
	quorumLatency      atomic.Int64 // write latency of the peers that a commit needs
	slowestPeer        atomic.Int64 // the highest write latency of a peer
	unreachable        unreachable
	diverged           divergences
	removed            atomic.Bool  // removed from the cluster (removal_check.go)
	watches            atomic.Int64 // open Watch streams
	votersChanged      atomic.Int64 // CLOCK_BOOTTIME at which this leader last changed the voters
	backups, longReads share.Pool
	served             servedBackups
	auditEnds          atomic.Pointer[pb.AuditEnds] // the last checkpoint recorded by this node
	counters           counters
	quorumStalled      atomic.Bool   // a commit needs a peer that has stepped aside
	quorumFree         atomic.Uint64 // free bytes of the peers that a commit needs
	successorsFree     atomic.Uint64 // free bytes of a majority without this node; 0 if there is none
	logLimit           atomic.Int64  // size at which raft.db is trimmed (log_trim.go)
	kick               chan struct{} // wakes the VM queue
	kickTasks          chan struct{} // wakes the assignment of tasks

	mu     sync.Mutex // guards term, err, closed
	term   *term
	err    error
	closed bool
	done   chan struct{}
}

var _ pb.MetaServer = (*Server)(nil)

// New starts a node. It returns before the node has joined its peers.
func New(cfg Config) (*Server, error) {
	s, err := begin(cfg)
	if err != nil {
		return nil, errors.Join(err, cfg.closeListeners())
	}
	return s, nil
}

// listeners returns the non-nil listeners, with raft's first.
func (cfg *Config) listeners() (ls []net.Listener) {
	for _, l := range append([]net.Listener{cfg.RaftListener, cfg.APIListener}, cfg.Local...) {
		if l != nil {
			ls = append(ls, l)
		}
	}
	return ls
}

func (cfg *Config) closeListeners() (err error) {
	for _, l := range cfg.listeners() {
		if cerr := l.Close(); !errors.Is(cerr, net.ErrClosed) {
			err = errors.Join(err, cerr)
		}
	}
	return err
}

func begin(cfg Config) (_ *Server, err error) {
	if err := cfg.check(); err != nil {
		return nil, err
	}
	s := &Server{cfg: cfg, log: cfg.Log.With("node", cfg.ID), addrs: map[raft.ServerID]Peer{}, book: newAddressBook(), done: make(chan struct{}), kick: make(chan struct{}, 1),
		kickTasks: make(chan struct{}, 1), changing: make(chan struct{}, 1)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.quorumFree.Store(math.MaxUint64)
	s.logLimit.Store(minLogLimit)
	for _, p := range cfg.Peers {
		s.addrs[raft.ServerID(p.ID)] = p
	}
	defer func() {
		if err != nil {
			s.cancel()
			err = errors.Join(err, s.closeFiles())
		}
	}()
	if s.dir, err = openDir(cfg.Dir, cfg.ID, cfg.Cluster); err != nil {
		return nil, err
	}
	if s.grants, err = grantor.Open(s.dir.file("refused.json")); err != nil {
		return nil, err
	}
	if err = s.dir.removeUnfinished(); err != nil {
		return nil, err
	}
	if err = s.room(freeOpen); err != nil {
		return nil, err
	}
	if err = s.loadIdentity(); err != nil {
		return nil, err
	}
	if err = s.openHealing(); err != nil {
		return nil, err
	}
	if err = s.preallocate(); err != nil {
		return nil, err
	}
	s.serve()
	s.wg.Go(s.watchMembers)
	s.wg.Go(s.watchRemoval)
	switch rec := s.dir.record(); {
	case !rec.Joined && len(s.others()) > 0:
		s.wg.Go(s.enter)
	case !rec.Joined:
		if err = s.decide(); err == nil {
			err = s.start()
		}
	case pending(s.lineage.Load().proto()):
		s.wg.Go(s.enterRestored)
	default:
		err = s.start()
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// Limits on the resources that one caller can use.
const (
	maxRequest = 4 << 20
	maxReply   = 64 << 20
	maxStreams = 4096 // concurrent calls per connection

	// Each of these long operations pins a read snapshot of the state.
	maxBackups    = 2
	maxLongReads  = 256 // streamed replies
	longReadsEach = 16
)

// serve starts the gRPC server. Until raft runs, it returns Unavailable for most calls.
func (s *Server) serve() {
	opts := []grpc.ServerOption{grpc.MaxRecvMsgSize(maxRequest), grpc.MaxSendMsgSize(maxReply),
		grpc.MaxConcurrentStreams(s.cfg.streams), grpc.WaitForHandlers(true), grpc.ConnectionTimeout(10 * time.Second), grpc.Creds(s.cfg.Keys.Credentials("")),
		grpc.ChainUnaryInterceptor(s.showLeader, s.cfg.Audit.Unary, access.Unary, s.lineageUnary),
		grpc.ChainStreamInterceptor(s.cfg.Audit.Stream, access.Stream, s.lineageStream),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true})}
	s.grpc = grpc.NewServer(opts...)
	pb.RegisterMetaServer(s.grpc, s)
	pb.RegisterGrantorServer(s.grpc, s.grants)
	if s.cfg.Notifier != nil {
		pb.RegisterNotifierServer(s.grpc, s.cfg.Notifier)
	}
	for _, l := range s.cfg.listeners()[1:] {
		s.wg.Go(func() {
			if err := s.grpc.Serve(l); err != nil && s.ctx.Err() == nil {
				s.fail(fmt.Errorf("serving metadata at %s: %w", l.Addr(), err))
			}
		})
	}
}

// Done returns a channel that is closed when the node has stopped, through Close or a failure.
func (s *Server) Done() <-chan struct{} { return s.done }

// Err returns the reason why the node failed. It is nil while the node runs and after a normal
// Close.
func (s *Server) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// fail stops the node from serving. The process should then exit, because the failed component may
// hang, and a restart repairs what can be repaired.
func (s *Server) fail(err error) {
	s.mu.Lock()
	if s.err != nil || s.closed {
		s.mu.Unlock()
		return
	}
	s.err = err
	close(s.done)
	s.mu.Unlock()
	if r := s.raft.Load(); r != nil { // its heartbeats would go on until Close, which a hung disk can hold up
		s.trans.resign(r.CurrentTerm(), maxElection)
	}
	s.log.Error("metadata node failed", "err", err)
	if s.cfg.Fatal != nil {
		s.cfg.Fatal(err)
	}
}

// Close stops the node and waits for all its goroutines. After a failure it may block on a
// component that hangs.
func (s *Server) Close() error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil
	}
	s.closed = true
	if s.err == nil {
		close(s.done)
	}
	s.mu.Unlock()
	s.cancel()
	var err error
	if r := s.raft.Load(); r != nil {
		s.fsm.halt() // raft waits for a snapshot that is being written
		f := r.Shutdown()
		s.grpc.Stop()
		err = errors.Join(f.Error(), s.trans.Close())
	} else {
		s.grpc.Stop()
	}
	s.wg.Wait()
	return errors.Join(err, s.cfg.closeListeners(), s.closeFiles())
}
