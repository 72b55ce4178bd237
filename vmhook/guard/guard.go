// Package guard lets a host's guests live only while others know that they do.
//
// Duty: ask the grantors each second for a lease, shut the gate of the guests' network cards
// and freeze them at its end, let them go on with a new one, and end them when the host's
// epoch was refused; and be a grantor for others. Layer: F4. What a lease is, meta/fence says.
// It does not start machines, and needs neither the host's process nor a disk for a decision.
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

	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/audit"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/fence"
	"github.com/cairnstore/cairn/meta/grantor"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

// Config is what a guard works with.
type Config struct {
	Host     string
	Cluster  string
	Dir      string   // of the host: its page goes by it
	Machines string   // folder of the VMs' files
	Meta     []string // addresses of metadata nodes, to begin with
	Keys     *keyring.Ring
	Listener net.Listener // where others ask this guard, once it is a witness; closed by Run
	Audit    *audit.Log   // of requests; nil: none; its owner closes it
	OpenGate OpenGate     // of the guests' network cards; nil: they have none
	Log      *slog.Logger // nil: slog.Default()
}

// OpenGate is asked again until it succeeds: the disk that it needs may hang, and the kernel
// may have no memory for it.
type OpenGate func() (Gate, error)

// Gate shuts by itself (netplane/gate).
type Gate interface {
	// Until lets packets pass until that moment of CLOCK_BOOTTIME; 0: none.
	Until(end time.Duration) error
	Close() error
}

const (
	lookEvery  = 100 * time.Millisecond // at the lease; also a timer's lateness after a suspension
	findEvery  = time.Second            // for machines that were started
	allEvery   = 30 * time.Second       // for machines among all processes, not the new ones alone
	beginEvery = 500 * time.Millisecond // between two attempts to begin an epoch
	gateEvery  = time.Second            // between two attempts to open the gate
)

// Guard is the one of a host.
type Guard struct {
	cfg    Config
	page   *Page
	guests *guests
	meta   *client.Client
	grants *grantor.Grantor
	peers  *peers
	wake   chan struct{} // a grantor has answered
	gates  chan Gate     // capacity 1: the gate, once it is open

	mu   sync.Mutex   // guards core
	core *fence.Guard // nil: there is no epoch

	guarding atomic.Bool // there are guests

	frozen bool // Run's own, as the next three
	gate   Gate // nil: it is not open yet, and guests on bridges have no network
	found  time.Duration
	all    time.Duration // when all processes were looked at
}

// New prepares a guard; Run is its work.
func New(cfg Config) (*Guard, error) {
	cfg.Log = cmp.Or(cfg.Log, slog.Default()).With("guard", cfg.Host)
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
		meta: client.New(client.Config{Addrs: cfg.Meta, Who: cfg.Host, Keys: cfg.Keys})}
	g.peers = newPeers(g)
	if e := page.Epoch(); e > 0 { // an earlier process of the guard, since the machine was started
		g.core = fence.NewGuard(cfg.Host, e, page.Until())
	}
	return g, nil
}

// maxCalls bounds the calls at once on a connection of another guard.
const maxCalls = 64

// server answers other guards.
func (g *Guard) server() *grpc.Server {
	srv := grpc.NewServer(grpc.Creds(g.cfg.Keys.Credentials("")),
		grpc.ChainUnaryInterceptor(g.cfg.Audit.Unary, access.Unary), grpc.ChainStreamInterceptor(g.cfg.Audit.Stream, access.Stream),
		grpc.MaxConcurrentStreams(maxCalls), grpc.KeepaliveParams(keepalive.ServerParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}))
	pb.RegisterGrantorServer(srv, g.grants)
	return srv
}

// Run guards until ctx ends. The guests go on then, for as long as their lease does.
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
			g.cfg.Log.Error("this guard is no witness any more", "err", err)
		}
	})
	for ctx.Err() == nil {
		if err := g.look(ctx); err != nil && ctx.Err() == nil {
			g.cfg.Log.Error("guests are not under control", "err", err)
		}
		select {
		case <-ctx.Done():
		case <-g.wake:
		case <-time.After(g.pause()):
		case g.gate = <-g.gates:
			if err := g.open(g.page.Until()); err != nil {
				g.cfg.Log.Error("guests on bridges have no network", "err", err)
			}
		}
	}
	srv.Stop()
	all.Wait()
	return errors.Join(g.closeGate(), g.meta.Close(), g.page.Close())
}

// openGate waits for the gate, and not Run: a lease does without.
func (g *Guard) openGate(ctx context.Context) {
	for {
		gate, err := g.cfg.OpenGate()
		if err == nil {
			g.gates <- gate
			return
		}
		g.cfg.Log.Error("guests on bridges have no network; trying again", "err", err, "in", gateEvery)
		if linux.Sleep(ctx, gateEvery) != nil {
			return
		}
	}
}

// closeGate lets go of the gate, which stays open until the lease's end.
func (g *Guard) closeGate() error {
	select {
	case g.gate = <-g.gates: // it has come too late
	default:
	}
	if g.gate == nil {
		return nil
	}
	return g.gate.Close()
}

// pause is until the next look; where there are no guests, machines are looked for alone.
func (g *Guard) pause() time.Duration {
	if _, over, any := g.lease(); any && !over && !g.frozen && !g.guarding.Load() {
		return findEvery
	}
	return lookEvery
}

// keysEvery is between two looks at the keys, which the host's process keeps.
const keysEvery = 10 * time.Second

func (g *Guard) keepKeys(ctx context.Context) {
	for linux.Sleep(ctx, keysEvery) == nil {
		if err := g.cfg.Keys.Reload(); err != nil {
			g.cfg.Log.Warn("the keys are as they were", "err", err)
		}
	}
}

// lease is what holds now.
func (g *Guard) lease() (until time.Duration, over, any bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.core == nil {
		return 0, false, false
	}
	return g.core.Until(), g.core.Over(), true
}

// look does what the lease says now.
func (g *Guard) look(ctx context.Context) (err error) {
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
			g.cfg.Log.Info("guests go on", "guests", len(g.guests.known))
			err = errors.Join(err, g.guests.signal(unix.SIGCONT))
		}
		return err
	}
	if !g.frozen && until > 0 {
		g.cfg.Log.Warn("guests stand still: too few grantors answer", "guests", len(g.guests.known), "late", now-until)
	}
	g.frozen = true
	return g.guests.signal(unix.SIGSTOP)
}

// find looks for machines, and has grantors asked sooner from the first one on.
func (g *Guard) find(now time.Duration, all bool) error {
	if all = all || now-g.all >= allEvery; all {
		g.all = now
	}
	g.found = now
	err := g.guests.find(all)
	if any := len(g.guests.known) > 0; g.guarding.Swap(any) != any && any {
		g.peers.now()
	}
	return err
}

// open lets the guests' packets pass until then.
func (g *Guard) open(until time.Duration) error {
	if g.gate == nil {
		return nil
	}
	return g.gate.Until(until)
}

// renew begins an epoch, once no guest of an earlier one is left.
func (g *Guard) renew(ctx context.Context, over bool) error {
	adopts := false // guests from before this host had a guard: nobody has ever been told that they are gone
	if !over && !g.page.written() {
		h, err := g.host(ctx)
		if err != nil || h == nil {
			return errors.Join(err, linux.Sleep(ctx, beginEvery))
		}
		adopts = h.Lost == 0
	}
	g.page.begin(0) // from here on none is started
	if err := g.open(0); err != nil {
		return err
	}
	if !adopts {
		if err := g.end(); err != nil {
			return err
		}
	}
	res, err := g.meta.Do(ctx, &pb.Command{Op: &pb.Command_BeginEpoch{BeginEpoch: &pb.BeginEpoch{Host: g.cfg.Host}}})
	if err != nil {
		return errors.Join(err, linux.Sleep(ctx, beginEvery))
	}
	if !adopts { // one that was on its way when the page was shut
		if err := g.end(); err != nil {
			return err
		}
	}
	g.page.begin(res.Epoch)
	g.mu.Lock()
	g.core = fence.NewGuard(g.cfg.Host, res.Epoch, 0)
	g.mu.Unlock()
	g.frozen = false
	g.peers.now()
	g.cfg.Log.Info("an epoch begins", "epoch", res.Epoch)
	return nil
}

func (g *Guard) end() error {
	n, err := g.guests.end()
	if n > 0 {
		g.cfg.Log.Warn("guests are ended: the cluster has given this host up, and may run them elsewhere", "guests", n)
	}
	return err
}

// host is what metadata says of this one; nil: it does not know it yet.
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
