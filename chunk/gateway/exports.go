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
func (g *Gateway) Exports() volume.BoundExports { return exports{g: g} }

// RetryingExports is Exports for a server that retries a failed request on a newly opened target.
func (g *Gateway) RetryingExports() volume.BoundExports { return exports{g: g, reopens: true} }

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

// Open is OpenBound for a new client.
func (x exports) Open(name string) (volume.Target, error) {
	t, _, err := x.OpenBound(name, ids.Binding{})
	return t, err
}

// OpenBound implements volume.BoundExports. After a restart it waits until this host's volumes have
// been reattached.
func (x exports) OpenBound(name string, was ids.Binding) (t volume.Target, now ids.Binding, err error) {
	if t, err = x.find(name); err != nil {
		return nil, now, err
	}
	v, here := t.(*Volume)
	if here {
		now = v.binding()
	} else if now, err = t.(*arrival).identify(); err != nil {
		return nil, now, err
	}
	if err := was.Check(name, now); err != nil {
		return nil, now, err
	}
	switch {
	case here && v.snapshot == "":
		lost := v.noteReturn(was)
		if t = x.forSurvivor(v, lost); lost && !x.reopens {
			now.RecoveredUnixNs = outlivedLoss
		}
	case here && was.Known() && was.RecoveredUnixNs < now.RecoveredUnixNs: // a command or an attach has opened the view again
		return nil, now, x.g.errRecovered(name)
	}
	x.g.AwaitSaved()
	return t, now, nil
}

// binding returns that of a client that opens v now.
func (v *Volume) binding() ids.Binding {
	b := v.atAttach
	b.RecoveredUnixNs = max(v.recoveredAt, v.recoveries.latest.Load())
	return b
}

// find returns the *Volume or *arrival that has a name.
func (x exports) find(name string) (volume.Target, error) {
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
			return again, nil
		}
		return nil, status.Errorf(status.Fenced, "volume %s is no longer attached on host %s: %s", name, x.g.cfg.Host, v.Info().Why)
	}
	return v, nil
}
