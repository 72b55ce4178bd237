// Package device is the service that makes volumes available on a machine that is not a host.
//
// It opens volumes at the hosts' gateways over TLS, fails over to another gateway when one is lost,
// and serves the volumes locally over NBD on a Unix socket, or as kernel block devices. It stores
// no volume data.
//
//	program ─ NBD, Unix socket ─► Service ─ link ─ NBD in TLS ─► a host's gateway
//	kernel  ─ /dev/nbdN ────────►                             └► another one, after a failure
package device

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/meta/audit"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/client"
	nbdserver "github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Config configures a Service.
type Config struct {
	Meta *metaclient.Client
	Who  string // the user, as shown in the cluster's lists
	Dir  string // for its sockets and state; does not survive a reboot
	Mode fs.FileMode
	GID  int // group that may open volumes in addition to the service's user; 0 for none
	Log  *slog.Logger
	// WhileUsed makes the service exit when no volume has been attached for a while.
	WhileUsed bool
	// AuditForward is audit.Settings.Forward for the service's audit log.
	AuditForward string
	// Host and Zone say where this machine is. If they are "", the service finds out.
	Host, Zone string
	// Node is this machine's name in Kubernetes, if the service runs in a pod.
	Node string

	relocateEvery time.Duration // overrides the constant in tests
}

// NBDSocket returns the socket on which clients open volumes.
func NBDSocket(dir string) string { return filepath.Join(dir, "nbd.sock") }

// ControlSocket returns the socket on which attachments are requested.
func ControlSocket(dir string) string { return filepath.Join(dir, "control.sock") }

// Service manages the volumes that are attached on this machine.
type Service struct {
	cfg     Config
	nbd     *nbdserver.Server
	audit   *audit.Log
	locator *locator
	retries *retry.Set // see workarounds.go
	ctx     context.Context
	cancel  context.CancelFunc

	mu          sync.Mutex // guards the fields below
	saved       savedState
	unsaved     error                  // of the last save of saved.Clients
	open        map[string]*attachment // by name
	busy        map[string]activity    // by name
	restoring   map[string]bool        // attached by the previous process, and not reattached yet
	clusterName string                 // the cluster's name; "" until it is known
}

type attachment struct {
	*link
	g      *gateways
	id     uint64
	path   string // of the block device; guarded by Service.mu
	cancel context.CancelFunc

	nextMove    time.Time // the earliest time at which relocate tries again
	failedMoves int
}

// New starts a service, and reattaches the volumes of the previous one in the same directory.
func New(cfg Config) (*Service, error) {
	if err := makeDir(cfg.Dir); err != nil {
		return nil, err
	}
	saved, err := loadState(cfg.Dir)
	if err == nil {
		err = saved.adopt(cfg)
	}
	if err != nil {
		return nil, err
	}
	s := &Service{cfg: cfg, saved: saved, open: map[string]*attachment{}, busy: map[string]activity{}, restoring: map[string]bool{},
		locator: &locator{host: cfg.Host, zone: cfg.Zone, nodeZone: saved.Zone}, retries: retry.NewSet(cfg.Log)}
	previous := slices.Collect(maps.Keys(saved.Devices))
	for _, name := range previous {
		s.restoring[name] = true
	}
	settings := audit.Settings{MaxBytes: audit.MinMaxBytes, Forward: cfg.AuditForward} // the directory is usually in memory
	if s.audit, err = audit.Open(audit.Config{Path: filepath.Join(cfg.Dir, audit.File), Settings: settings, Log: cfg.Log}); err != nil {
		return nil, err
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	saved.Clients.Changed, saved.Clients.AwaitSaved = s.saveClients, s.clientsSaved
	s.nbd = nbdserver.New(nbdserver.Config{Exports: exports{s}, Bindings: saved.Clients, Opened: s.audit.OpenedExport, Listed: s.audit.ListedExports, Log: cfg.Log})
	l, err := nbdserver.Inherited("nbd")
	if l == nil && err == nil {
		l, err = nbdserver.ListenUnix(nbdserver.Socket{Path: NBDSocket(cfg.Dir), Mode: cfg.Mode, GID: cfg.GID})
	}
	if err == nil {
		err = s.save()
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	go func() {
		if err := s.nbd.Serve(l); err != nil && !errors.Is(err, nbdserver.ErrClosed) {
			s.note(noteServer, "", err)
			cfg.Log.Error("the NBD server stopped", "err", err)
		}
	}()
	for _, name := range previous {
		go s.restore(name)
	}
	go s.follow()
	go s.relocate()
	return s, nil
}

// restoreEvery is the retry interval for reattaching a volume of the previous process.
const restoreEvery = 200 * time.Millisecond

// restore reattaches a volume of the previous process. Its clients reconnect and wait for it.
func (s *Service) restore(name string) {
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.restoring, name)
	}()
	g := s.gatewaysOf(name) // it remembers since when a gateway is unreachable
	s.mu.Lock()
	if was, ok := s.saved.Bindings[name]; ok {
		g.bound.Store(&was)
	}
	s.mu.Unlock()
	for said := ""; ; {
		err := s.reattach(g)
		if s.note(noteReattach, name, err); err == nil || s.ctx.Err() != nil {
			return
		}
		if err.Error() != said {
			s.cfg.Log.Warn("cannot reattach a volume yet", "volume", name, "err", err)
			said = err.Error()
		}
		_ = linux.Sleep(s.ctx, restoreEvery) // the end of ctx is handled above
	}
}

// reattach is one attempt of restore. A volume that has been removed or taken over meanwhile becomes
// a lost attachment, whose clients get errors and which can be detached.
func (s *Service) reattach(g *gateways) error {
	name := g.volume
	s.mu.Lock()
	a, id := s.open[name], s.saved.IDs[name]
	s.mu.Unlock()
	var err error
	if id == 0 {
		if _, id, err = s.named(s.ctx, name); err != nil && status.Of(err) != status.NotFound {
			return err
		}
	}
	if a == nil {
		path, err := s.keptBlock(name)
		if err != nil {
			return err
		}
		a = s.prepare(g, id)
		a.path = path
		if _, err := s.connect(s.ctx, a, true, false); err != nil {
			return err
		}
	}
	return s.keepBlock(a)
}

// restored waits until a volume, given as for find, is no longer being reattached.
func (s *Service) restored(ctx context.Context, ref string) error {
	for {
		s.mu.Lock()
		waits := false
		for name := range s.restoring {
			id := s.saved.IDs[name]
			waits = waits || refersTo(ref, name, id, s.saved.Devices[name]) || id == 0 && strings.HasPrefix(ref, "id:")
		}
		s.mu.Unlock()
		if !waits {
			return nil
		}
		if linux.Sleep(ctx, redialEvery) != nil {
			return status.Errorf(status.Unavailable, "volume %s is still being reattached after a restart of the device service: retry", ref)
		}
	}
}

// activity is what is being done to a volume.
type activity int

const (
	requested activity = iota + 1 // an attach or a detach
	moving
)

// enter serializes the activities on one volume. It waits for a move, which no caller can foresee.
func (s *Service) enter(ctx context.Context, name string, what activity) (leave func(), err error) {
	s.mu.Lock()
	for s.busy[name] == moving {
		s.mu.Unlock()
		if linux.Sleep(ctx, redialEvery) != nil {
			return nil, status.Errorf(status.Timeout, "volume %s is moving to another gateway: retry", name)
		}
		s.mu.Lock()
	}
	defer s.mu.Unlock()
	if s.busy[name] == requested {
		return nil, status.Errorf(status.Conflict, "volume %s is being attached or detached: retry", name)
	}
	s.busy[name] = what
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.busy, name)
	}, nil
}

// attach opens a volume on this machine.
func (s *Service) attach(ctx context.Context, r *pb.AttachDeviceRequest) (*attachment, error) {
	name, id, err := s.named(ctx, r.Volume)
	if err == nil {
		err = s.restored(ctx, name)
	}
	if err != nil {
		return nil, err
	}
	leave, err := s.enter(ctx, name, requested)
	if err != nil {
		return nil, err
	}
	defer leave()
	s.mu.Lock()
	a := s.open[name]
	s.mu.Unlock()
	if a == nil && r.Refresh {
		return nil, status.Errorf(status.NotFound, "volume %s is not attached on this machine", name)
	}
	if a != nil {
		if err := a.confirm(ctx); a.ended() == nil || r.Refresh {
			return a, err
		}
		if err := s.removeBlock(ctx, a); err != nil { // the attachment was lost, and is being requested again
			return nil, err
		}
		if err := s.drop(a); err != nil {
			return nil, err
		}
	}
	return s.connect(ctx, s.prepare(s.gatewaysOf(name), id), false, r.Force)
}

// connect opens an attachment at a gateway, and records it. again means that the previous process
// had it attached.
func (s *Service) connect(ctx context.Context, a *attachment, again, force bool) (*attachment, error) {
	g, l, name := a.g, a.link, a.g.volume
	first := func(ctx context.Context) (*client.Client, error) { return g.first(ctx, force) }
	if l.readOnly {
		l.dial, first = g.snapshot, g.snapshot
	} else if again {
		first = g.next
	}
	c, err := first(ctx)
	switch {
	case err == nil:
		if l.since = time.Now(); !l.resume(c) {
			go l.reconnect(c)
		}
		s.note(noteLeft, name, nil)
		s.cfg.Log.Info("volume attached", "volume", name, "host", *g.at.Load())
	case again && (isFinal(err) || l.readOnly && status.Of(err) == status.NotFound):
		l.end(err)
	default:
		a.cancel()
		if !again {
			s.giveUp(g)
		}
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open[name] = a
	s.saved.Devices[name], s.saved.IDs[name] = a.path, a.id
	s.saved.Bindings[name] = g.binding()
	return a, s.save()
}

func (s *Service) gatewaysOf(name string) *gateways {
	g := &gateways{meta: s.cfg.Meta, volume: name, client: s.saved.Client, node: s.cfg.Node, locator: s.locator}
	g.admin = &admin.Session{Meta: s.cfg.Meta, Who: s.cfg.Who, Say: func(format string, args ...any) { s.cfg.Log.Info(fmt.Sprintf(format, args...)) }}
	g.at.Store(new(string))
	return g
}

// prepare creates an attachment without a connection.
func (s *Service) prepare(g *gateways, id uint64) *attachment {
	l := &link{dial: g.next, alive: g.alive, readOnly: ids.IsSnapshot(g.volume)}
	l.back.L = &l.mu
	l.lost = func(why error) {
		if g.move.Load() == nil {
			s.note(noteFailover, g.volume, fmt.Errorf("host %s: %w", *g.at.Load(), why))
		}
	}
	a := &attachment{link: l, g: g, id: id}
	l.ctx, a.cancel = context.WithCancel(s.ctx)
	return a
}

// giveUp detaches whatever a failed attach may have left attached.
func (s *Service) giveUp(g *gateways) {
	ctx, cancel := context.WithTimeout(s.ctx, closeWait)
	defer cancel()
	if err := g.leave(ctx, false); err != nil {
		s.note(noteLeft, g.volume, err)
		s.cfg.Log.Warn("a volume that could not be opened may still be attached for this machine", "volume", g.volume, "err", err)
	}
}

// named resolves a name or id to the volume's current name and id.
func (s *Service) named(ctx context.Context, name string) (string, uint64, error) {
	name, err := s.cfg.Meta.ResolveVolume(ctx, name)
	if err != nil {
		return "", 0, err
	}
	base, _ := ids.ParseName(name)
	v, err := s.cfg.Meta.Volume(ctx, base)
	return name, v.GetId(), err
}

// drop removes an attachment that has ended.
func (s *Service) drop(a *attachment) error {
	a.cancel()
	a.end(status.Errorf(status.Shutdown, "volume %s is detached", a.g.volume))
	s.nbd.Drop(a.g.volume)
	s.forgetFaults(a.g.volume)
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, a.g.volume)
	delete(s.saved.Devices, a.g.volume)
	delete(s.saved.IDs, a.g.volume)
	delete(s.saved.Bindings, a.g.volume)
	return s.save()
}

// detach flushes and detaches a volume. It is not an error if the volume is not attached.
func (s *Service) detach(ctx context.Context, name string, force bool) error {
	if err := s.restored(ctx, name); err != nil {
		return err
	}
	a := s.find(name)
	if a == nil {
		return nil
	}
	leave, err := s.enter(ctx, a.g.volume, requested)
	if err != nil {
		return err
	}
	defer leave()
	if !force {
		if err := s.unused(ctx, a); err != nil {
			return err
		}
	}
	if err := s.removeBlock(ctx, a); err != nil {
		return err
	}
	back := a.pause() // otherwise the gateway would refuse
	if err := a.g.leave(ctx, force); err != nil && !force {
		back()
		return err
	} else if err != nil {
		s.note(noteLeft, a.g.volume, err)
		s.cfg.Log.Warn("a volume that was detached by force may still be attached for this machine", "volume", a.g.volume, "err", err)
	}
	s.cfg.Log.Info("volume detached", "volume", a.g.volume)
	return s.drop(a)
}

// unused returns an error while a local client has a volume open.
func (s *Service) unused(ctx context.Context, a *attachment) error {
	s.mu.Lock()
	path := a.path
	s.mu.Unlock()
	if path != "" || a.ended() != nil {
		return nil // for a block device, the kernel decides whether it is in use
	}
	if by := s.nbd.Using(ctx, func(export string) bool { return export == a.g.volume }); len(by) > 0 {
		return status.Errorf(status.Held, "volume %s is in use by %s: stop that first, or use --force", a.g.volume, by[0])
	}
	return nil
}

// IDName returns id:N for a volume's name, and id:N@SNAPSHOT for a snapshot's.
func IDName(name string, id uint64) string {
	volume, _ := ids.ParseName(name)
	return fmt.Sprintf("id:%d%s", id, name[len(volume):])
}

// refersTo reports whether ref is a volume's name, its id:N or the path of its block device.
func refersTo(ref, name string, id uint64, path string) bool {
	return ref == name || ref == IDName(name, id) || ref == path && ref != ""
}

// find returns the attachment with a volume name, id:N or device path, or nil.
func (s *Service) find(ref string) *attachment {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range s.open {
		if refersTo(ref, a.g.volume, a.id, a.path) {
			return a
		}
	}
	return nil
}

func (s *Service) attachments() []*attachment {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.open))
}

// idle reports whether no volume is attached or being attached.
func (s *Service) idle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.saved.Devices)+len(s.busy) == 0
}

// States of a device in which it serves no request.
const (
	Lost        = "lost"        // the attachment has ended, and requests fail
	Reattaching = "reattaching" // the previous process had it attached, and this one does not yet
)

// devices describes all attachments, sorted by name.
func (s *Service) devices() (out []*pb.Device) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(s.saved.Devices)) {
		if a := s.open[name]; a != nil {
			out = append(out, s.view(a))
		} else {
			out = append(out, &pb.Device{Volume: name, VolumeId: s.saved.IDs[name], State: Reattaching})
		}
	}
	return out
}

// view describes an attachment. s.mu must be held.
func (s *Service) view(a *attachment) *pb.Device {
	d := &pb.Device{Volume: a.g.volume, VolumeId: a.id, Uri: nbd.UnixURI(a.g.volume, NBDSocket(s.cfg.Dir)), Path: a.path, SizeBytes: a.Size(), Host: *a.g.at.Load(), State: "connected", Fresh: a.g.fresh}
	a.describe(d)
	return d
}

// Close stops the service. Volumes stay attached, so that clients can reconnect to the next
// process.
func (s *Service) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), closeWait)
	defer cancel()
	err := s.nbd.Close(ctx)
	if status.Of(err) == status.Timeout { // they are waiting for the cluster
		s.cfg.Log.Warn("clients must resend their unanswered requests to the next service", "why", err)
		err = nil
	}
	s.mu.Lock() // no save is in progress afterwards
	s.cancel()
	s.mu.Unlock()
	for _, a := range s.attachments() {
		a.cut(status.Errorf(status.Shutdown, "the device service is stopping"))
	}
	return errors.Join(err, s.audit.Close())
}

// closeWait is how long Close waits for requests in flight.
const closeWait = 5 * time.Second

// exports offers the attached volumes to the NBD server.
type exports struct{ s *Service }

var _ volume.BoundExports = exports{}

// List implements volume.Exports.
func (x exports) List() []string {
	x.s.mu.Lock()
	defer x.s.mu.Unlock()
	return slices.Sorted(maps.Keys(x.s.open))
}

// openWait is how long a client waits for a volume that is being reattached.
const openWait = 8 * time.Second

// Open implements volume.Exports.
func (x exports) Open(name string) (volume.Target, error) {
	t, _, err := x.OpenBound(name, ids.Binding{})
	return t, err
}

// OpenBound implements volume.BoundExports.
func (x exports) OpenBound(name string, was ids.Binding) (volume.Target, ids.Binding, error) {
	a, err := x.await(name)
	if err != nil {
		return nil, ids.Binding{}, err
	}
	now := a.g.binding()
	return a.link, cmp.Or(now, was), was.Check(name, now)
}

// await returns an attachment, once it is no longer being reattached.
func (x exports) await(name string) (*attachment, error) {
	for end := time.Now().Add(openWait); ; {
		x.s.mu.Lock()
		a := x.s.open[name]
		_, comes := x.s.saved.Devices[name]
		x.s.mu.Unlock()
		switch {
		case a != nil:
			return a, nil
		case !comes || time.Now().After(end):
			return nil, status.Errorf(status.NotFound, "volume %s is not attached on this machine: attach it with `cairn device attach %s`", name, ids.ShellWord(name))
		}
		if err := linux.Sleep(x.s.ctx, redialEvery); err != nil {
			return nil, status.Errorf(status.Shutdown, "the device service is stopping")
		}
	}
}

// cluster returns the cluster's name, or "" if the cluster is unreachable.
func (s *Service) cluster(ctx context.Context) string {
	s.mu.Lock()
	of := s.clusterName
	s.mu.Unlock()
	if of != "" {
		return of
	}
	for _, n := range s.cfg.Meta.Nodes(ctx) { // the nodes that respond within a second
		of = cmp.Or(of, n.Cluster)
	}
	if of == "" { // tenant users and the role attach may not ask the nodes about themselves
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		rep, _ := s.cfg.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}}) // the next call tries again
		of = rep.GetClusterId()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clusterName = of
	return of
}
