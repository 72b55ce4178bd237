// Package vhost serves volumes to QEMU as vhost-user-blk devices: it takes a guest's requests
// directly from the virtqueues in the guest's memory.
//
// A [Device] connects to a socket on which QEMU (the front end) listens, follows its messages
// (session.go), and runs one goroutine for each virtqueue (queue.go). Like nbd/server it stores no
// data: each request goes to a volume.Target. Configuring QEMU is left to vmhook/machine.
//
// Both the guest and QEMU are untrusted. A bad message ends the connection, and a bad virtqueue
// stops the device until the guest resets it. Only a device's own goroutines touch its memory and
// descriptors, so neither can make another device or a volume wait for them.
//
// Sources: docs/interop/vhost-user.rst of QEMU, and the virtio specification, version 1.2.
package vhost

import (
	"cmp"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/nbd"
)

// The limits of a device.
const (
	queuesMax   = 16
	ringMax     = 256      // entries of a virtqueue
	chainMax    = 512      // descriptors of a request, and contiguous ranges of memory
	regionsMax  = 8        // entries of the memory table, and file descriptors in a message
	pieceBytes  = 2 << 20  // a larger read or write is performed in pieces, one after another
	deviceBytes = 32 << 20 // data in the volume; beyond it, one piece for each queue
)

// Config specifies the volumes to serve and the memory for their requests.
type Config struct {
	Exports volume.Exports
	// Held counts the bytes of all requests in the volumes, and may be shared with other servers.
	// Beyond MaxHeld, each queue has one piece at a time. If Held is nil, only the limit of each
	// device applies.
	Held    *atomic.Int64
	MaxHeld int64
	Log     *slog.Logger // nil disables logging
}

// Server holds the devices of a host.
type Server struct {
	cfg    Config
	failed atomic.Uint64

	mu      sync.Mutex           // guards devices
	devices map[string][]*Device // by export
}

// New returns a server without devices.
func New(cfg Config) *Server {
	if cfg.Held == nil {
		cfg.Held, cfg.MaxHeld = new(atomic.Int64), 1<<62
	}
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	return &Server{cfg: cfg, devices: map[string][]*Device{}}
}

func (s *Server) add(d *Device) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.devices[d.cfg.Export] = append(s.devices[d.cfg.Export], d)
}

func (s *Server) remove(d *Device) {
	s.mu.Lock()
	defer s.mu.Unlock()
	name := d.cfg.Export
	if s.devices[name] = slices.DeleteFunc(s.devices[name], func(o *Device) bool { return o == d }); len(s.devices[name]) == 0 {
		delete(s.devices, name)
	}
}

// Stats holds the current activity and the cumulative counters of an export's devices. Its times are
// those of linux.SinceBoot.
type Stats struct {
	Connections   int
	InFlight      int // requests taken from the virtqueues and not yet answered
	InFlightBytes int // their data in the volume
	nbd.Stats         // each failed attempt of a request counts
}

// Stats returns the statistics of an export, which are zero if it has no device.
func (s *Server) Stats(export string) (x Stats) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range s.devices[export] {
		x.InFlight += int(d.requests.Load())
		x.InFlightBytes += int(d.bytes.Load())
		d.mu.Lock()
		if d.status.Connection != 0 {
			x.Connections++
		}
		x.Merge(&d.stats)
		d.mu.Unlock()
	}
	return x
}

// Has reports whether an export has a device, connected or not.
func (s *Server) Has(export string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.devices[export]) > 0
}

// Failed returns the number of operations that volumes have failed. While it is unchanged, so are
// the Errors of all exports.
func (s *Server) Failed() uint64 { return s.failed.Load() }

// Using returns the clients that are connected to an export.
func (s *Server) Using(export string) (clients []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range s.devices[export] {
		d.mu.Lock()
		if d.requests.Load() > 0 || d.status.Connection != 0 {
			clients = append(clients, d.cfg.Client)
		}
		d.mu.Unlock()
	}
	return clients
}
