package outage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
)

// This file contains the outage that loses a store and measures the rebuild.

// idleFor is how long the baseline latency is measured before each rebuild.
const idleFor = 5 * time.Second

// rebuild removes one store of a two-replica volume and rebuilds its replicas on the third host. It
// compares the client's latency during the rebuild with the latency just before.
func rebuild(ctx context.Context, l *lab) error {
	load, uri, err := l.volume(ctx, volumeName, 2, steady())
	if err != nil {
		return err
	}
	if err := fillUp(ctx, uri, l.cfg.Seed); err != nil {
		return err
	}
	l.begin(ctx, load)
	for round := range l.rounds {
		if err := l.settle(ctx, volumeName); err != nil {
			return err
		}
		from := load.History().NowNs()
		if err := l.awaitBaseline(ctx); err != nil {
			return err
		}
		idle := p99(load.History(), from)
		lost, err := l.lose(ctx)
		if err != nil {
			return err
		}
		from = load.History().NowNs()
		began := time.Now()
		if _, err := l.Cairn(ctx, "host", "drain", lost); err != nil {
			return err
		}
		if err := l.rebuilt(ctx, lost); err != nil {
			return errors.Join(err, l.alive())
		}
		busy := p99(load.History(), from)
		l.figures = append(l.figures, float64(busy)/float64(idle))
		l.talk(round, "p99 %v, and %v while 1 GiB was rebuilt in %v", idle, busy, time.Since(began).Round(100*time.Millisecond))
		if err := l.Release(lost); err != nil {
			return err
		}
		if _, err := l.Cairn(ctx, "host", "resume", lost); err != nil {
			return err
		}
	}
	return l.stop()
}

// awaitBaseline waits for idleFor. It polls as the wait for a rebuild does, because those commands compete with the
// client for the CPUs.
func (l *lab) awaitBaseline(ctx context.Context) error {
	end := time.Now().Add(idleFor)
	return l.awaitMembers(ctx, "the baseline is measured", func(map[string]bool) bool { return time.Now().After(end) })
}

// lose kills a host that has a replica, other than the gateway's, and returns when the volume has
// excluded it.
func (l *lab) lose(ctx context.Context) (host string, err error) {
	v, err := l.ShowVolume(ctx, volumeName)
	if err != nil {
		return "", err
	}
	for _, m := range v.Members {
		if m.Host != gateway {
			host = m.Host
		}
	}
	if err := errors.Join(l.Hold(host), l.Kill(host)); err != nil {
		return "", err
	}
	return host, l.awaitMembers(ctx, "the volume has excluded "+host, func(v map[string]bool) bool { return !v[host] })
}

// rebuilt waits until the volume has two members again, neither on host.
func (l *lab) rebuilt(ctx context.Context, host string) error {
	return l.awaitMembers(ctx, "the replica on "+host+" is rebuilt elsewhere", func(v map[string]bool) bool {
		_, there := v[host]
		return !there && len(v) == 2
	})
}

// awaitMembers waits for a state of the members: host → whether it is in sync.
func (l *lab) awaitMembers(ctx context.Context, what string, ok func(inSync map[string]bool) bool) error {
	ctx, cancel := context.WithTimeout(ctx, settleMaxFor)
	defer cancel()
	return l.Await(ctx, what, func(ctx context.Context) (bool, string, error) {
		v, err := l.ShowVolume(ctx, volumeName)
		if err != nil {
			return false, "", err
		}
		inSync := map[string]bool{}
		for _, m := range v.Members {
			inSync[m.Host] = m.InSync
		}
		return ok(inSync), fmt.Sprintf("%+v", v), nil
	})
}

// p99 returns the 99th percentile latency of the completed operations issued since fromNs.
func p99(h *check.History, fromNs int64) time.Duration {
	var took []int64
	for _, op := range h.Ops() {
		if !op.Unknown && op.InvokeNs >= fromNs && op.ReturnNs > 0 {
			took = append(took, op.ReturnNs-op.InvokeNs)
		}
	}
	if len(took) == 0 {
		return 0
	}
	slices.Sort(took)
	return time.Duration(took[len(took)*99/100]).Round(time.Microsecond)
}
