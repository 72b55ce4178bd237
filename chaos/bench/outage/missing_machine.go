// This file contains the power cut after which one machine stays off.

package outage

import (
	"context"
	"errors"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/fault"
)

const detachedName = "detached"

// powerCutOneOff cuts the power of all hosts and metadata nodes, and starts two of each. It records the
// time from the election until a volume that was under load, and then one that was detached, have served.
func powerCutOneOff(ctx context.Context, l *lab) error {
	if err := l.CreateVolume(ctx, detachedName, volumeBytes, 3); err != nil {
		return err
	}
	if err := l.useDetached(ctx); err != nil {
		return err
	}
	return l.eachRound(ctx, func(round int, load *check.Load) error {
		if err := errors.Join(l.WaitInSync(ctx, detachedName), l.Detach(ctx, detachedName)); err != nil {
			return err
		}
		if err := errors.Join(l.KillAll(), l.stop(), l.judge(ctx)); err != nil {
			return err
		}
		if err := l.startQuorum(ctx, round); err != nil {
			return err
		}
		before, elected := load.History().Ops(), time.Now()
		held, err := load.ReadAll(ctx)
		if err != nil {
			return err
		}
		if err := l.useDetached(ctx); err != nil {
			return err
		}
		l.addMs(round, time.Since(elected))
		load.AfterPowerLoss(held)
		l.begin(ctx, load)
		return errors.Join(check.Durable(before, held), l.ReleaseAll())
	})
}

func (l *lab) useDetached(ctx context.Context) error {
	uri, err := l.Attach(ctx, detachedName, gateway)
	if err != nil {
		return err
	}
	return touch(ctx, uri)
}

// startQuorum boots the first two machines, and returns when they have elected a leader.
func (l *lab) startQuorum(ctx context.Context, round int) error {
	if err := l.reboot(round, append(l.hosts(), l.Names(fault.KindMeta)...)...); err != nil {
		return err
	}
	for _, name := range []string{"meta-1", "meta-2", "host-1", "host-2"} {
		if err := l.Release(name); err != nil {
			return err
		}
	}
	return cluster.Poll(ctx, 50*time.Millisecond, settleMaxFor, "a metadata leader", func() (bool, error) {
		_, err := l.MetaLeader()
		return err == nil, nil
	})
}
