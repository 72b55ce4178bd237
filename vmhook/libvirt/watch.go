// This file maintains the connection to libvirtd and schedules the checks of its machines.

package libvirt

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	api "github.com/digitalocean/go-libvirt"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// DefaultSocket is where libvirtd, or virtqemud's proxy, listens.
const DefaultSocket = "/run/libvirt/libvirt-sock"

const (
	lookEvery   = time.Second            // between checks of each machine; bounds the delay of a resize
	hurryEvery  = 100 * time.Millisecond // while a machine is paused waiting for a volume
	dialWait    = 5 * time.Second
	redial      = 500 * time.Millisecond // between attempts to connect to libvirtd
	reportAfter = time.Minute            // a longer absence of libvirtd is an event
)

// Cluster is what the watcher needs from cairn apart from the disks themselves.
type Cluster interface {
	// Volume returns a volume's record, which includes its current writer.
	Volume(ctx context.Context, name string) (*pb.Volume, error)
	// Attach attaches a volume to this host. It fails while another host has the volume, unless it
	// is armed here.
	Attach(ctx context.Context, name string) error
	// Note adds an entry to the event log.
	Note(ctx context.Context, what string) error
}

// Config configures Watch.
type Config struct {
	Libvirt string // libvirtd's socket; "": DefaultSocket
	NBD     string // the socket of this host's gateway, which identifies cairn's disks
	Host    string // this host's name in cairn
	Cluster Cluster
	Log     *slog.Logger
}

// Watch monitors all machines of libvirtd until ctx ends. libvirtd, the gateway and this process
// may restart at any time, so all persistent state is recorded in each machine's definition
// (noteURI).
func Watch(ctx context.Context, cfg Config) error {
	if cfg.Libvirt == "" {
		cfg.Libvirt = DefaultSocket
	}
	failures := 0
	for ctx.Err() == nil {
		err := watchOnce(ctx, cfg, func() { failures = 0 })
		if ctx.Err() != nil {
			return nil
		}
		switch failures++; failures {
		case 1:
			cfg.Log.Warn("libvirtd is unreachable; its machines keep running unmonitored until it is back", "socket", cfg.Libvirt, "err", err)
		case int(reportAfter / redial):
			if err := cfg.Cluster.Note(ctx, fmt.Sprintf("libvirtd on host %s is unreachable, so its machines run unmonitored: %v", cfg.Host, err)); err != nil {
				cfg.Log.Warn("cannot add this to the cluster's event log", "err", err)
			}
		}
		_ = linux.Sleep(ctx, redial) // the loop checks ctx
	}
	return nil
}

// Ask returns the version of the libvirtd that listens on socket.
func Ask(socket string) (Version, error) {
	l, hangUp, err := dial(socket)
	if err != nil {
		return 0, err
	}
	defer hangUp()
	v, err := l.ConnectGetLibVersion()
	return Version(v), err
}

// dialer keeps its connection, so that it can be closed without waiting for libvirtd as the library
// would.
type dialer struct {
	socket string
	conn   net.Conn
}

func (d *dialer) Dial() (c net.Conn, err error) {
	d.conn, err = net.DialTimeout("unix", d.socket, dialWait)
	return d.conn, err
}

func (d *dialer) hangUp() { _ = d.conn.Close() } // it may be closed already

func dial(socket string) (l *api.Libvirt, hangUp func(), err error) {
	d := &dialer{socket: socket}
	l = api.NewWithDialer(d)
	if err := l.Connect(); err != nil {
		return nil, nil, status.Errorf(status.Unavailable, "libvirtd does not respond on %s: %w", socket, err)
	}
	return l, d.hangUp, nil
}

// watcher is the state of one connection to libvirtd.
type watcher struct {
	Config
	l *api.Libvirt

	mu       sync.Mutex // guards the fields below
	machines map[api.UUID]*machine
	hurry    bool // a machine is paused waiting for a volume
}

func watchOnce(ctx context.Context, cfg Config, connected func()) error {
	l, hangUp, err := dial(cfg.Libvirt)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	var busy sync.WaitGroup
	defer busy.Wait()
	defer cancel()
	defer hangUp() // makes pending calls fail
	news, err := l.LifecycleEvents(ctx)
	if err != nil {
		return fmt.Errorf("cannot subscribe to libvirtd's events: %w", err)
	}
	connected()
	cfg.Log.Info("watching the machines of libvirtd", "socket", cfg.Libvirt, "disks", cfg.NBD)
	w := &watcher{Config: cfg, l: l, machines: map[api.UUID]*machine{}}
	t := time.NewTimer(0)
	defer t.Stop()
	for first := true; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-l.Disconnected():
			return status.Errorf(status.Unavailable, "the connection was closed")
		case _, ok := <-news:
			if !ok {
				news = nil // Disconnected fires next
				continue
			}
		case <-t.C:
		}
		if err := w.checkAll(ctx, &busy, !first); err != nil {
			return err
		}
		first = false
		t.Reset(w.pause())
	}
}

func (w *watcher) pause() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.hurry {
		return hurryEvery
	}
	return lookEvery
}

// checkAll checks every active machine on its own goroutine, so that an unresponsive QEMU does not
// delay the others.
func (w *watcher) checkAll(ctx context.Context, busy *sync.WaitGroup, fresh bool) error {
	doms, _, err := w.l.ConnectListAllDomains(1, api.ConnectListDomainsActive)
	if err != nil {
		return fmt.Errorf("cannot list libvirtd's machines: %w", err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	there := map[api.UUID]bool{}
	w.hurry = false
	for _, d := range doms {
		there[d.UUID] = true
		m := w.machines[d.UUID]
		if m == nil || m.dom.ID != d.ID { // new or restarted
			m = &machine{w: w, dom: d, fresh: fresh}
			w.machines[d.UUID] = m
		}
		w.hurry = w.hurry || m.waits
		if m.busy {
			continue
		}
		m.busy = true
		busy.Go(func() {
			waits := m.check(ctx)
			w.mu.Lock()
			defer w.mu.Unlock()
			m.busy, m.waits = false, waits
			w.hurry = w.hurry || waits
		})
	}
	for id := range w.machines {
		if !there[id] {
			delete(w.machines, id)
		}
	}
	return nil
}
