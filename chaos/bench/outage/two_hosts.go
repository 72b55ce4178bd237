// This file measures how long writes wait when chunks lose two of their three replicas permanently.

package outage

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
)

const (
	twoHostsName = "two-hosts"
	twoHostsOf   = 6
	twoHostsMax  = 10 * time.Minute // for one round
)

// twoHosts measures each round on a new volume, which has all its replicas on the first three hosts.
func twoHosts(ctx context.Context, l *lab) error {
	for round := range l.rounds {
		waited, err := l.loseTwo(ctx, fmt.Sprint(volumeName, round))
		if err != nil {
			return err
		}
		l.add(round, waited.Seconds())
	}
	return nil
}

// loseTwo returns the time from the failure until every chunk has taken a write and a flush.
func (l *lab) loseTwo(ctx context.Context, name string) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, twoHostsMax)
	defer cancel()
	victims, spares := l.hosts()[1:3], l.hosts()[3:]
	if err := errors.Join(l.awaitStores(ctx, twoHostsOf), l.onHosts(ctx, "drain", spares)); err != nil {
		return 0, err
	}
	load, uri, err := l.volume(ctx, name, 3, check.Config{Conns: 1, Depth: 1, Rate: 100, Patient: twoHostsMax})
	if err != nil {
		return 0, err
	}
	if err := errors.Join(writeContent(ctx, uri, 1<<30), l.settle(ctx, name), l.onHosts(ctx, "resume", spares)); err != nil {
		return 0, err
	}
	l.begin(ctx, load)
	began := time.Now()
	if err := errors.Join(l.Hold(victims[0]), l.Hold(victims[1]), l.Kill(victims[0]), l.Kill(victims[1])); err != nil {
		return 0, err
	}
	if err := writeEvery(ctx, uri, 1<<30, 32<<20, check.BlockBytes); err != nil { // a block in each chunk
		return 0, err
	}
	waited := time.Since(began)
	err = errors.Join(l.stop(), l.Release(victims[0]), l.Release(victims[1]), l.settle(ctx, name), l.Detach(ctx, name))
	if err == nil {
		_, err = l.Cairn(ctx, "volume", "rm", name, "--now")
	}
	return waited, err
}

func (l *lab) onHosts(ctx context.Context, verb string, hosts []string) error {
	for _, host := range hosts {
		if _, err := l.Cairn(ctx, "host", verb, host); err != nil {
			return err
		}
	}
	return nil
}
