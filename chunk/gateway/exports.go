// This file offers the gateway's volumes and snapshots to the NBD server.

package gateway

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Exports offers the attached volumes to an NBD server.
func (g *Gateway) Exports() volume.Exports { return exports{g: g} }

// RetryingExports is Exports for a server that retries a failed request on a newly opened target.
func (g *Gateway) RetryingExports() volume.Exports { return exports{g: g, reopens: true} }

type exports struct {
	g       *Gateway
	reopens bool // an open after a failure is not that of a new client
}

// asExport converts a result without wrapping a nil *Volume in a non-nil interface.
func asExport(v *Volume, err error) (volume.Target, error) {
	if err != nil {
		return nil, err
	}
	return v, nil
}

// List returns the names of the volumes that can be opened.
func (x exports) List() []string {
	var out []string
	for _, v := range x.g.Volumes() {
		if v.State() != volume.Ended {
			out = append(out, v.name)
		}
	}
	return out
}

// Open returns an attached volume. After a restart it waits until this host's volumes have been
// reattached.
func (x exports) Open(name string) (volume.Target, error) {
	t, err := x.open(name)
	if err != nil {
		x.g.survivors.noteRefusal(name)
	}
	return t, err
}

func (x exports) open(name string) (volume.Target, error) {
	select {
	case <-x.g.recovered:
	case <-time.After(openWait):
		return nil, status.Errorf(status.Unavailable, "host %s is still reattaching its volumes; retry shortly", x.g.cfg.Host)
	case <-x.g.ctx.Done():
		return nil, status.Errorf(status.Shutdown, "host %s is shutting down", x.g.cfg.Host)
	}
	if ids.IsSnapshot(name) {
		x.g.mu.Lock()
		v := x.g.shown[name]
		x.g.mu.Unlock()
		if v != nil && v.State() != volume.Ended { // opening a view does not make it kept
			return v, nil
		}
		if v != nil && v.recoveries.count.Load() > 0 { // a client that reconnects would mix old data with new
			return nil, x.g.errRecovered(name)
		}
		ctx, cancel := context.WithTimeout(x.g.ctx, openWait)
		defer cancel()
		return asExport(x.g.showAndKeep(ctx, name, x.g.views.knownRecovery(name)))
	}
	if err := x.g.whyPending(name); err != nil {
		return nil, status.Errorf(status.Unavailable, "host %s has not yet reattached volume %s and keeps trying: %v", x.g.cfg.Host, name, err)
	}
	o, err := x.g.open(name)
	if err != nil {
		return nil, err
	}
	v, is := o.(*Volume)
	if !is {
		return o, nil
	}
	if v.State() == volume.Ended {
		if again := x.g.regain(v); again != nil {
			return x.forSurvivor(again), nil
		}
		return nil, status.Errorf(status.Fenced, "volume %s is no longer attached on host %s: %s", name, x.g.cfg.Host, v.Info().Why)
	}
	return x.forSurvivor(v), nil
}
