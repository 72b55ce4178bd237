// This file compares the rebuild of a volume that has a light guest with that of an idle one.

package outage

import (
	"context"
	"errors"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
)

// lightPause follows each request of the light guest, which so has at most 50 IOPS.
const lightPause = 20 * time.Millisecond

// lightRound is the result of two rebuilds.
type lightRound struct {
	idle, beside   time.Duration // what they took
	before, during time.Duration // the guest's p99
}

func (r lightRound) rate() float64    { return float64(r.idle) / float64(r.beside) }
func (r lightRound) latency() float64 { return float64(r.during) / float64(r.before) }

// lightRebuild returns the outage that reports one figure of each round.
func lightRebuild(figure func(lightRound) float64) func(context.Context, *lab) error {
	return func(ctx context.Context, l *lab) error {
		if err := l.CreateVolume(ctx, volumeName, volumeBytes, 2); err != nil {
			return err
		}
		uri, err := l.Attach(ctx, volumeName, gateway)
		if err != nil {
			return err
		}
		if err := errors.Join(fillUp(ctx, uri, l.cfg.Seed), writeContent(ctx, uri, guestBytes)); err != nil {
			return err
		}
		for round := range l.rounds {
			r, err := l.lightRound(ctx, uri, round%2 == 1)
			if err != nil {
				return err
			}
			l.figures = append(l.figures, figure(r))
			l.talk(round, "1 GiB rebuilt in %v when idle, and in %v beside the guest (%.2f); its p99 was %v, and %v meanwhile (%.1f)",
				r.idle, r.beside, r.rate(), r.before, r.during, r.latency())
		}
		return nil
	}
}

func (l *lab) lightRound(ctx context.Context, uri string, guestFirst bool) (r lightRound, err error) {
	for _, guest := range []bool{guestFirst, !guestFirst} {
		if err := l.settle(ctx, volumeName); err != nil {
			return r, err
		}
		if guest {
			r.before, _, err = l.besideLightGuest(ctx, uri, func() error { return l.awaitBaseline(ctx) })
			if err != nil {
				return r, err
			}
		}
		lost, err := l.beginRebuild(ctx)
		if err != nil {
			return r, err
		}
		wait := func() error { return l.rebuilt(ctx, lost) }
		if guest {
			r.during, r.beside, err = l.besideLightGuest(ctx, uri, wait)
		} else {
			r.idle, err = duration(wait)
		}
		if err := errors.Join(err, l.Release(lost)); err != nil {
			return r, err
		}
		if _, err := l.Cairn(ctx, "host", "resume", lost); err != nil {
			return r, err
		}
	}
	return r, nil
}

// beginRebuild loses a host, and returns when the copies have been planned.
func (l *lab) beginRebuild(ctx context.Context) (lost string, err error) {
	if lost, err = l.lose(ctx); err != nil {
		return "", err
	}
	if _, err := l.Cairn(ctx, "host", "drain", lost); err != nil {
		return "", err
	}
	return lost, l.awaitMembers(ctx, "the rebuild has started", func(v map[string]bool) bool {
		delete(v, lost)
		return len(v) == 2
	})
}

func duration(wait func() error) (time.Duration, error) {
	began := time.Now()
	err := wait()
	return time.Since(began).Round(time.Millisecond), err
}

// besideLightGuest reads, writes and sometimes flushes until wait returns.
func (l *lab) besideLightGuest(ctx context.Context, uri string, wait func() error) (p99, took time.Duration, err error) {
	mix := []request{read, write, read, write, read, write, read, commit}
	light := client{func(dev check.Device, n int64) error { return mix[int(n)%len(mix)](dev, n) }, lightPause}
	open, hangUp := context.WithCancel(ctx)
	defer hangUp()
	var ms []float64
	err = connected(open, uri, func(dev check.Device) error {
		return traffic.Beside(ctx, func(ctx context.Context) (err error) {
			ms, err = l.repeat(ctx, dev, light)
			return err
		}, func() (err error) {
			if took, err = duration(wait); err != nil {
				hangUp() // a request may hang until then
			}
			return err
		})
	})
	return fromMs(quantile(ms, 0.99)).Round(time.Microsecond), took, err
}
