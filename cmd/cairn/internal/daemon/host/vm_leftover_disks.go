// This file releases the volumes that are attached here for a VM that has no machine here.
//
// A machine's exit detaches its volumes. That leaves those of a machine whose record was lost with
// the host's directory, those that the gateway reattaches or receives after the exit was noticed, and
// those whose attach or detach failed halfway. The host would renew their leases forever, and the VM
// could start nowhere else.

package host

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	leftoverEvery = 2 * time.Second
	// leftoverLooks is how often a volume is found released before it is forgotten. An attach that
	// was interrupted may still be committed.
	leftoverLooks = 15
	// qemuReconnectWait exceeds the longest pause, 16 s, between QEMU's attempts to reconnect.
	qemuReconnectWait = 20 * time.Second
)

// leftoverDisks lists the volumes that may be attached here for nobody. The zero value is empty.
type leftoverDisks struct {
	mu        sync.Mutex               // guards the fields below
	looks     map[string]int           // the listed volumes, and how often each was found released
	examining map[string]chan struct{} // closed when the examination of that volume ends
	wanted    map[string]bool          // volumes claimed before inherit
	inherited bool
}

// add lists a volume.
func (l *leftoverDisks) add(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.list(name)
}

func (l *leftoverDisks) list(name string) {
	if l.looks == nil {
		l.looks, l.examining = map[string]int{}, map[string]chan struct{}{}
	}
	l.looks[name] = 0
}

// inherit lists volumes of the previous process, except those that have been claimed in this one.
func (l *leftoverDisks) inherit(names []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, name := range names {
		if !l.wanted[name] {
			l.list(name)
		}
	}
	l.wanted, l.inherited = nil, true
}

// claim precedes an attach. It takes a volume off the list, and waits for a release in progress,
// which would otherwise undo the attach.
func (l *leftoverDisks) claim(name string) {
	l.mu.Lock()
	delete(l.looks, name)
	if !l.inherited {
		if l.wanted == nil {
			l.wanted = map[string]bool{}
		}
		l.wanted[name] = true
	}
	busy := l.examining[name]
	l.mu.Unlock()
	if busy != nil {
		<-busy
	}
}

// sweep calls release for each listed volume. release reports whether it was already released.
func (l *leftoverDisks) sweep(release func(name string) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, name := range slices.Collect(maps.Keys(l.looks)) {
		if _, listed := l.looks[name]; !listed {
			continue
		}
		done := make(chan struct{})
		l.examining[name] = done
		l.mu.Unlock()
		released := release(name)
		l.mu.Lock()
		delete(l.examining, name)
		close(done)
		if _, listed := l.looks[name]; listed && released {
			if l.looks[name]++; l.looks[name] == leftoverLooks {
				delete(l.looks, name)
			}
		}
	}
}

// releaseLeftoverDisks runs until the host closes.
func (h *Host) releaseLeftoverDisks(ctx context.Context) {
	names, err := h.heldVMDisks(ctx)
	for ; err != nil; names, err = h.heldVMDisks(ctx) {
		if linux.Sleep(ctx, leftoverEvery) != nil {
			return
		}
	}
	h.leftovers.inherit(names)
	if h.awaitClients(ctx) != nil {
		return
	}
	for linux.Sleep(ctx, linux.UntilNext(leftoverEvery)) == nil {
		h.leftovers.sweep(func(name string) bool { return h.releaseLeftover(ctx, name) })
	}
}

// awaitClients waits until the machines of the previous process have been adopted, and other clients
// have had time to reconnect.
func (h *Host) awaitClients(ctx context.Context) error {
	for _, done := range []<-chan struct{}{h.adopted, h.gw.Recovered()} {
		select {
		case <-done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if h.adoptionFailed {
		return linux.Sleep(ctx, qemuReconnectWait)
	}
	return linux.Sleep(ctx, leftoverEvery)
}

// heldVMDisks returns the volumes that this host holds and that are disks of VMs that should run.
// The disk of a stopped VM may have been attached by a user.
func (h *Host) heldVMDisks(ctx context.Context) (names []string, err error) {
	held, err := h.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volumes{Volumes: true}, HolderHost: h.cfg.Name})
	if err != nil || len(held.Volumes) == 0 {
		return nil, err
	}
	rep, err := h.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vms{Vms: true}})
	if err != nil {
		return nil, err
	}
	needed := map[string]bool{}
	for _, vm := range rep.Vms {
		for _, name := range state.VolumesOf(vm) {
			needed[name] = needed[name] || vm.Desired != "stopped"
		}
	}
	for _, v := range held.Volumes {
		if v.HolderHost == h.cfg.Name && needed[v.Name] {
			names = append(names, v.Name)
		}
	}
	return names, nil
}

// releaseLeftover makes a volume's attachment temporary, unless a machine or a client uses it. An
// attach on another host then takes the volume even if it cannot be flushed here, and the gateway
// detaches it as soon as it can. releaseLeftover reports whether there was nothing to release.
func (h *Host) releaseLeftover(ctx context.Context, name string) bool {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second) // an attach may be waiting
	defer cancel()
	v, err := h.meta.Volume(ctx, name)
	switch {
	case err != nil:
		return status.Of(err) == status.NotFound
	case v.HolderHost != h.cfg.Name || v.Borrowed || v.Maintenance || v.Client != "":
		return true
	case h.vms.UserOf(name) != "" || h.nbd.Conns(name) > 0 && len(h.gw.Borrowers(name)) == 0:
	case h.gw.Release(ctx, name, true) == nil: // it fails until the gateway has attached the volume
		h.log.Info("releasing a disk of a VM that does not run here", "volume", name)
	}
	return false
}
