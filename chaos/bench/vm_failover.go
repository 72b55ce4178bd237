// This file measures VM failover after a host dies or hangs.

package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
)

func lostHosts(ctx context.Context, l *vmLab) error   { return l.lose(ctx, false) }
func lostLeaders(ctx context.Context, l *vmLab) error { return l.lose(ctx, true) }

// lose freezes a VM's host and all its processes, as in a power cut: no connection is closed, so no
// peer is notified.
func (l *vmLab) lose(ctx context.Context, leader bool) error {
	if err := l.makeBlank(ctx, "m"); err != nil {
		return err
	}
	if err := l.do(ctx, "vm", "start", "m"); err != nil {
		return err
	}
	return l.each(ctx, func(ctx context.Context, _ int) (float64, error) {
		if err := l.awaitHealthy(ctx); err != nil {
			return 0, err
		}
		v, err := l.settled(ctx, "m")
		if err != nil {
			return 0, err
		}
		gone := []string{v.Host, v.Host + "-guard"}
		if leader {
			name, err := l.MetaLeader()
			if err != nil {
				return 0, err
			}
			gone = append(gone, name)
		}
		begun := time.Now()
		if err := errors.Join(l.Signal(unix.SIGSTOP, gone...), unix.Kill(v.Pid, unix.SIGSTOP)); err != nil {
			return 0, err
		}
		_, _, err = l.runsAgain(ctx, "m", v.Pid)
		took := time.Since(begun).Seconds()
		// Simulate a reboot: none of the old processes survive.
		return took, errors.Join(err, unix.Kill(v.Pid, unix.SIGKILL), l.KillAtOnce(gone...))
	})
}

// awaitHealthy waits until all hosts and their fencing agents are up. The number of witnesses is odd.
func (l *vmLab) awaitHealthy(ctx context.Context) error {
	return l.await(ctx, askEach, "all hosts and fencing agents respond", func() bool {
		hosts, err := l.Hosts(ctx)
		var witnesses []struct {
			Heard bool `json:"heard"`
		}
		if err != nil || l.QueryWithin(ctx, vmWait, &witnesses, "host", "witnesses") != nil || len(witnesses) < (len(hosts)-1)|1 {
			return false
		}
		for i, h := range hosts {
			if !h.Up || i < len(witnesses) && !witnesses[i].Heard {
				return false
			}
		}
		return true
	})
}

// hungHosts freezes a host's process and its fencing agent while the guest keeps running. The TTL
// of a ping reply identifies the instance that sent it.
func hungHosts(ctx context.Context, l *vmLab) error {
	g, err := l.boot(ctx, "m", "host-1")
	if err != nil {
		return err
	}
	p, err := startPings(lanGuest)
	if err != nil {
		return errors.Join(err, g.con.Close())
	}
	err = l.each(ctx, func(ctx context.Context, i int) (float64, error) { return g.hang(ctx, p, byte(firstTTL+1+i%128)) })
	return errors.Join(err, p.close(), g.con.Close())
}

// hang runs one round. The new instance replies with ttl.
func (g *vmGuest) hang(ctx context.Context, p *pings, ttl byte) (float64, error) {
	l := g.l
	if err := l.awaitHealthy(ctx); err != nil {
		return 0, err
	}
	v, err := l.settled(ctx, g.name)
	if err != nil {
		return 0, err
	}
	begun := time.Now()
	hung := []string{v.Host + "-guard", v.Host}
	if err := l.Signal(unix.SIGSTOP, hung...); err != nil {
		return 0, err
	}
	answers := func() (first time.Time) {
		for _, a := range p.since(begun) {
			if a.ttl == ttl {
				return a.at
			}
		}
		return first
	}
	_, _, err = l.runsAgain(ctx, g.name, v.Pid)
	if err == nil {
		err = g.address(ctx, int(ttl))
	}
	if err == nil {
		err = l.until(ctx, "the new instance responds", func() bool { return !answers().IsZero() })
	}
	if is, perr := linux.ReadProcess(v.Pid); err == nil && (perr != nil || is.Ended) {
		err = errors.New("the old instance exited on its own, so the round proves nothing")
	}
	if err = errors.Join(err, l.Signal(unix.SIGCONT, hung...)); err != nil {
		return 0, err
	}
	err = l.until(ctx, "the old instance has exited", func() bool {
		is, err := linux.ReadProcess(v.Pid)
		return err != nil || is.Ended
	})
	first, old := answers(), 0
	for _, a := range p.since(first) {
		if a.ttl != ttl {
			old++
		}
	}
	if old > 0 {
		err = errors.Join(err, fmt.Errorf("split brain: the old instance sent %d replies after the new one had replied", old))
	}
	return first.Sub(begun).Seconds(), err
}
