// This file contains the outages that hit all hosts at once.

package outage

import (
	"context"
	"errors"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/internal/linux"
)

// firstAnswer returns the time until the first completion of an operation issued at or after
// fromNs.
func (l *lab) firstAnswer(ctx context.Context, fromNs int64) (time.Duration, error) {
	var at int64
	err := cluster.Poll(ctx, 5*time.Millisecond, settleMaxFor, "an operation completes", func() (ok bool, _ error) {
		at, ok = l.loads[0].History().FirstAnswer(fromNs)
		return ok, l.alive()
	})
	return time.Duration(at - fromNs), err
}

// killAll kills all hosts' processes, which their supervisor starts again, and records the time until
// the first I/O completes.
func killAll(ctx context.Context, l *lab) error {
	return l.eachRound(ctx, func(round int, load *check.Load) error {
		if err := l.KillAtOnce(l.hosts()...); err != nil {
			return err
		}
		took, err := l.firstAnswer(ctx, load.History().NowNs())
		l.addMs(round, took)
		return err
	})
}

// powerCut kills all hosts' processes and restarts them one by one with a new boot ID, as after a
// power cut. The stores lose the unflushed writes in their staging areas, so the load ends with the
// cut, and only flushed writes must survive. The page cache keeps more data that a real cut would
// lose; the simulator and the crash points test that loss.
func powerCut(ctx context.Context, l *lab) error {
	return l.eachRound(ctx, func(round int, load *check.Load) error {
		if err := l.powerOff(ctx); err != nil {
			return err
		}
		if err := l.powerOn(ctx, round); err != nil {
			return err
		}
		before, from := load.History().Ops(), load.History().NowNs()
		held, err := load.ReadAll(ctx)
		if err != nil {
			return err
		}
		at, _ := load.History().FirstAnswer(from)
		l.addMs(round, time.Duration(at-from))
		load.AfterPowerLoss(held)
		l.begin(ctx, load)
		return check.Durable(before, held)
	})
}

// powerOff kills the hosts under load, then ends the load and checks its history.
func (l *lab) powerOff(ctx context.Context) error {
	for _, h := range l.hosts() {
		if err := l.Hold(h); err != nil {
			return err
		}
	}
	if err := l.KillAtOnce(l.hosts()...); err != nil {
		return err
	}
	return errors.Join(l.stop(), l.judge(ctx))
}

func (l *lab) powerOn(ctx context.Context, round int) error {
	if err := l.reboot(round, l.hosts()...); err != nil {
		return err
	}
	for _, h := range l.hosts() {
		if err := errors.Join(linux.Sleep(ctx, time.Second), l.Release(h)); err != nil {
			return err
		}
	}
	return nil
}
