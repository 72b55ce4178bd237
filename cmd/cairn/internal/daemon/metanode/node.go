// Package metanode is the metadata daemon. It opens the listeners, serves metrics, and restarts a
// node whose state is suspect. Raft and the state machine are in meta/server.
package metanode

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/build"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metrics"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/notifier"
	"github.com/cairnstore/cairn/internal/allowance"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/meta/audit"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/server"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/placement/driver"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Node is one running metadata node. If the node stops because it suspects its own state, it is
// restarted, which repairs that state.
type Node struct {
	Cfg      *config.MetaNode
	kept     kept
	keys     *keyring.Ring
	audit    *audit.Log
	log      *slog.Logger
	metrics  *metrics.Server // nil if disabled
	self     *client.Client  // renews this node's own key
	stop     func()          // stops the goroutines in wg
	wg       sync.WaitGroup
	sidecars []io.Closer
	worker   atomic.Pointer[Worker] // the sidecar that reports background tasks, if any
	Done     chan struct{}          // closed when the node has stopped permanently

	notifier         *notifier.Notifier
	retries          *retry.Set   // outlasts the restarts of srv
	certificateUntil atomic.Int64 // as in pb.NodeReply

	mu     sync.Mutex // guards srv and closed
	srv    *server.Server
	closed bool
}

// Sidecar starts a sidecar, such as the HTTP API, that runs with a node's key for as long as the
// node runs.
type Sidecar func(cfg *config.MetaNode, keys *keyring.Ring, auditLog *audit.Log, log *slog.Logger) (io.Closer, error)

// Worker is a sidecar that reports rebuilds and backups.
type Worker interface{ Work() []*pb.Work }

func (m *Node) work() []*pb.Work {
	if w := m.worker.Load(); w != nil {
		return (*w).Work()
	}
	return nil
}

// Start starts a metadata node and its sidecars.
func Start(cfg *config.MetaNode, log *slog.Logger, sidecars ...Sidecar) (*Node, error) {
	return start(context.Background(), cfg, kept{}, log, sidecars)
}

// start gives up waiting for admission when starting ends. The node runs until it is closed.
func start(starting context.Context, cfg *config.MetaNode, k kept, log *slog.Logger, sidecars []Sidecar) (*Node, error) {
	allowance.LimitHeap(allowance.Memory()) // for the life of the process
	m := &Node{Cfg: cfg, kept: k, log: log, retries: retry.NewSet(log), Done: make(chan struct{})}
	err := cmp.Or(checkNoLinks(cfg), server.CheckDir(ServerConfig(cfg))) // before anything is created in the directory
	if err != nil {
		return nil, err
	}
	if m.keys, err = cfg.Keys(); err != nil {
		return nil, err
	}
	if err := m.join(starting); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, err
	}
	if m.audit, err = cfg.OpenAudit(filepath.Join(cfg.Dir, audit.File), m.keys, log); err != nil {
		return nil, err
	}
	m.keys.OnRefused(m.audit.Refused)
	notify := m.newNotifier()
	srv, err := m.open()
	if err != nil {
		return nil, errors.Join(err, m.audit.Close())
	}
	m.srv = srv
	if len(server.RecordedAPIs(cfg.Dir)) == 1 { // there is no other leader to wait for
		srv.Campaign()
	}
	m.self = client.New(client.Config{Addrs: m.Cfg.APIs(), Who: cfg.ID, Keys: m.keys})
	if cfg.Metrics != "" {
		lists := []metrics.Discovery{{Name: "meta", List: m.discoverNodes()}, {Name: "hosts", List: m.discoverHosts}}
		if m.metrics, err = metrics.Serve(cfg.Metrics, metaMetrics(m), m.keys, log, lists...); err != nil {
			return nil, errors.Join(err, srv.Close())
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	m.stop = cancel
	m.wg.Go(func() { m.self.KeepKey(ctx, log, m.retries) })
	m.wg.Go(func() { m.self.ReportKeyUse(ctx, log) })
	m.wg.Go(func() { m.watchMembers(ctx) })
	m.wg.Go(func() { m.watchCertificate(ctx) })
	m.wg.Go(func() { notify(ctx) })
	go m.watch()
	for _, serve := range sidecars {
		c, err := serve(cfg, m.keys, m.audit, log)
		if err != nil {
			return nil, errors.Join(err, m.Close())
		}
		m.sidecars = append(m.sidecars, c)
		if w, is := c.(Worker); is {
			m.worker.Store(&w)
		}
	}
	return m, nil
}

// joinWait is the timeout for being admitted to a cluster.
const joinWait = 30 * time.Second

// join enrolls the key of a node that is being added to a cluster.
func (m *Node) join(ctx context.Context) error {
	if m.Cfg.JoinToken == "" || m.keys.Listed() {
		return nil
	}
	t, err := keyring.ReadTicket(m.Cfg.JoinToken)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, joinWait)
	defer cancel()
	_, err = client.Join(ctx, m.keys, t, keyring.AnyMeta+m.Cfg.ID)
	return err
}

// open starts the server once.
func (m *Node) open() (*server.Server, error) {
	link.PreferSource(m.Cfg.Raft)
	raftL, err := link.ListenPatiently(link.Config{Addr: m.Cfg.Raft})
	if err != nil {
		return nil, err
	}
	apiL, err := link.ListenPatiently(link.Config{Addr: m.Cfg.API})
	if err != nil {
		return nil, errors.Join(err, raftL.Close())
	}
	sc := ServerConfig(m.Cfg)
	sc.RaftListener, sc.APIListener, sc.Placer, sc.Log, sc.Keys, sc.Audit = raftL, apiL, driver.New(), m.log, m.keys, m.audit
	sc.Work, sc.MembersFile = m.work, filepath.Join(m.keys.Dir(), membersFile)
	sc.RunsAsRoot = m.kept.root
	sc.Notifier, sc.Describe, sc.Retries = m.notifier, m.describe, m.retries
	sc.BackupDir = filepath.Join(m.keys.Dir(), "backups") // outlives the node's directory, with the key that a restore needs
	move := m.Cfg.Move()
	sc.Local, sc.Search = append(m.localListeners(m.Cfg.API), m.formerListeners(move.Former)...), move.Nodes
	srv, err := server.New(sc)
	if err != nil {
		return nil, errors.Join(err, link.IgnoreClosed(raftL.Close()), link.IgnoreClosed(apiL.Close()))
	}
	m.notifier.Use(srv)
	return srv, nil
}

// maxRepairs limits how often a node repairs corrupt files in one process. Copies of the majority's
// state do not count: each audit causes at most one, and exiting would only cost the quorum a vote.
const maxRepairs = 3

// watch restarts the server after it has stopped with a repairable error.
func (m *Node) watch() {
	defer close(m.Done)
	for repairs := 0; ; {
		srv := m.server()
		<-srv.Done()
		if !errors.Is(srv.Err(), status.Conflict) {
			repairs++
		}
		if !server.Heals(srv.Err()) || repairs > maxRepairs {
			return
		}
		if err := srv.Close(); err != nil {
			m.log.Warn("cannot close a metadata node before its repair", "err", err)
		}
		m.mu.Lock()
		if m.closed {
			m.mu.Unlock()
			return
		}
		fresh, err := m.open()
		if err == nil {
			m.srv = fresh
		}
		m.mu.Unlock()
		if err != nil {
			m.log.Error("cannot restart the metadata node", "err", err)
			return
		}
	}
}

// Campaign calls Campaign on the current server.
func (m *Node) Campaign() bool { return m.server().Campaign() }

func (m *Node) server() *server.Server {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.srv
}

func (m *Node) Close() error {
	m.mu.Lock()
	m.closed = true
	srv := m.srv
	m.mu.Unlock()
	var err error
	for _, c := range m.sidecars {
		err = errors.Join(err, c.Close())
	}
	err = errors.Join(err, srv.Close())
	<-m.Done
	m.stop()
	m.wg.Wait()
	return errors.Join(err, m.self.Close(), m.metrics.Close(), m.audit.Close())
}

// membersFile is the name of server.Config.MembersFile, which is kept with the node's keys.
const membersFile = "members.json"

// ServerConfig converts a configuration file into the server's configuration, without listeners and
// other run-time parts.
func ServerConfig(c *config.MetaNode) server.Config {
	sc := server.Config{ID: c.ID, Cluster: c.Cluster, Dir: c.Dir, Join: c.Join, Timeout: time.Duration(c.TimeoutMs) * time.Millisecond, Version: build.Version(), Program: build.Program()}
	sc.ClusterFile, sc.MembersFile = filepath.Join(c.IdentityDir(), server.ClusterFileName), filepath.Join(c.IdentityDir(), membersFile)
	sc.Tiebreaker = c.Tiebreaker
	for _, p := range c.Peers {
		sc.Peers = append(sc.Peers, server.Peer{ID: p.ID, RaftAddr: p.Raft, APIAddr: p.API})
	}
	if c.Join {
		sc.Peers = []server.Peer{{ID: c.ID, RaftAddr: c.Raft, APIAddr: c.API}}
	}
	return sc
}
