// Package notifier runs in each metadata node. It observes the cluster's status, and delivers the
// messages that package notify finds due. The leader sends or, without one, a single surviving node.
//
// The targets are in the metadata. The keys of their secrets, and the record of what was sent, are not:
// the nodes exchange them directly, which needs no quorum and keeps the keys out of metadata backups.
package notifier

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/notify"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/server"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	roundPause   = 5 * time.Second
	volumePause  = 200 * time.Microsecond // added for each volume, which the status must read
	statusWait   = 2 * time.Minute
	stopWait     = 2 * time.Second  // for deliveries in progress, which might otherwise be repeated
	scrapeCounts = 10 * time.Minute // how long after a scrape the verdict is kept up to date
)

// Config connects a Notifier to its node.
type Config struct {
	Node   string // its name
	Dir    string // for the keys and the ledger
	Meta   *client.Client
	Status func(context.Context) (*health.Cluster, error)
	Log    *slog.Logger
}

// Notifier implements pb.NotifierServer.
type Notifier struct {
	pb.UnimplementedNotifierServer
	cfg      Config
	shared   *shared
	server   atomic.Pointer[server.Server]
	local    atomic.Pointer[localState]
	verdict  atomic.Pointer[int]
	scraped  atomic.Pointer[time.Time]
	tested   atomic.Bool                   // a test has succeeded, so a retry may too
	watchers map[[2]uint64]*notify.Watcher // by the target's id and revision; only Run uses it
	busy     sync.Map                      // the ids of the targets whose watchers are taking a step
	steps    sync.WaitGroup
}

// localState is what was last read from the node's own copy of the metadata.
type localState struct {
	cluster string
	targets []*pb.NotifyTarget
}

// New returns a Notifier with the keys and the ledger that the node has saved.
func New(cfg Config) *Notifier {
	n := &Notifier{cfg: cfg, shared: loadShared(cfg.Dir, cfg.Log)}
	n.local.Store(&localState{})
	return n
}

// Use sets the node's server, before Run and after each repair.
func (n *Notifier) Use(s *server.Server) { n.server.Store(s) }

// Run sends notifications until ctx ends.
func (n *Notifier) Run(ctx context.Context) {
	var wg sync.WaitGroup
	stop := make(chan struct{})
	wg.Go(func() { n.shared.keepSaved(stop) })
	for volumes := 0; linux.Sleep(ctx, roundPause+time.Duration(volumes)*volumePause) == nil; {
		volumes = n.round(ctx)
	}
	n.steps.Wait()
	close(stop)
	wg.Wait()
}

// Verdict returns the exit status of `cairn status --exit-code`, if this node has determined it as the
// leader. In a cluster without targets, only these calls make it do so.
func (n *Notifier) Verdict() (code int, known bool) {
	n.scraped.Store(new(time.Now()))
	if v := n.verdict.Load(); v != nil {
		return *v, true
	}
	return 0, false
}

// Deliveries returns the state of the targets that are not paused. It does no I/O.
func (n *Notifier) Deliveries() (out []*pb.Delivery) {
	for _, t := range n.local.Load().active() {
		a := n.shared.record(t.Id).Attempt
		_, err := n.shared.keySet().open(t)
		out = append(out, &pb.Delivery{Target: t.Name, SentUnixNs: a.Sent, FailingUnixNs: a.Failing, Error: a.Error, Undecryptable: err != nil})
	}
	return out
}

func (l *localState) active() []*pb.NotifyTarget {
	return slices.DeleteFunc(slices.Clone(l.targets), (*pb.NotifyTarget).GetPaused)
}

func (n *Notifier) readLocal() *localState {
	var l localState
	if err := n.server.Load().ReadLocal(func(kv state.KV) { l = localState{state.ClusterID(kv), state.NotifyTargets(kv)} }); err != nil {
		n.cfg.Log.Debug("cannot read the notification targets; using the last known ones", "err", err)
		return n.local.Load()
	}
	n.local.Store(&l)
	return &l
}

// sends reports whether it is this node's turn.
func (n *Notifier) sends(ctx context.Context) bool {
	self := n.server.Load().NodeInfo()
	return self.Leader || self.LeaderAddr == "" && notify.SenderWithoutLeader(n.cfg.Meta.Nodes(ctx)) == self.Id
}

// round observes the cluster once, and returns the number of its volumes.
func (n *Notifier) round(ctx context.Context) (volumes int) {
	scraped := n.scraped.Load()
	if len(n.readLocal().targets) == 0 && (scraped == nil || time.Since(*scraped) > scrapeCounts) || !n.sends(ctx) {
		n.watchers = nil
		n.verdict.Store(nil)
		return 0
	}
	limited, cancel := context.WithTimeout(ctx, statusWait)
	defer cancel()
	w, err := n.cfg.Status(limited)
	if w != nil {
		volumes = len(w.Volumes)
	}
	n.verdict.Store(new(w.ExitCode()))
	if len(n.readLocal().targets) == 0 {
		return volumes
	}
	n.exchange(ctx) // another node may have sent until now
	if n.sends(ctx) && ctx.Err() == nil {
		n.tell(ctx, notify.Observe(w, err))
	}
	return volumes
}

// tell starts to send the messages that are due. It skips the targets that are still busy with one.
func (n *Notifier) tell(ctx context.Context, o notify.Observation) {
	watchers, tested := map[[2]uint64]*notify.Watcher{}, n.tested.Swap(false)
	for _, t := range n.local.Load().active() {
		key := [2]uint64{t.Id, t.Revision}
		w := n.watchers[key]
		if w == nil {
			w = &notify.Watcher{Target: t.Name, Level: t.Severity}
		}
		watchers[key] = w
		if _, busy := n.busy.LoadOrStore(t.Id, true); busy {
			continue
		}
		if tested {
			w.RetryNow()
		}
		n.steps.Go(func() {
			defer n.busy.Delete(t.Id)
			n.step(ctx, t, w, o)
		})
	}
	n.watchers = watchers
}

func (n *Notifier) step(ctx context.Context, t *pb.NotifyTarget, w *notify.Watcher, o notify.Observation) {
	sending, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(stopWait, cancel) })()
	before := n.shared.record(t.Id)
	after := w.Step(o, before, time.Now(), func(m notify.Message) error { return n.deliver(sending, t, m) })
	if ctx.Err() != nil && after.Attempt.Failing != 0 {
		return // the node is stopping, which is not the target's fault
	}
	if n.shared.merge(nil, notify.Ledger{t.Id: after}, nil); after.Attempt != before.Attempt {
		n.exchange(context.WithoutCancel(ctx))
	}
}

func (n *Notifier) deliver(ctx context.Context, t *pb.NotifyTarget, m notify.Message) error {
	m.Cluster, m.Node = n.local.Load().cluster, n.cfg.Node
	secrets, err := n.shared.keySet().open(t)
	if err == nil {
		err = send(ctx, t, secrets, m)
	}
	if err != nil {
		n.cfg.Log.Warn("cannot deliver a notification", "target", t.Name, "err", err)
		return err
	}
	n.cfg.Log.Info("delivered a notification", "target", t.Name, "subject", m.Subject())
	return nil
}
