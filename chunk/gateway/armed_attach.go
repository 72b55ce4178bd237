package gateway

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements armed attachments, which support live migration by an external manager
// (libvirt, Proxmox VE) that does not announce when it switches over. A VM that is still receiving
// its memory writes nothing, so the first write on the target proves that the VM now runs there.
//
//  1. Arm lets clients open the volume here. Reads are forwarded to its holder.
//  2. The first write, a read that finds no holder, or FetchArmed triggers the handover.
//  3. Requests that arrived meanwhile go to the volume, and the armed attachment ends.
//
// If step 2 never happens, the volume stays where it was. An armed attachment also ends when no
// client has had it open for armedIdle. The caller of Arm keeps a record, and arms the volume again
// after a restart of the process.

// armedIdle is how long an unused armed attachment lasts. It is longer than a VM takes to start
// after Arm.
const armedIdle = 2 * time.Minute

const fetchRetry = 500 * time.Millisecond

// armed is the part of an arrival that fetches the volume. mu serializes the fetches.
type armed struct {
	take func(ctx context.Context) error // attaches the volume here
	over func()                          // called when the armed attachment ends
	mu   sync.Mutex

	waiting sync.Mutex // held by the one request that repeats the fetch
}

// Arm lets clients open a volume that another host holds, and calls take to fetch the volume on the
// first write. The armed attachment lasts until then or until Disarm. over is called when it ends,
// but not when this process exits.
func (g *Gateway) Arm(name string, sizeBytes uint64, read ReadThrough, take func(ctx context.Context) error, over func()) {
	x := &arrival{g: g, name: name, size: sizeBytes, read: read, armed: &armed{take: take, over: over}}
	g.mu.Lock()
	g.expected[name] = x
	g.mu.Unlock()
	g.wg.Go(func() { g.watchArmed(x) })
}

// Disarm ends an armed attachment. It returns false if there is none with that name.
func (g *Gateway) Disarm(name string) bool {
	g.mu.Lock()
	x := g.expected[name]
	g.mu.Unlock()
	return x != nil && g.disarm(x)
}

func (g *Gateway) disarm(x *arrival) bool {
	g.mu.Lock()
	is := g.expected[x.name] == x && x.armed != nil
	if is {
		delete(g.expected, x.name)
	}
	g.mu.Unlock()
	if is {
		x.armed.over()
	}
	return is
}

// Armed returns the names of the volumes that are armed on this host.
func (g *Gateway) Armed() (names []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for name, x := range g.expected {
		if x.armed != nil {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// watchArmed ends an armed attachment that is no longer used.
func (g *Gateway) watchArmed(x *arrival) {
	t := time.NewTicker(time.Second)
	defer t.Stop()
	for used := time.Now(); ; {
		select {
		case <-t.C:
		case <-g.ctx.Done():
			return
		}
		g.mu.Lock()
		there := g.expected[x.name] == x
		g.mu.Unlock()
		switch {
		case !there:
			return
		case x.arrived() != nil: // attached here by other means; this arming must not apply to its next move
			g.Disarm(x.name)
			return
		case g.cfg.Users(x.name) > 0:
			used = time.Now()
		case time.Since(used) > armedIdle:
			g.log.Info("armed attachment expired because no client uses it", "volume", x.name)
			g.Disarm(x.name)
			return
		}
	}
}

// FetchArmed fetches an armed volume now. It returns false if there is none with that name.
func (g *Gateway) FetchArmed(ctx context.Context, name string) (was bool, err error) {
	g.mu.Lock()
	x := g.expected[name]
	g.mu.Unlock()
	if x == nil || x.armed == nil {
		return false, nil
	}
	if k := x.fetch(ctx); k != status.OK {
		return true, status.Errorf(k, "volume %s is armed on host %s but could not be moved there; see that host's log for the reason", name, g.cfg.Host)
	}
	return true, nil
}

// patient reports whether a request keeps waiting after a failure. The guest of an armed attachment may
// already run here, and would take an error for a broken disk.
func (x *arrival) patient(op *volume.Op, k status.Kind) bool {
	if c, ok := op.User.(interface{ Abandoned() bool }); ok && c.Abandoned() {
		return false // the guest may have been restarted elsewhere
	}
	x.g.mu.Lock()
	defer x.g.mu.Unlock()
	return x.armed != nil && x.g.expected[x.name] == x &&
		slices.Contains([]status.Kind{status.Timeout, status.Unavailable, status.Unknown, status.Conflict, status.Shutdown}, k)
}

// awaitFetch repeats fetch for a client's request, until the handover is made or refused, or the volume is disarmed.
func (x *arrival) awaitFetch(op *volume.Op) status.Kind {
	x.armed.waiting.Lock()
	defer x.armed.waiting.Unlock()
	for k := status.Shutdown; ; {
		if x.arrived() != nil {
			return status.OK
		}
		if !x.patient(op, k) {
			return k
		}
		ctx, cancel := context.WithTimeout(x.g.ctx, arrivalWait)
		k = x.fetch(ctx)
		cancel()
		if x.patient(op, k) && linux.Sleep(x.g.ctx, fetchRetry) != nil {
			return k
		}
	}
}

// fetch attaches the volume here. Concurrent callers share one attach.
func (x *arrival) fetch(ctx context.Context) status.Kind {
	x.armed.mu.Lock()
	defer x.armed.mu.Unlock()
	if x.arrived() != nil {
		return status.OK
	}
	err := x.checkArmed(ctx)
	if err == nil {
		err = x.armed.take(ctx)
	}
	if errors.Is(err, ids.ErrOtherData) {
		x.g.disarm(x)
	}
	if err != nil {
		x.g.log.Error("cannot take over an armed volume that is being written to", "volume", x.name, "err", err)
		return status.Of(err)
	}
	x.g.Disarm(x.name)
	if x.arrived() == nil {
		return status.Fenced // it has already moved on
	}
	return status.OK
}
