// Package gateway runs the single, fenced writer of every volume attached on a host.
//
// A Gateway attaches and detaches volumes, renews their leases, and offers them as exports to the
// NBD server. Each Volume wraps a volume.Engine in a lock and performs the engine's I/O: it
// maintains the links to the replicas and calls the metadata service. The gateway makes no protocol
// decisions (chunk/volume does), parses no NBD and opens no stores.
//
// # Goroutines
//
//	Submit, Replies, …   the caller's goroutine: lock, Step, unlock, perform the actions
//	link worker          one per volume; opens and closes links (replica_links.go)
//	metadata calls       one per call in flight, at most 2 per volume
//	renewal, ticks       one each per gateway (heartbeat.go, tick.go)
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
	"github.com/cairnstore/cairn/chunk/internal/imagecache"
	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Meta is the part of the metadata client (meta/client) that a gateway uses.
type Meta interface {
	Do(ctx context.Context, cmd *pb.Command) (*pb.Result, error)
	Query(ctx context.Context, q *pb.QueryRequest) (*pb.QueryReply, error)
	Each(ctx context.Context, q *pb.QueryRequest, take func(part *pb.QueryReply, first bool) error) error
	Renew(ctx context.Context, r *pb.RenewRequest) (*pb.RenewReply, error)
}

// Config holds a gateway's identity and dependencies.
type Config struct {
	Host      string // this host's name in metadata
	Cluster   string // the cluster's identity, checked by every chunk server
	Meta      Meta
	Dialer    link.Dialer                        // to the other hosts' chunk servers
	Keys      *keyring.Ring                      // authenticates those connections; nil: plaintext
	Vault     *vault.Vault                       // unwraps the keys of encrypted volumes; may be nil
	Local     func(ids.StoreID) client.Submitter // returns a store of this process, or nil; may be nil
	Usage     func() []*pb.StoreUsage            // for the heartbeat, which waits for it; may be nil
	StageLost func() bool                        // whether a store of this host lost its staging area when the previous process ended; may be nil
	LeaseCap  func() time.Duration               // latest end of any lease, on CLOCK_BOOTTIME; may be nil
	FillRenew func(*pb.RenewRequest)             // adds this host's other reports to a heartbeat; must not block; may be nil
	OnRenewed func(*pb.RenewReply)               // receives each heartbeat reply; must not block; may be nil
	Users     func(name string) int              // number of NBD clients that have an export open; may be nil
	HasDevice func(name string) bool             // whether an export has a client of RetryingExports; may be nil
	OnClosed  func(name string)                  // an export has ended, so its connections must be closed; may be nil
	Resized   func(name string, size uint64)     // a volume has grown; may be nil
	Grace     time.Duration                      // see volume.Config
	Renew     time.Duration                      // lease renewal interval; 0: 2 s
	Views     string                             // file that records attached snapshots across restarts; "": none
	Survivors string                             // file that records across restarts which volumes have clients; "": none
	Bindings  Bindings                           // loaded from that file, and saved with it; may be nil
	CacheDir  string                             // for the image cache
	CacheSize uint64                             // its limit in bytes; 0: no cache
	Alone     bool                               // the caller has proof that this host's previous gateway process is dead
	Retries   *retry.Set                         // lists the attaches that are being retried, and other faults; nil: a private set
	Log       *slog.Logger                       // nil: slog.Default

	// Opening returns a channel that is closed when Local may have more stores, or nil if none is being
	// opened. It may be nil.
	Opening func() <-chan struct{}
}

// openWait is how long a client's open waits for the gateway to reattach its volumes after a
// restart. It is shorter than the handshake's deadline, so that the client receives the reason.
const openWait = 8 * time.Second

// Gateway holds the volumes attached on one host.
type Gateway struct {
	cfg       Config
	session   string // random; distinguishes this process from its predecessors
	log       *slog.Logger
	members   *memberBatch
	budget    *copyBudget
	paces     *paces
	sealed    sealedEpochs
	views     keptViews
	pending   pendingVolumes
	survivors survivors
	cache     *imagecache.Cache
	watch     client.Watch  // pings all links
	kick      chan struct{} // requests an immediate renewal
	asleep    atomic.Bool   // the tick loop is ticking at the idle rate
	wakeTicks chan struct{} // wakes the tick loop when a volume becomes busy
	ctx       context.Context
	cancel    context.CancelFunc
	wg        workGroup

	heatTold     time.Duration // time of the last heat report; owned by renewLoop
	renewBackoff int           // how often the renewal timeout has doubled; owned by renewLoop

	stateVersion atomic.Uint32 // of the last heartbeat reply
	regranting   atomic.Bool   // grants are being refreshed

	mu         sync.Mutex // guards the fields below
	ordered    []*Volume  // volumes sorted by name; nil after a change
	volumes    map[string]*Volume
	expected   map[string]*arrival         // volumes that other gateways will hand over
	shown      map[string]*Volume          // attached snapshots, by VOLUME@SNAPSHOT; ≤ maxShown
	maintained map[string]*repairSession   // under maintenance and not exported
	recovering map[*Volume]bool            // under recovery and not exported
	flattening map[string]bool             // cross-tenant clones being flattened (clone_cross_tenant.go)
	hints      map[uint64]*pb.VolumeWishes // placement hints from the last heartbeat, by volume, for new maintenance sessions
	attaching  map[string]chan struct{}    // closed when the running attach or release of that name ends
	recovered  chan struct{}               // closed when the previous process's volumes have been reattached
	closed     bool
}

// New starts a gateway without volumes.
func New(cfg Config) *Gateway {
	g := withoutHeartbeat(cfg)
	g.wg.Go(g.renewLoop)
	return g
}

// withoutHeartbeat returns a gateway that renews its leases only on request.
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
	g := &Gateway{cfg: cfg, session: hex.EncodeToString(id[:]), log: cfg.Log, kick: make(chan struct{}, 1), wakeTicks: make(chan struct{}, 1),
		volumes: map[string]*Volume{}, expected: map[string]*arrival{}, maintained: map[string]*repairSession{}, recovering: map[*Volume]bool{}, flattening: map[string]bool{}, shown: map[string]*Volume{}, attaching: map[string]chan struct{}{}, recovered: make(chan struct{})}
	g.ctx, g.cancel = context.WithCancel(context.Background())
	g.paces, g.budget = newPaces(), &copyBudget{}
	g.setPaces(nil)
	g.members = &memberBatch{ctx: g.ctx, meta: cfg.Meta}
	g.cache = imagecache.New(cfg.CacheDir, cfg.CacheSize, g.log)
	g.loadViews()
	g.survivors.bindings = cfg.Bindings
	g.survivors.retries = cfg.Retries
	g.survivors.load(cfg.Survivors, g.log)
	g.wg.Go(g.tickLoop)
	return g
}

// Attach makes this gateway the writer of a volume and returns it. The volume may still be sealing
// and reconciling; its operations wait until it serves. A volume that is already attached here is
// returned as is. If another host holds the volume, the error is status.Held, unless takeover is
// set.
func (g *Gateway) Attach(ctx context.Context, name string, takeover bool) (*Volume, error) {
	return g.keep(ctx, &pb.Attach{Volume: name, Takeover: takeover})
}

// keep attaches a volume until it is explicitly detached, as opposed to borrowing it.
func (g *Gateway) keep(ctx context.Context, at *pb.Attach) (*Volume, error) {
	v, err := g.take(ctx, at, nil)
	if err == nil {
		if err = g.recordBorrowed(ctx, v, false); err != nil {
			return nil, fmt.Errorf("volume %s is attached temporarily for a command and cannot be attached permanently: %w", at.Volume, err)
		}
	}
	return v, err
}

// take attaches a volume for loan l or, if l is nil, to keep it.
func (g *Gateway) take(ctx context.Context, at *pb.Attach, l *Loan) (*Volume, error) {
	name := at.Volume
	if at.Client == "" { // an external client names the epoch that it knows
		g.fenceIfSuperseded(ctx, name)
	}
	for {
		g.mu.Lock()
		if g.closed {
			g.mu.Unlock()
			return nil, status.Errorf(status.Shutdown, "host %s is shutting down; attach volume %s on another host", g.cfg.Host, name)
		}
		busy := g.attaching[name]
		// A client that comes back from another gateway may know of the end of v's epoch before this one does.
		if v := g.volumes[name]; busy == nil && v != nil && v.State() != volume.Ended && v.shares(at) && uint32(v.epoch) >= at.AfterEpoch {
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
			return nil, status.Errorf(status.Timeout, "volume %s is still being attached on host %s; retry", name, g.cfg.Host)
		}
	}
}

func (g *Gateway) attach(ctx context.Context, at *pb.Attach, l *Loan) (*Volume, error) {
	name := at.Volume
	v, err := g.becomeWriter(ctx, &pb.Attach{Volume: name, Takeover: at.Takeover, PredecessorGone: g.cfg.Alone, Borrow: l != nil, Client: at.Client, AfterEpoch: at.AfterEpoch, Again: at.Again, Task: at.Task}, nil)
	if err != nil {
		return nil, err
	}
	v.firstChunk()
	old, _ := g.Volume(name)
	g.noteAttach(old, v)
	if old != nil && old.maker != nil { // an earlier attempt may still be connected
		g.cfg.OnClosed(name)
	}
	g.mu.Lock()
	old = g.volumes[name]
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

// becomeWriter makes this gateway the writer of a volume, to serve or repair it or, if r is set, to
// recover it.
func (g *Gateway) becomeWriter(ctx context.Context, at *pb.Attach, r *volume.Recovery) (*Volume, error) {
	at.Host, at.Session, at.AboveEpoch = g.cfg.Host, g.session, g.sealed.above(at.Volume)
	may := &granted{}
	vol, m, err := g.claim(ctx, at, may)
	if err != nil {
		return nil, err
	}
	if vol = state.AsWritten(vol); vol.DeletedUnixNs > 0 {
		vol.Name = at.Volume // its ID, because another volume may have its name
	}
	cfg := volume.Config{Map: m, Recover: r}
	if r == nil {
		if cfg.Origins, err = g.origins(ctx, vol, may); err != nil {
			return nil, err
		}
	}
	v, err := newVolume(g, vol, cfg, "", may)
	if err == nil {
		v.noteStandIn(vol.StandIn)
	}
	if err == nil && vol.Owner != "" {
		v.maker = at.Task
	}
	return v, err
}

// Detach drains, flushes and releases a volume. If that takes longer than detachWait, it returns
// what is blocking, and the volume keeps serving. With force the volume is released regardless of
// pending operations. If the volume is not attached here, the error is status.NotFound.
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

// forget closes a volume and removes it from the list, if it is still listed.
func (g *Gateway) forget(v *Volume) {
	g.mu.Lock()
	if g.volumes[v.name] == v {
		delete(g.volumes, v.name)
		g.survivors.set(v.name, noClient)
		g.ordered = nil
	}
	g.mu.Unlock()
	v.close()
}

// Refresh reloads a volume's size and members from metadata.
func (g *Gateway) Refresh(ctx context.Context, name string) error {
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	return v.refresh(ctx)
}

// Changed reloads the size and members of a volume if it is attached here, or of all volumes if id
// is 0. The metadata watch calls it.
func (g *Gateway) Changed(ctx context.Context, id ids.VolumeID) {
	for _, v := range g.Volumes() {
		if id != 0 && v.id != id || v.State() == volume.Ended {
			continue
		}
		before := v.Size()
		if err := v.refresh(ctx); err != nil {
			g.log.Warn("cannot refresh volume after a metadata change", "volume", v.name, "err", err)
			continue
		}
		if v.Size() > before && g.cfg.Resized != nil {
			g.cfg.Resized(v.name, v.Size())
		}
	}
	for _, v := range g.Shown() {
		if id == 0 || v.id == id {
			if err := v.reload(ctx, nil); err != nil {
				g.log.Warn("cannot refresh snapshot after a metadata change", "snapshot", v.name, "err", err)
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
		return nil, status.Errorf(status.NotFound, "volume %q is not attached on host %s; attach it with `cairn volume attach %s`", name, g.cfg.Host, ids.ShellWord(name))
	}
	return v, nil
}

// Volumes returns the volumes attached here, sorted by name.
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

// Close flushes every volume, releases the leases in metadata and closes all links. The volumes
// remain held by this host, and its next process reattaches them.
func (g *Gateway) Close(ctx context.Context) error {
	g.mu.Lock()
	g.closed = true
	g.mu.Unlock()
	g.cache.Close()
	for _, v := range g.Shown() {
		g.hide(v)
	}
	vs := g.Volumes()
	var release []*pb.Lease
	var flushes sync.WaitGroup // concurrent, so that a volume on a hung disk does not take the others' time
	errs := make([]error, len(vs))
	for i, v := range vs {
		flushes.Go(func() { errs[i] = v.flushForClose(ctx) })
		release = append(release, &pb.Lease{VolumeId: uint64(v.id), Epoch: uint32(v.epoch)})
	}
	flushes.Wait()
	ctx = context.WithoutCancel(ctx)
	for _, v := range vs {
		v.step(&volume.Fence{Why: "the host is shutting down"})
		v.close()
	}
	if len(release) > 0 {
		ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
		defer cancel()
		_, err := g.cfg.Meta.Renew(ctx, &pb.RenewRequest{Host: g.cfg.Host, Session: g.session, Release: release})
		if err != nil {
			g.log.Warn("cannot release leases; the next attach will wait for them to expire", "err", err)
		}
	}
	g.cancel()
	g.wg.Wait()
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	g.survivors.awaitSaved(ctx)
	return cmp.Or(errs...)
}

func (v *Volume) flushForClose(ctx context.Context) error {
	if v.refused() != nil { // nothing was written to it
		return nil
	}
	if err := v.flush(ctx); err != nil {
		return fmt.Errorf("volume %s was not flushed, which does not imply data loss: %w", v.name, err)
	}
	if v.State() != volume.Ended {
		v.g.survivors.noteFlushed(v)
	}
	return nil
}
