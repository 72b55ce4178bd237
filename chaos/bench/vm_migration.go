// This file measures the downtime of live migrations.

package bench

import (
	"context"
	"errors"
	"fmt"
	"time"
)

func silences(ctx context.Context, l *vmLab) error {
	return l.moves(ctx, func(seen, _ time.Duration) float64 { return seen.Seconds() })
}

func reportedPauses(ctx context.Context, l *vmLab) error {
	return l.moves(ctx, func(seen, told time.Duration) float64 { return float64((seen - told).Abs().Microseconds()) / 1000 })
}

// moves live-migrates a guest from host to host while pinging it. figure receives the longest gap
// between replies and the downtime that the command reports.
func (l *vmLab) moves(ctx context.Context, figure func(seen, told time.Duration) float64) error {
	g, err := l.boot(ctx, "m", "host-1")
	if err != nil {
		return err
	}
	p, err := startPings(lanGuest)
	if err != nil {
		return errors.Join(err, g.con.Close())
	}
	err = l.each(ctx, func(ctx context.Context, i int) (float64, error) {
		if err := l.until(ctx, "the guest answers", func() bool { return len(p.since(time.Now().Add(-time.Second))) > 50 }); err != nil {
			return 0, err
		}
		begun := time.Now()
		var w struct {
			Live    bool    `json:"live"`
			StillMs float64 `json:"stillMs"`
		}
		if err := l.QueryWithin(ctx, vmWait, &w, "vm", "migrate", "m", "--to", fmt.Sprintf("host-%d", (i+1)%3+1)); err != nil {
			return 0, err
		}
		if !w.Live || w.StillMs <= 0 {
			return 0, fmt.Errorf("the migration was not live, or its downtime is unknown: %+v", w)
		}
		if err := l.until(ctx, "the guest answers", func() bool { return len(p.since(time.Now().Add(-time.Second))) > 50 }); err != nil {
			return 0, err
		}
		return figure(p.silence(begun), time.Duration(w.StillMs*float64(time.Millisecond))), nil
	})
	return errors.Join(err, p.close(), g.con.Close())
}
