// This file keeps a device connected to its front end and to its volume.

package vhost

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	silentAfter = time.Second
	warnEvery   = time.Minute // a guest must not be able to flood the log
)

// redialBackoff spaces the connections to a front end.
var redialBackoff = retry.Backoff{First: 2 * time.Millisecond, Max: 500 * time.Millisecond}

// DeviceConfig describes one disk of one guest.
type DeviceConfig struct {
	Export      string
	Socket      string // the unix socket on which the front end listens, or soon will
	Serial      string // the guest sees at most 20 bytes
	Client      string // names the guest in messages
	MemoryBytes uint64 // the most guest memory that the front end may share
	// OnSilent, if not nil, is called on its own goroutine when a new connection stays silent.
	// See Status.Silent.
	OnSilent func()
	// PhysicalBlocks tells the guest that the physical block size is 4 KiB. It must not change while the guest runs.
	PhysicalBlocks bool
}

// Status is the current state of a device.
type Status struct {
	Connection uint64 // numbers the connections from 1; 0: not connected
	// Silent means that the front end has neither begun a handshake nor started a virtqueue on this
	// connection. If QEMU 7.2 loses its back end while the device is stopped, it ignores all later
	// connects and disconnects. It then configures a new connection only when it next starts the
	// device, and without a handshake.
	Silent   bool
	NoResize bool // the device runs without the channel on which a new size is announced
	Draining bool // the front end waits for the requests in the volume, to stop the device
	// Drained means that no virtqueue is running and that every request taken from one was
	// answered. Only then may the guest continue on another host.
	Drained bool
	Stalled bool   // the volume keeps failing requests, which are held and retried
	Stalls  uint64 // how often Stalled became true
	Trouble string // why requests are not served; "" if they are
}

// Device is one vhost-user-blk device. Its methods are safe for concurrent use.
type Device struct {
	srv   *Server
	cfg   DeviceConfig
	close context.CancelFunc
	done  chan struct{} // closed when the device is closed and the volume has returned its operations

	memory   fileID // the guest's memory, once it is known; used by one session at a time
	target   atomic.Pointer[volume.Target]
	requests atomic.Int64 // taken and not answered; ≤ queuesMax × ringMax
	bytes    atomic.Int64 // in the volume; about deviceBytes + queuesMax × pieceBytes at most

	mu        sync.Mutex // guards the fields below
	session   *session   // nil while not connected
	status    Status     // without Stalled and Trouble
	stats     nbd.Stats
	binding   ids.Binding // of the target
	announced uint64      // the size that the front end has last read; 0: unknown
	stalled   int         // requests that have failed more than once and are not answered yet
	failure   status.Kind // of the last of them
	trouble   error       // why there is no connection, or why the virtqueues are stopped
	warned    time.Time
}

// Connect starts a device. It connects when the export can be opened and the socket accepts, and
// again whenever the connection ends, until Close.
func (s *Server) Connect(cfg DeviceConfig) *Device {
	ctx, cancel := context.WithCancel(context.Background())
	d := &Device{srv: s, cfg: cfg, close: cancel, done: make(chan struct{})}
	s.add(d)
	go d.run(ctx)
	return d
}

// Close disconnects the device without waiting. Unanswered requests stay recorded in memory that
// the front end holds, so a later device for the same front end performs them again.
func (d *Device) Close() {
	d.close()
	d.srv.remove(d)
}

func (d *Device) run(ctx context.Context) {
	defer close(d.done)
	wait := redialBackoff.First
	for n := uint64(1); ; n++ {
		began := time.Now()
		err := d.connect(ctx, n)
		d.update(func() { d.trouble = err })
		if time.Since(began) > redialBackoff.Max {
			wait = redialBackoff.First
		}
		if linux.Sleep(ctx, wait) != nil {
			return
		}
		wait = redialBackoff.Next(wait)
	}
}

// connect serves one connection. It returns only when the volume has returned all operations, so
// that a request that is performed again cannot be overtaken by its first attempt.
func (d *Device) connect(ctx context.Context, n uint64) error {
	if err := d.open(); err != nil {
		return err
	}
	var dialer net.Dialer
	conn, err := dialer.DialContext(ctx, "unix", d.cfg.Socket)
	if err != nil {
		return fmt.Errorf("cannot connect to QEMU: %w", err)
	}
	s := newSession(d, conn.(*net.UnixConn))
	d.update(func() {
		d.session, d.trouble = s, nil
		d.status = Status{Connection: n, Silent: true, Drained: true, Stalls: d.status.Stalls}
	})
	silence := time.AfterFunc(silentAfter, func() {
		if st := d.Status(); st.Connection == n && st.Silent && d.cfg.OnSilent != nil {
			d.cfg.OnSilent()
		}
	})
	defer silence.Stop()
	defer context.AfterFunc(ctx, s.disconnect)()
	err = s.serve()
	d.update(func() { d.session, d.status = nil, Status{Stalls: d.status.Stalls} })
	if ctx.Err() == nil && !isPeerGone(err) {
		d.warn("vhost-user: connection closed", err)
	}
	s.end()
	return fmt.Errorf("the connection to QEMU has ended: %w", err)
}

func isPeerGone(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// open looks the export up again. Its target changes when the volume is reattached, but never
// to other data.
func (d *Device) open() error {
	d.mu.Lock()
	was := d.binding
	d.mu.Unlock()
	t, now, err := volume.OpenBound(d.srv.cfg.Exports, d.cfg.Export, was)
	if err == nil {
		d.mu.Lock()
		d.binding = now
		d.target.Store(&t)
		d.mu.Unlock()
	}
	return err
}

// volume returns the current target. There is one from the first connection on.
func (d *Device) volume() volume.Target { return *d.target.Load() }

// Resized tells the guest that the volume has grown: now, or else when the device next starts.
func (d *Device) Resized() error {
	if err := d.open(); err != nil {
		return err
	}
	d.mu.Lock()
	s, deaf := d.session, d.status.NoResize
	d.mu.Unlock()
	switch {
	case deaf:
		return status.Errorf(status.Unsupported, "%s sees a new size of volume %s only after it is stopped and started", d.cfg.Client, d.cfg.Export)
	case s == nil:
		return nil
	}
	return s.announce()
}

// Status returns the device's state.
func (d *Device) Status() Status {
	d.mu.Lock()
	defer d.mu.Unlock()
	st := d.status
	if st.Stalled = d.stalled > 0; st.Stalled {
		st.Trouble = fmt.Sprintf("the volume returned an error (%v); the requests are held until it is back", d.failure)
	}
	if d.trouble != nil {
		st.Trouble = d.trouble.Error()
	}
	return st
}

// update runs f with d.mu held.
func (d *Device) update(f func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f()
}

// warn logs at most once in warnEvery.
func (d *Device) warn(what string, err error) {
	d.mu.Lock()
	due := time.Since(d.warned) > warnEvery
	if due {
		d.warned = time.Now()
	}
	d.mu.Unlock()
	if due {
		d.srv.cfg.Log.Warn(what, "client", d.cfg.Client, "export", d.cfg.Export, "err", err)
	}
}
