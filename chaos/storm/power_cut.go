// This file checks what the clients have after a power cut of one host or of the whole cluster.

package storm

import (
	"context"
	"errors"
	"slices"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/internal/together"
	"github.com/cairnstore/cairn/proto/status"
)

// fatal fails the round with an error from a power cut. Whatever its kind, such an error does not
// mean that the fault had no effect.
func (r *rig) fatal(err error) error {
	if err != nil {
		(*r.round.clients.fail.Load())(err)
	}
	return err
}

// hasOnlyReplica reports whether the host has the only in-sync replica of a volume with one or two replicas. Only
// then does a single replica acknowledge unflushed writes. With two, a failed query leads to the stricter check.
func (r *rig) hasOnlyReplica(ctx context.Context, host string) (bool, error) {
	copies := r.round.cfg.Scenario.Copies
	if copies > 2 {
		return false, nil
	}
	for _, name := range r.volumes() {
		v, err := r.ShowVolume(ctx, name)
		if err != nil && copies == 1 {
			return false, status.Errorf(status.Unavailable, "it may have the only replica: %s", short(err))
		}
		inSync := slices.DeleteFunc(v.Members, func(m cluster.Member) bool { return !m.InSync })
		if err == nil && (copies == 1 || len(inSync) == 1) && slices.ContainsFunc(inSync, func(m cluster.Member) bool { return m.Host == host }) {
			return true, nil
		}
	}
	return false, nil
}

// unplug cuts a host's power. Clients must not notice, unless it has the only replica.
func (r *rig) unplug(ctx context.Context, host string) error {
	if alone, err := r.hasOnlyReplica(ctx, host); err != nil {
		return err
	} else if alone {
		return r.fatal(r.unplugAlone(ctx, host))
	}
	down, up := r.workloadOn(host).outage()
	defer up()
	on, err := r.CutPower(ctx, host)
	down()
	return r.fatal(errors.Join(err, on()))
}

// unplugAlone cuts the power of the only replica, which the gateway may survive. If acknowledged
// writes are lost, the gateway must end the attachment, and the volume is attached again.
func (r *rig) unplugAlone(ctx context.Context, host string) error {
	c := r.round.clients
	c.power.Lock()
	defer c.power.Unlock()
	c.lossesBegun.Add(1)
	defer c.lossesEnded.Add(1)
	down, up := r.round.own.outage() // it may lose writes that it has not flushed, and must not go on
	defer up()
	on, err := r.CutPower(ctx, host)
	down()
	ctx = context.WithoutCancel(ctx) // the checks must finish even if the round ends
	c.hush()
	if err = errors.Join(err, on(), c.halt()); err != nil {
		return err
	}
	if err := r.awaitService(ctx); err != nil {
		return err
	}
	// The cold blocks' client has kept reconnecting, so the next flush may report the loss.
	if err := r.round.onVolume(ctx, check.Device.Flush); err != nil && !errors.Is(err, status.IO) {
		return err
	}
	return c.resume(ctx)
}

// awaitService attaches the volume again, and waits until it is in sync.
func (r *rig) awaitService(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, healWait)
	defer cancel()
	err := r.Await(ctx, "the volume is served again", func(ctx context.Context) (bool, string, error) {
		if err := r.give(ctx, r.place().host); err != nil {
			return false, "", err
		}
		return r.InSync(ctx, r.volume())
	})
	if err != nil {
		return broken{"P5", err}
	}
	return nil
}

// blackout cuts the power of all machines under load, and checks the hosts' disks before restoring
// it.
func (r *rig) blackout(ctx context.Context) error {
	c, metas := r.round.clients, r.Names(fault.KindMeta)
	c.power.Lock()
	defer c.power.Unlock()
	down, up := r.round.own.outage()
	defer up()
	on, err := r.CutPower(ctx, append(r.Names(fault.KindHost), metas...)...)
	down()
	ctx = context.WithoutCancel(ctx) // the checks must finish even if the round ends
	var off []string                 // until their disks have been checked
	for _, host := range r.Names(fault.KindHost) {
		off = append(off, host, host+"-guard")
	}
	if err = errors.Join(err, c.halt(), together.Do(off, r.Hold), on()); err == nil {
		err = r.round.judgeCopies(ctx)
	}
	if err = errors.Join(err, together.Do(off, r.Release)); err != nil {
		return err
	}
	return c.resume(ctx)
}
