package storm

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/together"
)

// cachedFor is how long a disk keeps writes to itself before its power is cut.
const cachedFor = 1200 * time.Millisecond

// cutPower ends machines. The hosts' disks have kept writes to themselves for a while, which
// are gone with the process but for some parts, and each next start is another boot. The
// machines stay dark until they are released.
func (r *rig) cutPower(ctx context.Context, hosts, metas []string) (on func() error, err error) {
	var undos []func() error
	for _, host := range hosts {
		undo, derr := r.disks.add(host, "write tears")
		undos, err = append(undos, undo), errors.Join(err, derr)
	}
	_ = linux.Sleep(ctx, cachedFor) // at the run's end its power goes at once
	on, derr := r.dark(append(hosts, metas...)...)
	for i, undo := range undos { // not before: a host that began meanwhile would know its next boot
		err = errors.Join(err, undo(), newBoot(r.run(), hosts[i]))
	}
	return on, errors.Join(err, derr)
}

// fatal ends the round with what a power cut has shown. Of whatever kind that is, it does not
// mean that the fault had no effect.
func (r *rig) fatal(err error) error {
	if err != nil {
		(*r.round.clients.fail.Load())(err)
	}
	return err
}

// hasOnlyReplica reports whether the metadata counts no other host's replica as in sync. Without
// an answer it reports false, which is the stricter judgement.
func (r *rig) hasOnlyReplica(ctx context.Context, host string) bool {
	v, err := r.ShowVolume(ctx, r.volume())
	inSync := slices.DeleteFunc(v.Members, func(m cluster.Member) bool { return !m.InSync })
	return err == nil && len(inSync) == 1 && inSync[0].Host == host
}

// unplug cuts a host's power. Clients must not notice, unless it has the only in-sync replica of
// a volume with one or two: only there are unflushed writes acknowledged by a single replica.
func (r *rig) unplug(ctx context.Context, host string) error {
	if copies := r.round.cfg.Scenario.Copies; copies == 1 || copies == 2 && r.hasOnlyReplica(ctx, host) {
		return r.unplugAlone(ctx, host)
	}
	on, err := r.cutPower(ctx, []string{host}, nil)
	return errors.Join(err, on())
}

// unplugAlone is a power cut that the gateway may outlive. If it has answered writes that are
// lost, it must say so by ending; then the volume is attached again.
func (r *rig) unplugAlone(ctx context.Context, host string) error {
	c := r.round.clients
	c.power.Lock()
	defer c.power.Unlock()
	on, err := r.cutPower(ctx, []string{host}, nil)
	ctx = context.WithoutCancel(ctx) // it is about what comes after
	c.hush()
	if err = errors.Join(err, on(), c.halt()); err != nil {
		return err
	}
	wait, cancel := context.WithTimeout(ctx, healWait)
	defer cancel()
	err = r.Await(wait, "the volume is served again", func(ctx context.Context) (bool, string, error) {
		if err := r.give(ctx, r.place().host); err != nil {
			return false, "", err
		}
		return r.InSync(ctx, r.volume())
	})
	if err != nil {
		return broken{"P5", err}
	}
	return c.resume(ctx)
}

// blackout cuts the power of all machines under load. Before the hosts have it back, their
// disks are looked at.
func (r *rig) blackout(ctx context.Context) error {
	c, metas := r.round.clients, r.Names(fault.KindMeta)
	c.power.Lock()
	defer c.power.Unlock()
	on, err := r.cutPower(ctx, r.Names(fault.KindHost), metas)
	ctx = context.WithoutCancel(ctx) // it is about what comes after
	if err = errors.Join(err, c.halt(), together.Do(metas, r.Release)); err == nil {
		err = r.round.judgeCopies(ctx)
	}
	if err = errors.Join(err, on()); err != nil {
		return err
	}
	return c.resume(ctx)
}
