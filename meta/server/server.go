// Package server is one node of the metadata service: the shell around
// meta/state and meta/leader.
//
// Duty: raft on TCP, its log and snapshots on disk, the state in Badger; the
// calls of clients and hosts, answered by the leader; the timers of the leader's
// steps. Layer: F4. It does not decide what a mutation does (meta/state), nor what a
// leader does (meta/leader).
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
	badLog chan struct{}   // raft has met a damaged entry that is applied; room for one
	vote   checksummedVote // in bolt
	snaps  *checksummedSnaps
	id     string                 // to raft; see nodes.go
	dials  dials                  // to other nodes
	addrs  map[raft.ServerID]Peer // in the file
	kept   bool                   // the state in Badger needs no restoring

	book        *addressBook
	known       atomic.Pointer[[]Peer] // the members as last heard of; nil: the configured peers
	membersFile membersFile
	lineage     atomic.Pointer[lineage] // nil: the cluster was never restored
	removing    sync.Mutex              // keeps an address update from adding a node that has just been removed

	// What a node says of itself before raft runs.
	waitsFor          atomic.Pointer[string] // why a restored node does not start
	phase             atomic.Pointer[string] // new, restored or starting
	oldIndex, oldTerm uint64                 // in its directory

	grpc   *grpc.Server
	ctx    context.Context // ends when Close begins
	cancel context.CancelFunc
	wg     sync.WaitGroup

	raft               atomic.Pointer[raft.Raft] // nil until the node takes part
	trans              *transport                // set before raft
	verify             verifier
	lateness           lateness // of answers to confirm
	flight             flight
	disk               diskMeter
	quorumLatency      atomic.Int64 // write latency of the peers that a commit needs
	slowestPeer        atomic.Int64 // the highest write latency of a peer
	unreachable        unreachable
	removed            atomic.Bool  // from the cluster (removed.go)
	watches            atomic.Int64 // streams of Watch
	votersChanged      atomic.Int64 // when this node, as leader, last changed who votes, by CLOCK_BOOTTIME
	backups, longReads atOnce
	auditEnds          atomic.Pointer[pb.AuditEnds] // noted last by this node
	counters           counters
	quorumFree         atomic.Uint64 // bytes that a majority has free on its disks, at least
	kick               chan struct{} // the queue of VMs has something to do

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

// listeners are those there are, that of raft first.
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
	s := &Server{cfg: cfg, log: cfg.Log.With("node", cfg.ID), addrs: map[raft.ServerID]Peer{}, book: newAddressBook(), done: make(chan struct{}), kick: make(chan struct{}, 1)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.quorumFree.Store(math.MaxUint64)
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
	if err = s.room(freeOpen); err != nil {
		return nil, err
	}
	if err = s.begins(); err != nil {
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

// Bounds of what one caller can make this node hold.
const (
	maxRequest = 4 << 20
	maxReply   = 64 << 20
	maxStreams = 4096 // calls at once, per connection
)

// serve answers callers from now on; before raft runs, with "not now".
func (s *Server) serve() {
	opts := []grpc.ServerOption{grpc.MaxRecvMsgSize(maxRequest), grpc.MaxSendMsgSize(maxReply),
		grpc.MaxConcurrentStreams(s.cfg.streams), grpc.WaitForHandlers(true), grpc.ConnectionTimeout(10 * time.Second), grpc.Creds(s.cfg.Keys.Credentials("")),
		grpc.ChainUnaryInterceptor(s.cfg.Audit.Unary, access.Unary), grpc.ChainStreamInterceptor(s.cfg.Audit.Stream, access.Stream),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true})}
	s.grpc = grpc.NewServer(opts...)
	pb.RegisterMetaServer(s.grpc, s)
	pb.RegisterGrantorServer(s.grpc, s.grants)
	for _, l := range s.cfg.listeners()[1:] {
		s.wg.Go(func() {
			if err := s.grpc.Serve(l); err != nil && s.ctx.Err() == nil {
				s.fail(fmt.Errorf("serving metadata at %s: %w", l.Addr(), err))
			}
		})
	}
}

// Done is closed when the node has ended: by Close, or because it cannot go on.
func (s *Server) Done() <-chan struct{} { return s.done }

// Err says why the node ended by itself; nil while it runs and after Close.
func (s *Server) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// fail ends the node's service. Its process should end: what failed may hang,
// and a start from the directory mends what can be mended.
func (s *Server) fail(err error) {
	s.mu.Lock()
	if s.err != nil || s.closed {
		s.mu.Unlock()
		return
	}
	s.err = err
	close(s.done)
	s.mu.Unlock()
	s.log.Error("metadata node cannot go on", "err", err)
	if s.cfg.Fatal != nil {
		s.cfg.Fatal(err)
	}
}

// Close stops the node and returns when nothing of it runs any more. After a
// failure it may wait for what hangs.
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
