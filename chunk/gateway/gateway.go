// Package gateway is the shell around the volume engine: the single fenced
// writer of every volume attached on this host.
//
// Duty: attach and detach, one lock around each engine's Step, the links to
// the replicas, the calls to the metadata service, lease renewal, and the
// exports that the NBD server offers. Layer: F4. It takes no protocol decision
// (chunk/volume does), parses no NBD and opens no store.
//
// # Who runs what
//
//	Submit, Replies, …   the caller's goroutine: lock, Step, unlock, carry out
//	link worker          one per volume: opens and closes links     (links.go)
//	metadata call        one goroutine per call in flight: ≤ 2 per volume
//	renewal, ticks       one goroutine each per gateway            (lease.go, tick.go)
package gateway

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/client"
	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/retry"
	"github.com/cairnstore/cairn/proto/status"
)

// Meta is what a gateway needs of the metadata service (meta/client).
type Meta interface {
	Do(ctx context.Context, cmd *pb.Command) (*pb.Result, error)
	Query(ctx context.Context, q *pb.QueryRequest) (*pb.QueryReply, error)
	Each(ctx context.Context, q *pb.QueryRequest, take func(part *pb.QueryReply, first bool) error) error
	Renew(ctx context.Context, r *pb.RenewRequest) (*pb.RenewReply, error)
}

// Config says who a gateway is and what it stands on.
type Config struct {
	Host      string // this host's name in metadata
	Cluster   string // the cluster's identity, checked by every chunk server
	Meta      Meta
	Dialer    link.Dialer                        // to the other hosts' chunk servers
	Keys      *keyring.Ring                      // the same; nil: in clear
	Vault     *vault.Vault                       // opens the keys of encrypted volumes; nil: there is none
	Local     func(ids.StoreID) client.Submitter // a store of this process, or nil; may be nil
	Usage     func() []*pb.StoreUsage            // for the heartbeat; may be nil
	LeaseCap  func() time.Duration               // by CLOCK_BOOTTIME: no lease lasts longer; may be nil
	FillRenew func(*pb.RenewRequest)             // adds what else this host reports to a heartbeat; must not wait; may be nil
	OnRenewed func(*pb.RenewReply)               // an answer to a heartbeat; must not wait; may be nil
	Users     func(name string) int              // NBD clients that have an export open; may be nil
	OnClosed  func(name string)                  // an export ended: its connections are to be closed; may be nil
	Resized   func(name string, size uint64)     // a volume has grown; may be nil
	Stall     time.Duration                      // see volume.Config
	Grace     time.Duration                      // see volume.Config
	Copies    int64                              // bytes per second that all background copies may use; 0: 1 GiB
	Renew     time.Duration                      // between renewals; 0: 2 s
	Views     string                             // file that keeps attached snapshots for the next process; "": none
	Alone     bool                               // proof that this host's earlier gateway process is dead
	Retries   *retry.Set                         // lists the attaches that are being retried; nil: one of its own
	Log       *slog.Logger                       // nil: slog.Default
}

// openWait bounds how long a client's open of a volume waits for the gateway's
// recovery after a restart; less than the handshake's deadline, so that the
// client hears why.
const openWait = 8 * time.Second

// Gateway holds the volumes attached on one host.
type Gateway struct {
	cfg     Config
	session string // random: tells this process from its predecessors
	log     *slog.Logger
	members *memberBatch
	budget  *copyBudget
	sealed  sealedEpochs
	views   keptViews
	pending pendingVolumes
	watch   client.Watch  // of all links
	kick    chan struct{} // renew now
	asleep  atomic.Bool   // the tick loop waits for the tick of those that rest
	stirred chan struct{} // one of them does not
	ctx     context.Context
	cancel  context.CancelFunc
	wg      sync.WaitGroup

	heatTold     time.Duration // renewLoop's: the last report
	renewBackoff int           // renewLoop's: how often its timeout has doubled

	regranting atomic.Bool // grants are being asked for anew

	mu         sync.Mutex // guards the fields below
	ordered    []*Volume  // volumes by name; nil after a change
	volumes    map[string]*Volume
	expected   map[string]*arrival         // that other hosts' gateways are to hand over
	shown      map[string]*Volume          // snapshots that are looked at, by VOLUME@SNAPSHOT; ≤ maxShown
	maintained map[string]*Volume          // under maintenance, not exported; nil: being attached
	recovering map[*Volume]bool            // copies are being compared, not exported
	parting    map[string]bool             // clones being copied from another tenant's (part.go)
	hints      map[uint64]*pb.VolumeWishes // relocations that placement proposes, by volume: the last answer's, for sessions that begin
	attaching  map[string]chan struct{}    // closed when the running attach, or letting go, of that name is over
	recovered  chan struct{}               // closed when the predecessor's volumes are attached again
	closed     bool
}

// New starts a gateway without volumes.
func New(cfg Config) *Gateway {
	g := withoutHeartbeat(cfg)
	g.wg.Go(g.renewLoop)
	return g
}

// withoutHeartbeat is a gateway that renews only when it is told to.
func withoutHeartbeat(cfg Config) *Gateway {
	cfg.Renew = cmp.Or(cfg.Renew, 2*time.Second)
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	cfg.Vault = cmp.Or(cfg.Vault, vault.New(nil))
	cfg.Retries = cmp.Or(cfg.Retries, retry.NewSet(cfg.Log))
	if cfg.Users == nil {
		cfg.Users = func(string) int { return 0 }
	}
	if cfg.OnClosed == nil {
		cfg.OnClosed = func(string) {}
	}
	var id [8]byte
	_, _ = rand.Read(id[:]) // never fails
	g := &Gateway{cfg: cfg, session: hex.EncodeToString(id[:]), log: cfg.Log, kick: make(chan struct{}, 1), stirred: make(chan struct{}, 1),
		volumes: map[string]*Volume{}, expected: map[string]*arrival{}, maintained: map[string]*Volume{}, recovering: map[*Volume]bool{}, parting: map[string]bool{}, shown: map[string]*Volume{}, attaching: map[string]chan struct{}{}, recovered: make(chan struct{})}
	g.ctx, g.cancel = context.WithCancel(context.Background())
	cfg.Copies = cmp.Or(cfg.Copies, defaultCopyBudget)
	g.budget = &copyBudget{perSecond: float64(cfg.Copies)}
	g.members = &memberBatch{ctx: g.ctx, meta: cfg.Meta}
	g.loadViews()
	g.wg.Go(g.tickLoop)
	return g
}

// Attach makes this gateway the writer of a volume and returns it; the volume
// may still be sealing and reconciling, its operations wait until it serves.
// A volume attached here already is returned as it is. Held elsewhere:
// status.Held, unless takeover.
func (g *Gateway) Attach(ctx context.Context, name string, takeover bool) (*Volume, error) {
	return g.keep(ctx, &pb.Attach{Volume: name, Takeover: takeover})
}

// keep attaches a volume for whoever keeps it.
func (g *Gateway) keep(ctx context.Context, at *pb.Attach) (*Volume, error) {
	v, err := g.take(ctx, at, nil)
	if err == nil {
		if err = g.note(ctx, v, false); err != nil {
			return nil, fmt.Errorf("volume %s is served for a command's work and cannot be kept: %w", at.Volume, err)
		}
	}
	return v, err
}

// take attaches a volume for whoever keeps it, or for a loan.
func (g *Gateway) take(ctx context.Context, at *pb.Attach, l *Loan) (*Volume, error) {
	name := at.Volume
	for {
		g.mu.Lock()
		if g.closed {
			g.mu.Unlock()
			return nil, status.Errorf(status.Shutdown, "host %s is going away: attach volume %s on another host", g.cfg.Host, name)
		}
		busy := g.attaching[name]
		if v := g.volumes[name]; busy == nil && v != nil && v.State() != volume.Ended {
			if err := v.opensFor(at); err != nil {
				g.mu.Unlock()
				return nil, err
			}
			v.claim(l, v)
			g.mu.Unlock()
			return v, nil
		}
		if busy == nil {
			done := make(chan struct{})
			g.attaching[name] = done
			g.mu.Unlock()
			v, err := g.attach(ctx, at, l)
			g.mu.Lock()
			delete(g.attaching, name)
			close(done)
			if l == nil && at.Client == "" && !g.closed && mayBeDone(ctx, err) {
				g.wg.Go(func() { g.finishAttach(name) })
			}
			g.mu.Unlock()
			return v, err
		}
		g.mu.Unlock()
		select {
		case <-busy:
		case <-ctx.Done():
			return nil, status.Errorf(status.Timeout, "volume %s is still being attached on host %s: ask again", name, g.cfg.Host)
		}
	}
}

func (g *Gateway) attach(ctx context.Context, at *pb.Attach, l *Loan) (*Volume, error) {
	name := at.Volume
	v, err := g.write(ctx, &pb.Attach{Volume: name, Takeover: at.Takeover, PredecessorGone: g.cfg.Alone, Borrow: l != nil, Client: at.Client, AfterEpoch: at.AfterEpoch}, nil)
	if err != nil {
		return nil, err
	}
	v.firstChunk()
	g.mu.Lock()
	old := g.volumes[name]
	v.claim(l, v)
	g.volumes[name], g.ordered = v, nil
	g.mu.Unlock()
	if old != nil {
		old.close()
	}
	g.RenewNow()
	g.log.Info("volume attached", "volume", name, "epoch", v.epoch, "members", len(v.Info().Replicas))
	return v, nil
}

// write makes this gateway a volume's writer: to serve or repair it, or with r to compare
// its copies.
func (g *Gateway) write(ctx context.Context, at *pb.Attach, r *volume.Recovery) (*Volume, error) {
	at.Host, at.Session, at.AboveEpoch = g.cfg.Host, g.session, g.sealed.above(at.Volume)
	may := &granted{}
	vol, m, err := g.claim(ctx, at, may)
	if err != nil {
		return nil, err
	}
	cfg := volume.Config{Map: m, Recover: r}
	if r == nil {
		if cfg.Origins, err = g.origins(ctx, vol, may); err != nil {
			return nil, err
		}
	}
	return newVolume(g, vol, cfg, "", may)
}

// Detach drains and flushes a volume and lets it go, or says within detachWait
// what is in the way; it is served on then. With force it is let go whatever
// waits. Not attached here: status.NotFound.
func (g *Gateway) Detach(ctx context.Context, name string, force bool) error {
	if g.whyPending(name) != nil {
		return g.detachPending(ctx, name)
	}
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	if err := v.detach(ctx, force); err != nil {
		return err
	}
	g.forget(v)
	g.log.Info("volume detached", "volume", name)
	return nil
}

// forget closes a volume and takes it from the list, if it is still there.
func (g *Gateway) forget(v *Volume) {
	g.mu.Lock()
	if g.volumes[v.name] == v {
		delete(g.volumes, v.name)
		g.ordered = nil
	}
	g.mu.Unlock()
	v.close()
}

// Refresh makes a volume learn its size and members now.
func (g *Gateway) Refresh(ctx context.Context, name string) error {
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	return v.refresh(ctx)
}

// Changed makes a volume, if it is attached here, learn its size and members;
// ids.VolumeID 0: all of them. It is how news from a watch comes in.
func (g *Gateway) Changed(ctx context.Context, id ids.VolumeID) {
	for _, v := range g.Volumes() {
		if id != 0 && v.id != id || v.State() == volume.Ended {
			continue
		}
		before := v.Size()
		if err := v.refresh(ctx); err != nil {
			g.log.Warn("volume not read again after a change", "volume", v.name, "err", err)
			continue
		}
		if v.Size() > before && g.cfg.Resized != nil {
			g.cfg.Resized(v.name, v.Size())
		}
	}
	for _, v := range g.Shown() {
		if id == 0 || v.id == id {
			if err := v.lookAgain(ctx, nil); err != nil {
				g.log.Warn("snapshot not read again after a change", "snapshot", v.name, "err", err)
			}
		}
	}
}

// Volume returns a volume attached here, or status.NotFound.
func (g *Gateway) Volume(name string) (*Volume, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	v := g.volumes[name]
	if v == nil {
		return nil, status.Errorf(status.NotFound, "volume %q is not attached on host %s: `cairn volume attach %s` attaches it", name, g.cfg.Host, name)
	}
	return v, nil
}

// Volumes returns what is attached here, by name.
func (g *Gateway) Volumes() []*Volume {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ordered == nil {
		g.ordered = byName(g.volumes)
	}
	return slices.Clip(g.ordered)
}

func byName(vs map[string]*Volume) []*Volume {
	return slices.SortedFunc(maps.Values(vs), func(a, b *Volume) int { return cmp.Compare(a.name, b.name) })
}

// Close flushes every volume, tells metadata that the leases are free and lets
// go of all links. The volumes stay held by this host: its next process
// attaches them again.
func (g *Gateway) Close(ctx context.Context) error {
	g.mu.Lock()
	g.closed = true
	g.mu.Unlock()
	var first error
	for _, v := range g.Shown() {
		g.hide(v)
	}
	vs := g.Volumes()
	var release []*pb.Lease
	for _, v := range vs {
		if v.refused() != nil { // nothing was written to it
		} else if err := v.settle(ctx); err != nil && first == nil {
			first = fmt.Errorf("volume %s may have lost nothing but was not flushed: %w", v.name, err)
		}
		release = append(release, &pb.Lease{VolumeId: uint64(v.id), Epoch: uint32(v.epoch)})
	}
	for _, v := range vs {
		v.step(&volume.Fence{Why: "the host is going away"})
		v.close()
	}
	if len(release) > 0 {
		_, err := g.cfg.Meta.Renew(ctx, &pb.RenewRequest{Host: g.cfg.Host, Session: g.session, Release: release})
		if err != nil {
			g.log.Warn("leases not released: the next attach waits for them to run out", "err", err)
		}
	}
	g.cancel()
	g.wg.Wait()
	return first
}
