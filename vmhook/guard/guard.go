// Package guard implements the fencing agent, which ensures that a host's VMs can be restarted
// elsewhere safely.
//
// A Guard requests a lease from the grantors every second. When the lease expires, the NIC firewall
// blocks the guests' traffic and the guard freezes them. It resumes them when it gets a new lease,
// and kills them when the host's epoch has been revoked. It also acts as a grantor (witness) for
// other hosts. The lease rules are in meta/fence. The guard starts no machines, and its decisions
// depend neither on the host process nor on a disk.
package guard

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/audit"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/fence"
	"github.com/cairnstore/cairn/meta/grantor"
	"github.com/cairnstore/cairn/meta/restores"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// Config configures a Guard.
type Config struct {
	Host     string
	Cluster  string
	Dir      string   // the host's directory, which identifies its shared page
	Machines string   // directory of the VMs' files
	Meta     []string // initial addresses of metadata nodes
	Keys     *keyring.Ring
	Listener net.Listener // serves other guards when this one is a witness; closed by Run
	Audit    *audit.Log   // audit log of requests, closed by its owner; nil: none
	OpenGate OpenGate     // opens the NIC firewall; nil: the guests have none
	Log      *slog.Logger // nil: slog.Default()
}

// OpenGate opens the NIC firewall. It is retried until it succeeds, because the disk that it needs
// may hang and the kernel may be out of memory.
type OpenGate func() (Gate, error)

// Gate is the NIC firewall, which blocks traffic on its own when the lease expires (netplane/gate).
type Gate interface {
	// Until lets packets pass until the given CLOCK_BOOTTIME; 0 blocks them all.
	Until(end time.Duration) error
	Close() error
}

const (
	lookEvery  = 100 * time.Millisecond // between lease checks; also bounds a timer's lateness after a suspend
	findEvery  = time.Second            // between scans of new processes for machines
	allEvery   = 30 * time.Second       // between scans of all processes
	beginEvery = 500 * time.Millisecond // between attempts to begin an epoch
	gateEvery  = time.Second            // between attempts to open the NIC firewall
)

// Guard is the fencing agent of one host.
type Guard struct {
	cfg    Config
	page   *Page
	guests *guests
	meta   *client.Client
	filter *restores.Filter // the host saves it
	grants *grantor.Grantor
	peers  *peers
	wake   chan struct{} // a grantor has answered
	gates  chan Gate     // capacity 1: delivers the NIC firewall once it is open

	mu   sync.Mutex   // guards core
	core *fence.Guard // nil: there is no epoch

	guarding atomic.Bool // the host has guests

	frozen bool // owned by Run, like the next three fields
	gate   Gate // nil: not open yet, so bridged guests have no network
	found  time.Duration
	all    time.Duration // time of the last scan of all processes
}

// New creates a guard. Call Run to start it.
func New(cfg Config) (*Guard, error) {
	cfg.Log = cmp.Or(cfg.Log, slog.Default()).With("guard", cfg.Host)
	filter, err := restores.Open(cfg.Dir, cfg.Log)
	if err != nil {
		return nil, err
	}
	page, err := OpenPage(cfg.Cluster, cfg.Dir)
	if err != nil {
		return nil, err
	}
	vms, err := newGuests(cfg.Machines)
	if err != nil {
		return nil, errors.Join(err, page.Close())
	}
	grants, err := grantor.Open(filepath.Join(cfg.Dir, "refused.json"))
	if err != nil {
		return nil, errors.Join(err, page.Close())
	}
	g := &Guard{cfg: cfg, page: page, guests: vms, grants: grants, wake: make(chan struct{}, 1), gates: make(chan Gate, 1),
		filter: filter, meta: client.New(client.Config{Addrs: cfg.Meta, Who: cfg.Host, Keys: cfg.Keys, DialOptions: filter.DialOptions()})}
	g.peers = newPeers(g)
	if e := page.Epoch(); e > 0 { // left by an earlier guard process since the last boot
		g.core = fence.NewGuard(cfg.Host, e, page.Until())
	}
	return g, nil
}

// maxCalls limits the concurrent calls on one connection from another guard.
const maxCalls = 64

// server returns the gRPC server that answers other guards.
func (g *Guard) server() *grpc.Server {
	srv := grpc.NewServer(grpc.Creds(g.cfg.Keys.Credentials("")),
		grpc.ChainUnaryInterceptor(g.cfg.Audit.Unary, access.Unary, g.filter.Serve), grpc.ChainStreamInterceptor(g.cfg.Audit.Stream, access.Stream),
		grpc.MaxConcurrentStreams(maxCalls), grpc.KeepaliveParams(keepalive.ServerParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}))
	pb.RegisterGrantorServer(srv, g.grants)
	return srv
}

// Run runs the guard until ctx ends. The guests then keep running for as long as their lease lasts.
func (g *Guard) Run(ctx context.Context) error {
	var all sync.WaitGroup
	all.Go(func() { g.peers.run(ctx) })
	all.Go(func() { g.keepKeys(ctx) })
	if g.cfg.OpenGate != nil {
		all.Go(func() { g.openGate(ctx) })
	}
	srv := g.server()
	all.Go(func() {
		if err := srv.Serve(g.cfg.Listener); err != nil && ctx.Err() == nil {
			g.cfg.Log.Error("this fencing agent no longer serves as a witness", "err", err)
		}
	})
	for ctx.Err() == nil {
		if err := g.enforce(ctx); err != nil && ctx.Err() == nil {
			g.cfg.Log.Error("cannot enforce the lease on the guests", "err", err)
		}
		select {
		case <-ctx.Done():
		case <-g.wake:
		case <-time.After(g.pause()):
		case g.gate = <-g.gates:
			if err := g.open(g.page.Until()); err != nil {
				g.cfg.Log.Error("bridged guests have no network", "err", err)
			}
		}
	}
	srv.Stop()
	all.Wait()
	return errors.Join(g.closeGate(), g.meta.Close(), g.page.Close())
}

// openGate opens the NIC firewall in the background, so that lease handling in Run does not wait
// for it.
func (g *Guard) openGate(ctx context.Context) {
	for {
		gate, err := g.cfg.OpenGate()
		if err == nil {
			g.gates <- gate
			return
		}
		g.cfg.Log.Error("bridged guests have no network; retrying", "err", err, "in", gateEvery)
		if linux.Sleep(ctx, gateEvery) != nil {
			return
		}
	}
}

// closeGate releases the NIC firewall, which keeps passing traffic until the lease expires.
func (g *Guard) closeGate() error {
	select {
	case g.gate = <-g.gates: // opened after Run's loop ended
	default:
	}
	if g.gate == nil {
		return nil
	}
	return g.gate.Close()
}

// pause returns the time until the next check. Without guests, the guard only scans for new
// machines.
func (g *Guard) pause() time.Duration {
	if _, over, any := g.lease(); any && !over && !g.frozen && !g.guarding.Load() {
		return findEvery
	}
	return lookEvery
}

// keysEvery is the interval for reloading the keys, which the host process maintains. A new
// grantor's key must be known well within a lease, because a majority may need its grant.
const keysEvery = fence.Every

func (g *Guard) keepKeys(ctx context.Context) {
	for linux.Sleep(ctx, keysEvery) == nil {
		if err := g.cfg.Keys.Reload(); err != nil {
			g.cfg.Log.Warn("cannot reload the keys; keeping the current ones", "err", err)
		}
	}
}

// lease returns the lease's expiry, whether the epoch has been revoked, and whether there is an
// epoch at all.
func (g *Guard) lease() (until time.Duration, over, any bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.core == nil {
		return 0, false, false
	}
	return g.core.Until(), g.core.Over(), true
}

// enforce freezes or resumes the guests according to the current lease, or begins a new epoch.
func (g *Guard) enforce(ctx context.Context) (err error) {
	until, over, any := g.lease()
	if !any || over {
		return g.renew(ctx, over)
	}
	now := linux.SinceBoot()
	if now-g.found >= findEvery || now >= until {
		if err := g.find(now, now >= until); err != nil {
			return err
		}
	}
	if now < until {
		if until != g.page.Until() {
			g.page.extend(until)
			err = g.open(until)
		}
		if g.frozen {
			g.frozen = false
			g.cfg.Log.Info("lease renewed; resuming guests", "guests", len(g.guests.known))
			err = errors.Join(err, g.guests.signal(unix.SIGCONT))
		}
		return err
	}
	if !g.frozen && until > 0 {
		g.cfg.Log.Warn("lease expired; freezing guests because too few grantors respond", "guests", len(g.guests.known), "late", now-until)
	}
	g.frozen = true
	return g.guests.signal(unix.SIGSTOP)
}

// find scans for machines. When the first one appears, it switches to the faster heartbeat rate at
// once.
func (g *Guard) find(now time.Duration, all bool) error {
	if all = all || now-g.all >= allEvery; all {
		g.all = now
	}
	g.found = now
	err := g.guests.find(all)
	if any := len(g.guests.known) > 0; g.guarding.Swap(any) != any && any {
		g.peers.beatNow()
	}
	return err
}

// open lets the guests' packets pass until the given time.
func (g *Guard) open(until time.Duration) error {
	if g.gate == nil {
		return nil
	}
	return g.gate.Until(until)
}

// renew begins a new epoch once no guest of an earlier epoch is left.
func (g *Guard) renew(ctx context.Context, over bool) error {
	adopts := false // keep guests that predate this host's guard, provided that the host was never declared lost
	if !over && !g.page.written() {
		h, err := g.host(ctx)
		if err != nil || h == nil {
			return errors.Join(err, linux.Sleep(ctx, beginEvery))
		}
		adopts = h.Lost == 0
	}
	g.page.begin(0) // no guest can start from here on
	if err := g.open(0); err != nil {
		return err
	}
	if !adopts {
		if err := g.killGuests(); err != nil {
			return err
		}
	}
	res, err := g.meta.Do(ctx, &pb.Command{Op: &pb.Command_BeginEpoch{BeginEpoch: &pb.BeginEpoch{Host: g.cfg.Host}}})
	if err != nil {
		return errors.Join(err, linux.Sleep(ctx, beginEvery))
	}
	if !adopts { // a guest may have been starting when the page was cleared
		if err := g.killGuests(); err != nil {
			return err
		}
	}
	g.page.begin(res.Epoch)
	g.mu.Lock()
	g.core = fence.NewGuard(g.cfg.Host, res.Epoch, 0)
	g.mu.Unlock()
	g.frozen = false
	g.peers.beatNow()
	g.cfg.Log.Info("new epoch", "epoch", res.Epoch)
	return nil
}

func (g *Guard) killGuests() error {
	n, err := g.guests.killAll()
	if n > 0 {
		g.cfg.Log.Warn("killed the guests: the cluster has declared this host lost and may run them elsewhere", "guests", n)
	}
	return err
}

// host returns this host's metadata record, or nil if it is not registered yet.
func (g *Guard) host(ctx context.Context) (*pb.Host, error) {
	rep, err := g.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}})
	if err != nil {
		return nil, err
	}
	for _, h := range rep.Hosts {
		if h.Host.Name == g.cfg.Host {
			return h.Host, nil
		}
	}
	return nil, nil
}
