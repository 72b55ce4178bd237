// Package host is the host daemon. It runs the stores and the chunk server, the gateway and the NBD
// server, the VM launcher, and the control service.
//
// The package starts these components in order, connects them, and shuts them down. It makes no
// decisions about data: replication is in chunk/volume, and garbage collection in chunk/gc.
package host

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/cairnstore/cairn/chunk/gateway"
	chunkserver "github.com/cairnstore/cairn/chunk/server"
	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metrics"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/audit"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/restores"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/nbd"
	nbdserver "github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/nbd/vhost"
	agentnet "github.com/cairnstore/cairn/netplane/agent"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/agent"
	"github.com/cairnstore/cairn/vmhook/guard"
	"github.com/cairnstore/cairn/vmhook/keeper"
)

const (
	gcPause    = time.Second // batches removals that arrive close together
	gcRetry    = 5 * time.Second
	closeWait  = 20 * time.Second
	chunksWait = 2 * time.Second
	lockWait   = time.Second
	lockPoll   = 5 * time.Millisecond
)

// Host is one running host daemon.
type Host struct {
	cfg                 *config.Host
	log                 *slog.Logger
	lock                *os.File
	keys                *keyring.Ring
	vault               *vault.Vault
	services            *vault.Watch // monitors the key services
	keyFiles            keyFiles
	retries             *retry.Set // start-up work that has failed so far
	audit               *audit.Log
	authorizedHandovers sync.Map // authorized handovers; the key is volume, a zero byte, host (handover_authorization.go)
	meta                *metaclient.Client
	restores            *restores.Filter
	hadSocket           atomic.Bool // it has listened at cfg.NBD
	progress            *restores.Progress
	uuid                atomic.Pointer[string]            // the cluster's id; nil until it has one
	stateVersion        atomic.Uint32                     // that the cluster uses; 0 until it is known
	compression         atomic.Pointer[compressionOrders] // nil until the first heartbeat
	disks               disks
	start               *diskStart
	timing              diskTiming
	heap                heapUse
	paceChanged         chan struct{} // signals that a store's pace has changed
	inUse               storeList
	chunks              *chunkserver.Server
	gw                  *gateway.Gateway
	net                 *agentnet.Agent // nil unless cairn manages this host's routes
	paths               *link.Paths
	guard               *guard.Page // nil without a fencing agent
	nbd                 *nbdserver.Server
	listedClients       bool // see listedFile
	bindings            nbdserver.Bindings
	marks               *clientMarks // nil without NBD over TCP
	nbdTLS              nbdTLS
	vhost               *vhost.Server
	external            externalClients
	vms                 *agent.Agent
	keeper              *keeper.Keeper
	guestNews           guestNews
	migrations          *migrations
	worker              *supervisor
	grpc                *grpc.Server
	gone                chan struct{}  // signals that there is garbage to collect
	hardwareChecks      hardwareChecks // VMs with an earlier layout that need no update
	records             *volumeRecords
	vmDirs              vmDirs
	leftovers           leftoverDisks
	adopted             chan struct{}   // closed when the VMs of the previous process have been adopted
	adoptionFailed      bool            // a machine may run that this process does not know; set before adopted is closed
	cleanups            []func() error  // cleanup functions, which Close runs in reverse order
	ctx                 context.Context // ends at Close; for background work that a VM's exit starts

	introducing chan struct{} // capacity 1; see lockRegistration

	seedLocks [64]sync.Mutex // serialise the writers of cloud-init seeds, by a hash of the volume name

	platform atomic.Pointer[pb.HostPlatform] // what introduce registers; nil until it is known

	armed   armedVolumes
	network agent.Network         // for the VMs' NICs
	noGate  atomic.Pointer[error] // why bridged NICs are unavailable; nil if they are available
	began   time.Duration         // start time, since boot

	cgroupMemory uint64 // allowance.Memory at the start

	devices devices // local kernel block devices

	shutdown machineShutdown
	together bool // other hosts are stopping too; set by Close
}

// Start starts a host. It returns once the host is registered and each store is in use or reported. The
// volumes that it held before are reattached in the background, and may be served earlier.
func Start(ctx context.Context, cfg *config.Host, log *slog.Logger) (*Host, error) {
	return startTimed(ctx, cfg, log, usualTiming)
}

func startTimed(ctx context.Context, cfg *config.Host, log *slog.Logger, timing diskTiming) (h *Host, err error) {
	debug.SetGCPercent(GCPercent)
	h = &Host{cfg: cfg, vault: vault.New(cfg.Wraps), log: log.With("host", cfg.Name), adopted: make(chan struct{}), introducing: make(chan struct{}, 1), began: linux.SinceBoot(), gone: make(chan struct{}, 1), migrations: newMigrations()}
	h.services, h.vault.MayWrap, h.retries = h.vault.Watch(), h.checkClusterKey, retry.NewSet(h.log)
	h.external.h, h.timing, h.start, h.paceChanged = h, timing, newDiskStart(), make(chan struct{}, 1)
	h.shutdown.halting, h.shutdown.beginHalt = context.WithCancel(context.Background())
	h.records, h.devices.faults = newVolumeRecords(h), retry.NewSet(h.log)
	h.log.Info("starting")
	defer func() {
		if err != nil {
			err = errors.Join(err, h.Close())
		}
	}()
	if err := cfg.MakeDir(); err != nil {
		return h, fmt.Errorf("cannot create the host's directory: %w", err)
	}
	if h.lock, err = lockDir(ctx, cfg.Dir); err != nil {
		return h, err
	}
	h.cleanups = append(h.cleanups, h.lock.Close)
	if err := config.CheckHostName(cfg.Dir, cfg.Name); err != nil {
		return h, err
	}
	h.limitHeap()
	h.background(boundHeap)
	h.openGate()
	if err := errors.Join(h.openGuard(), h.startNetwork()); err != nil {
		return h, err
	}
	if h.keys, err = cfg.Keys(); err != nil {
		return h, err
	}
	if h.audit, err = cfg.OpenAudit(filepath.Join(cfg.Dir, audit.File), h.keys, h.log); err != nil {
		return h, err
	}
	h.keys.OnRefused(h.audit.Refused)
	h.cleanups = append(h.cleanups, h.audit.Close)
	if h.restores, err = restores.Open(cfg.Dir, h.log); err != nil {
		return h, err
	}
	h.progress = restores.OpenProgress(cfg.Dir, h.clusterUUID, h.log)
	h.background(h.saveProgress)
	h.meta = metaclient.New(metaclient.Config{Addrs: cfg.MetaAddrs(), Who: cfg.Name, Keys: h.keys, DialOptions: h.progress.DialOptions(h.restores)})
	h.cleanups = append(h.cleanups, h.meta.Close, h.markStoresAtExit)
	met, connected := h.connectEarly(ctx)
	if err := h.loadDisks(); err != nil {
		return h, err
	}
	if err := h.disks.with(ctx, func() error { return h.serve(ctx, met, connected) }); err != nil {
		return h, err
	}
	h.log.Info("stores open")
	return h, h.startMonitoring(ctx)
}

// serve registers the host, starts its servers and then gives them the stores. met and connected are the
// results of connectEarly.
func (h *Host) serve(ctx context.Context, met func() error, connected <-chan struct{}) error {
	defer h.start.announce()
	if err := h.openKnown(ctx, connected); err != nil {
		return err
	}
	dataL, err := link.ListenPatiently(link.Config{Addr: h.cfg.Data, Echo: !config.IsLoopback(h.cfg.Data), DSCP: h.cfg.Network.DSCP})
	if err != nil {
		return err
	}
	h.cleanups = append(h.cleanups, dataL.Close)
	if err := h.join(ctx); err != nil {
		return err
	}
	c, err := h.register(ctx, met) // must precede serving any store
	if err != nil {
		return err
	}
	h.log.Info("registered")
	if err := config.KeepHostName(h.cfg.Dir, h.cfg.Name); err != nil {
		return err
	}
	h.serveChunks(dataL)
	if err := h.startGateway(ctx); err != nil {
		return err
	}
	h.background(h.keepDevices)
	if err := h.serveControl(); err != nil {
		return err
	}
	return h.useDisks(ctx, c)
}

// lockDir locks the host's directory. It waits briefly, because a killed process releases the lock a moment
// after its death (package closer).
func lockDir(ctx context.Context, dir string) (*os.File, error) {
	for end := time.Now().Add(lockWait); ; {
		f, err := linux.LockFile(filepath.Join(dir, "lock"))
		if !errors.Is(err, status.Held) || time.Now().After(end) || linux.Sleep(ctx, lockPoll) != nil {
			return f, err
		}
	}
}

func (h *Host) serveChunks(l net.Listener) {
	h.chunks = chunkserver.New(chunkserver.Config{Cluster: h.cfg.Cluster, Keys: h.keys, Log: h.log, AllBytes: h.requestBytes()})
	h.cleanups = append(h.cleanups, h.closeChunks)
	h.background(h.keepMemoryShared)
	go h.served("chunk server", func() error { <-h.start.announced; return h.chunks.Serve(l) })
}

// closeChunks stops the chunk server. If other hosts are stopping too, it first gives their
// gateways a moment to disconnect.
func (h *Host) closeChunks() error {
	t := time.NewTicker(5 * time.Millisecond)
	defer t.Stop()
	for end := time.Now().Add(chunksWait); h.together && h.chunks.Conns() > 0 && time.Now().Before(end); {
		<-t.C
	}
	return h.chunks.Close()
}

// served runs a server that should never stop, and logs the error if it does.
func (h *Host) served(what string, serve func() error) {
	if err := serve(); err != nil && !errors.Is(err, net.ErrClosed) && !errors.Is(err, nbdserver.ErrClosed) {
		h.log.Error(what+" stopped", "err", err)
	}
}

// background runs f until the host closes.
func (h *Host) background(f func(ctx context.Context)) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); f(ctx) }()
	h.cleanups = append(h.cleanups, func() error { cancel(); <-done; return nil })
}

// join enrolls this host's key in the cluster, unless it is already enrolled.
func (h *Host) join(ctx context.Context) error {
	if !keyring.IsTicket(h.cfg.JoinToken) || h.keys.Listed() {
		return nil
	}
	t, err := keyring.ReadTicket(h.cfg.JoinToken)
	if err != nil {
		return err
	}
	_, err = metaclient.Join(ctx, h.keys, t, keyring.HostName(h.cfg.Name))
	return err
}

// connectEarly connects to the metadata service while the stores are being opened, unless the host
// must join first. met waits for the connection. ended is closed when no attempt is under way.
func (h *Host) connectEarly(ctx context.Context) (met func() error, ended <-chan struct{}) {
	done := make(chan struct{})
	if keyring.IsTicket(h.cfg.JoinToken) && !h.keys.Listed() {
		close(done)
		return func() error { return h.meta.Open(ctx) }, done
	}
	ctx, cancel := context.WithCancel(ctx)
	met = sync.OnceValue(func() error { defer close(done); return h.meta.Open(ctx) })
	go met()
	h.cleanups = append(h.cleanups, func() error { cancel(); <-done; return nil }) // Start has already reported the error
	return met, done
}

// register registers this host with the metadata service.
func (h *Host) register(ctx context.Context, met func() error) (*clusterView, error) {
	defer time.AfterFunc(10*time.Second, func() {
		h.log.Warn("the metadata service has not admitted this host yet; check that it is up. A new host needs a join_token. " +
			"If all metadata nodes have moved, run `cairn host set-address ADDRESS --nodes LIST`")
	}).Stop()
	if err := met(); err != nil {
		return nil, err
	}
	c, err := h.viewCluster(ctx)
	if err != nil {
		return nil, err
	}
	if c, err = h.claimName(ctx, c); err != nil {
		return nil, err
	}
	h.platform.Store(c.hosts[h.cfg.Name].GetHost().GetPlatform()) // until watchPlatform has probed
	if err := h.introduce(ctx); err != nil {
		return nil, err
	}
	if err := h.restores.Save(); err != nil { // a full system disk must not keep the stores offline
		h.log.Warn("cannot record that the metadata was restored; will retry", "err", err)
	}
	return c, nil
}

// introduce registers this host's addresses, resources and keys. It is called again when they
// change.
func (h *Host) introduce(ctx context.Context) error {
	if err := h.lockRegistration(ctx); err != nil {
		return err
	}
	defer h.unlockRegistration()
	h.keyFiles.setReported(nil) // until the outcome is known
	labels := map[string]string{"host": h.cfg.Name}
	maps.Copy(labels, h.cfg.Labels)
	host := &pb.Host{
		Name: h.cfg.Name, DataAddr: h.cfg.Data, ControlAddr: h.cfg.Control, Guard: h.cfg.Guard, MetricsAddr: h.cfg.Metrics,
		Labels: labels, Cpus: uint32(h.cfg.CPUs), MemoryBytes: h.cfg.MemoryBytes, Promise: h.offer(),
		Key: h.keys.Key(), KeepsTags: true, Features: state.Features(), Wraps: h.readKeys(), Platform: h.platform.Load(),
	}
	if host.Cpus == 0 {
		host.Cpus = uint32(runtime.NumCPU())
	}
	if host.MemoryBytes == 0 {
		total, err := config.MachineMemory()
		if err != nil {
			return err
		}
		host.MemoryBytes = defaultVMMemory(total)
	}
	reg := &pb.RegisterHost{Host: host}
	if !keyring.IsTicket(h.cfg.JoinToken) { // a ticket has already been used by join
		reg.JoinToken = h.cfg.JoinToken
	}
	_, err := h.meta.Do(ctx, &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: reg}})
	if err == nil {
		h.keyFiles.setReported(host.Wraps)
	}
	return err
}

// lockRegistration excludes other registrations, and changes of the network field. It gives up when ctx
// ends: without a quorum, the holder waits until Close cancels it, which may be after Close has waited
// for the caller.
func (h *Host) lockRegistration(ctx context.Context) error {
	select {
	case h.introducing <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (h *Host) unlockRegistration() { <-h.introducing }

func (h *Host) startGateway(ctx context.Context) error {
	h.keeper = keeper.New(keeper.Config{Host: h.cfg.Name, Machines: keptVMs{h}, Migrator: haltingMigrator{migrator{h}}, Meta: h.meta, Epoch: h.epoch, Report: h.machineReport, Look: func() { h.gw.RenewNow() }, Log: h.log})
	h.worker = newSupervisor(workerSetup{Host: h.cfg.Name, Identity: h.keys.Dir(), Keys: h.cfg.Wraps}, h.metaAddrs, h.log)
	var leaseCap func() time.Duration
	if h.guard != nil {
		leaseCap = h.guard.LeaseCap
	}
	h.gw = gateway.New(gateway.Config{LeaseCap: leaseCap, Host: h.cfg.Name, Cluster: h.cfg.Cluster, Meta: h.meta, Local: h.localStore, Opening: h.start.nextChange, Usage: h.usage, StageLost: h.stageLost, Resized: h.resized, FillRenew: h.fillHeartbeat, OnRenewed: h.heard, Dialer: link.Dialer{Paths: h.paths, DSCP: h.cfg.Network.DSCP}, Keys: h.keys, Vault: h.vault,
		OnClosed: h.volumeClosed, Users: func(name string) int { return h.nbd.Conns(name) }, Grace: h.cfg.ReplaceWait, Views: filepath.Join(h.cfg.Dir, "views.json"),
		HasDevice: func(name string) bool { return h.vhost.Has(name) },
		CacheDir:  cmp.Or(h.cfg.ImageCacheDir, h.cfg.Dir), CacheSize: h.cfg.ImageCacheBytes,
		Survivors: filepath.Join(h.cfg.Dir, "survivors.json"), Bindings: &h.bindings, Alone: true, Retries: h.retries, Log: h.log})
	if err := h.keepBindings(ctx); err != nil {
		return err
	}
	h.keys.OnUnknown(h.gw.RenewNow)
	return h.serveNBD()
}

// usage returns the stores' usage for heartbeats and `cairn status`, which wait until the host is announced.
func (h *Host) usage() []*pb.StoreUsage {
	<-h.start.announced
	var out []*pb.StoreUsage
	for _, s := range h.stores {
		out = append(out, h.usageOf(s))
	}
	return append(out, h.hungUnopened()...)
}

// maxCalls limits the concurrent calls on one connection to the control service.
const maxCalls = 1024

// serveControl starts the control service, and takes over the volumes and VMs of the previous process.
func (h *Host) serveControl() error {
	l, err := link.ListenPatiently(link.Config{Addr: h.cfg.Control})
	if err != nil {
		return err
	}
	h.restoreArmed() // before any client can open a volume
	living, end := context.WithCancel(context.Background())
	h.ctx = living
	h.cleanups = append(h.cleanups, func() error { end(); return nil })
	h.guestNews.changed = make(chan struct{}, 1)
	h.vms = agent.New(agent.Config{Dir: filepath.Join(h.cfg.Dir, "vm"), Volumes: vmVolumes{h}, Vhost: h.vhost, Log: h.log, Retries: h.retries, OnExit: h.vmEnded, OnNews: h.guestNews.add, Here: h.hasVM, OnStartDisk: h.gw.NewClient, RenewSeed: h.renewSeedAtStart, Epoch: h.epochOf, RelayTPM: h.relaysTPM, Listen: h.listenMemory, Dial: h.dialMemory,
		Network: h.network, Isolation: &agent.Isolation{Users: h.cfg.Users(), Required: h.cfg.MustIsolate(), Serve: h.serveVM}, QEMU: h.cfg.QEMU, BootDirs: h.cfg.BootDirs, Unfiltered: h.cfg.VMUnfiltered})
	// Keepalives detect a command whose machine has died, so that the volumes it borrowed are
	// released.
	h.grpc = grpc.NewServer(grpc.Creds(h.keys.CredentialsWithProtocol(keyring.SecondProtocol{Protocol: metaclient.ExportProtocol, Serve: h.external.serve})), grpc.ChainUnaryInterceptor(knownUnary, h.audit.Unary, access.Unary, h.outdatedUnary, h.tenantUnary, h.taskUnary, h.resolveUnary, h.eventUnary), grpc.ChainStreamInterceptor(knownStream, h.audit.Stream, access.Stream, h.tenantStream, h.taskStream, h.resolveStream),
		grpc.MaxConcurrentStreams(maxCalls), grpc.KeepaliveParams(keepalive.ServerParameters{Time: 30 * time.Second}))
	pb.RegisterHostControlServer(h.grpc, &control{h: h})
	h.serveLocalControl()
	h.cleanups = append(h.cleanups, func() error { h.vms.Close(); return nil }, func() error { h.grpc.Stop(); return nil })
	go h.served("control service", func() error { return h.grpc.Serve(l) })
	h.background(h.gw.Recover)
	h.background(h.retryGate)
	h.background(h.adopt)
	h.background(h.releaseLeftoverDisks)
	h.background(h.keepVMDirs)
	h.background(h.keeper.Run)
	h.background(h.observeHardware)
	h.background(h.watchPeers)
	h.background(h.keepRoster)
	h.background(h.saveMetaAddrs)
	h.background(h.watch)
	h.background(h.reportIOErrors)
	h.background(func(ctx context.Context) { h.meta.KeepKey(ctx, h.log, h.retries) })
	h.background(func(ctx context.Context) { h.meta.ReportKeyUse(ctx, h.log) })
	return nil
}

// startMonitoring starts the work for which no guest waits.
func (h *Host) startMonitoring(ctx context.Context) error {
	if h.cfg.Metrics != "" {
		m, err := metrics.Serve(h.cfg.Metrics, hostMetrics(h), h.keys, h.log)
		if err != nil {
			return err
		}
		h.cleanups = append(h.cleanups, m.Close)
	}
	h.background(h.collectGarbage)
	h.background(h.records.keep)
	h.background(h.reportDamage)
	h.background(h.watchDelays)
	h.background(h.compareSyncs)
	h.background(h.reportDelays)
	h.background(h.reportGuestNews)
	h.background(h.retryDisks)
	h.background(h.watchDrives)
	h.background(h.watchServices)
	h.background(h.watchKeyFiles)
	h.background(h.watchDescriptors)
	h.background(h.worker.run)
	h.startPlatformWatch(ctx) // last, because it may wait for QEMU
	return nil
}

// adopt finds the VMs that survived the previous daemon process, and tells them about disks that
// have grown meanwhile.
func (h *Host) adopt(ctx context.Context) {
	defer close(h.adopted)
	found, err := h.vms.Adopt(ctx)
	if h.adoptionFailed = err != nil; err != nil && ctx.Err() == nil {
		h.log.Error("cannot adopt running VMs", "err", err)
	}
	if len(found) == 0 {
		return
	}
	h.log.Info("adopted running VMs", "vms", found)
	for _, v := range h.gw.Volumes() {
		if err := h.vms.Refresh(ctx, v.Name(), v.Size()); err != nil && ctx.Err() == nil {
			h.log.Warn("cannot notify VMs of a volume's new size", "volume", v.Name(), "err", err)
		}
	}
}

// collectGarbage deletes the data of removed volumes from the stores. Volume ids are never reused,
// so a removal is permanent. It runs at the start, and whenever the metadata watch reports a
// removal.
func (h *Host) collectGarbage(ctx context.Context) {
	for ctx.Err() == nil {
		again := false
		for _, s := range h.stores {
			if stopped(s) != "" {
				continue // reportDamage reports it
			}
			if s.pace() == paceHung {
				again = true
				continue
			}
			err := collectStore(ctx, sameCluster{h.meta, h.clusterUUID}, s)
			if h.retries.Note(retry.Work{Kind: noteGarbage, Name: s.ID().Short()}, err); err != nil && ctx.Err() == nil {
				h.log.Warn("garbage collection failed", "store", s.ID().Short(), "err", err)
				again = true
			}
		}
		if again {
			linux.Sleep(ctx, gcRetry)
			continue
		}
		select {
		case <-ctx.Done():
			return
		case <-h.gone:
		}
		linux.Sleep(ctx, gcPause)
	}
}

// holds reports whether a local store has data of a volume.
func (h *Host) holds(id ids.VolumeID) bool {
	for _, s := range h.stores {
		if s.Holds(id) {
			return true
		}
	}
	return false
}

// wakeGC makes collectGarbage run again.
func (h *Host) wakeGC() {
	select {
	case h.gone <- struct{}{}:
	default:
	}
}

// watch follows changes in the metadata: the sizes, members and limits of the volumes attached
// here, the definitions of VMs, and removals.
func (h *Host) watch(ctx context.Context) {
	follow := func(rep *pb.WatchReply) error {
		h.records.follow(rep)
		if rep.Resync {
			h.gw.Changed(ctx, 0)
			h.hardwareChecks.changed("")
			h.wakeGC()
		}
		for _, c := range rep.Changes {
			id, is := c.What.(*pb.Change_Volume)
			switch {
			case c.GetVm() != "":
				h.hardwareChecks.changed(c.GetVm())
			case is && c.Gone, h.hasStore(c.GetWaste()):
				h.wakeGC()
			case is:
				h.gw.Changed(ctx, ids.VolumeID(id.Volume))
				if h.holds(ids.VolumeID(id.Volume)) { // a layer may have been deleted
					h.wakeGC()
				}
			}
		}
		return nil
	}
	for ctx.Err() == nil {
		if err := h.meta.Watch(ctx, 0, follow); err != nil && ctx.Err() == nil { // refused; the host's key may be readmitted later
			h.log.Error("the metadata service refused this host's watch; will retry", "err", err, "in", watchRetry)
			linux.Sleep(ctx, watchRetry)
		}
	}
}

// watchRetry is the delay before a refused watch is retried.
const watchRetry = 10 * time.Second

func (h *Host) hasStore(id []byte) bool {
	for _, s := range h.stores {
		if own := s.ID(); len(id) > 0 && bytes.Equal(own[:], id) {
			return true
		}
	}
	return false
}

// resized notifies a VM of its disk's new size.
func (h *Host) resized(name string, size uint64) {
	ctx, cancel := context.WithTimeout(context.Background(), closeWait)
	defer cancel()
	if err := h.vms.Refresh(ctx, name, size); err != nil {
		h.log.Warn("cannot notify VMs of a volume's new size", "volume", name, "err", err)
	}
}

// uri is the NBD URI of a volume attached here.
func (h *Host) uri(volume string) string {
	return nbd.UnixURI(volume, h.cfg.NBD)
}

// Close stops the host's components in the reverse order of their start.
func (h *Host) Close() error {
	if h.together = h.othersStop(); h.gw != nil && !h.together {
		h.prepareStores()
	}
	var errs []error
	for _, v := range slices.Backward(h.cleanups) {
		errs = append(errs, link.IgnoreClosed(v()))
	}
	h.cleanups = nil
	return errors.Join(errs...)
}
