// This file finds out whether this host can use KVM.

package agent

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/vmhook/kvm"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// reprobeBackoff spaces the probes after one has failed. The module may load late, and a busy host can
// miss the probe's deadline.
var reprobeBackoff = retry.Backoff{First: 2 * time.Second, Max: time.Minute}

type accelerator struct {
	probe   func(context.Context) kvm.Result // nil: the accelerator is configured
	probing sync.Mutex
	last    atomic.Pointer[machine.Accel] // nil until it is first needed
}

func (x *accelerator) init(configured machine.Accel) {
	if configured.Name == "" {
		x.probe = kvm.Probe
	} else {
		x.last.Store(&configured)
	}
}

func (x *accelerator) get() machine.Accel {
	if x.last.Load() == nil {
		x.retry()
	}
	return *x.last.Load()
}

// retry probes unless the result is final, and reports whether it is.
func (x *accelerator) retry() (final bool) {
	x.probing.Lock()
	defer x.probing.Unlock()
	if last := x.last.Load(); x.probe == nil || last != nil && last.Name == cpuspec.KVM {
		return true
	}
	r := x.probe(context.Background())
	x.last.Store(new(machine.Choose(r)))
	return r.Usable
}

// awaitKVM repeats a failed probe, and updates the platform when one succeeds.
func (a *Agent) awaitKVM(ctx context.Context) {
	for wait := reprobeBackoff.First; linux.Sleep(ctx, wait) == nil; wait = reprobeBackoff.Next(wait) {
		if a.accel.last.Load() != nil && a.accel.retry() {
			a.Platform(ctx)
			return
		}
	}
}

// WithoutKVM returns why this host emulates its guests, or "" if it is not known to. With probe, it makes sure first.
func (a *Agent) WithoutKVM(probe bool) string {
	if probe {
		a.accel.retry()
	}
	return cmp.Or(a.accel.last.Load(), &machine.Accel{}).Why
}
