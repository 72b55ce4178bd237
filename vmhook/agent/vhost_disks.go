// This file runs the back ends of a machine's vhost-user-blk disks.

package agent

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/vhost"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// restartEvery is the interval between attempts to restart a machine's devices.
const restartEvery = time.Second

// devices holds the back ends of one machine. It is safe for concurrent use.
type devices struct {
	mu         sync.Mutex
	byVolume   map[string]*vhost.Device
	restarting bool // a restart is waiting or running
	again      bool // and must be followed by another
}

func (ds *devices) all() map[string]*vhost.Device {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	return maps.Clone(ds.byVolume)
}

// put replaces the back end of a volume, or removes it if d is nil.
func (ds *devices) put(volume string, d *vhost.Device) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if old := ds.byVolume[volume]; old != nil {
		old.Close()
		delete(ds.byVolume, volume)
	}
	if d == nil {
		return
	}
	if ds.byVolume == nil {
		ds.byVolume = map[string]*vhost.Device{}
	}
	ds.byVolume[volume] = d
}

func (ds *devices) close() {
	for volume := range ds.all() {
		ds.put(volume, nil)
	}
}

// connect starts a back end for each of the disks that uses vhost-user-blk.
func (a *Agent) connect(e *vm, spec machine.Spec, disks ...machine.Disk) error {
	for _, d := range disks {
		if !d.VhostUser {
			continue
		}
		if a.cfg.Vhost == nil {
			return status.Errorf(status.Unsupported, "VM %s: this host does not serve vhost-user-blk disks", e.name)
		}
		e.devices.put(d.Name, a.cfg.Vhost.Connect(vhost.DeviceConfig{
			Export: d.Name, Socket: machine.VhostSocket(a.cfg.Dir, e.name, d.Name), Serial: d.Serial, Client: "VM " + e.name,
			MemoryBytes: spec.SharedBytes(), PhysicalBlocks: spec.Layout.Supervised, OnSilent: func() { a.restartDevices(e) },
		}))
	}
	return nil
}

// restartDevices makes QEMU use connections that it has not noticed (vhost.Status.Silent). It works in
// the background until it succeeds or the machine exits.
func (a *Agent) restartDevices(e *vm) {
	ds := &e.devices
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if ds.again = true; ds.restarting {
		return
	}
	ds.restarting = true
	due := func() bool {
		ds.mu.Lock()
		defer ds.mu.Unlock()
		ds.restarting, ds.again = ds.again, false
		return ds.restarting
	}
	a.background(func() {
		<-e.started
		for e.m != nil && due() {
			for e.m.RestartDevices(a.ctx) != nil { // Status shows that QEMU does not respond
				if e.m.Exit() != "" || linux.Sleep(a.ctx, restartEvery) != nil {
					return
				}
			}
		}
	})
}

// status returns a machine's status, with what its back ends know.
func (e *vm) status() machine.Status {
	s := e.m.Status()
	all := e.devices.all()
	var fixedSize []string
	for _, volume := range slices.Sorted(maps.Keys(all)) {
		d := all[volume].Status()
		s.IOErrors += d.Stalls
		switch {
		case s.State != "running":
		case d.Draining && e.m.Paused(): // QEMU reports the pause only when the disk has drained
			s.State = "paused"
		case d.Stalled:
			s.State, s.Detail, s.Stalled = "io-error", fmt.Sprintf("disk %s: %s", volume, d.Trouble), true
		case d.Trouble != "":
			s.Detail = fmt.Sprintf("disk %s: %s", volume, d.Trouble)
		case d.NoResize:
			fixedSize = append(fixedSize, volume)
		}
	}
	if len(fixedSize) > 0 && s.Detail == "" {
		s.Detail = "the guest sees a new size of these disks only after the VM is stopped and started: " + strings.Join(fixedSize, ", ")
	}
	return s
}

// Transports returns the transport that each disk of a running machine uses, by volume.
func (a *Agent) Transports(ctx context.Context, name string) map[string]string {
	e, err := a.find(ctx, name)
	if err != nil {
		return nil
	}
	transports := map[string]string{}
	for _, d := range e.m.Spec().Disks {
		if d.VhostUser {
			transports[d.Name] = state.TransportVhostUser
		} else if d.Kind == machine.Plain {
			transports[d.Name] = state.TransportNBD
		}
	}
	return transports
}

// usage returns a machine's usage. QEMU does not see the requests of vhost-user-blk disks, so their
// counters come from the back ends, and restart with the host process.
func (a *Agent) usage(ctx context.Context, e *vm) (machine.Usage, error) {
	u, err := e.m.Usage(ctx)
	if err != nil {
		return u, err
	}
	for volume := range e.devices.all() {
		x := a.cfg.Vhost.Stats(volume)
		r, w, f := &x.Ops[nbd.ClassRead], &x.Ops[nbd.ClassWrite], &x.Ops[nbd.ClassFlush]
		u.Disks[volume] = u.Disks[volume].Plus(machine.DiskUsage{
			Reads: r.Done - r.Failed, Writes: w.Done - w.Failed, Flushes: f.Done - f.Failed, ReadBytes: r.Bytes, WriteBytes: w.Bytes,
			ReadSeconds: float64(r.Latency.SumUs) / 1e6, WriteSeconds: float64(w.Latency.SumUs) / 1e6, FlushSeconds: float64(f.Latency.SumUs) / 1e6,
		})
	}
	return u, nil
}

// sendChecked sends a machine's memory. QEMU transfers neither the requests that a back end has left
// unanswered, nor the pages that it wrote on a connection that has ended. So each back end must keep
// its connection, and be drained when the guest is paused.
func (e *vm) sendChecked(ctx context.Context, socket string, bytesPerSecond uint64) error {
	all, connections, silent := e.devices.all(), map[string]uint64{}, false
	for volume, d := range all {
		s := d.Status()
		if s.Connection == 0 || s.Stalled {
			return status.Errorf(status.Conflict, "VM %s cannot be live-migrated while it waits for disk %s: %s", e.name, volume, s.Trouble)
		}
		connections[volume], silent = s.Connection, silent || s.Silent
	}
	if silent {
		if err := e.m.RestartDevices(ctx); err != nil {
			return err
		}
	}
	if err := e.m.Send(ctx, socket, bytesPerSecond); err != nil {
		return err
	}
	for volume, d := range e.devices.all() {
		if s := d.Status(); s.Connection != connections[volume] || !s.Drained {
			return status.Errorf(status.Unavailable, "disk %s of VM %s had unanswered requests or was reconnected during the migration; retry", volume, e.name)
		}
	}
	return nil
}
