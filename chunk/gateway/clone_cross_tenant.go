package gateway

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/status"
)

// This file flattens, in the background, clones that read with another tenant's encryption key. No
// user has to request this: the gateway sees the flag on an attached volume, and the metadata
// leader assigns detached volumes to some host.

// flattenRetry is the delay before a failed flatten restarts. Data already copied is kept.
const flattenRetry = 30 * time.Second

// startFlatten flattens a clone in the background, unless that is already running.
func (g *Gateway) startFlatten(name string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed || g.flattening[name] {
		return
	}
	g.flattening[name] = true
	g.wg.Go(func() {
		work := retry.Work{Kind: noteFlatten, Name: name}
		if err := g.borrowAndFlatten(g.ctx, name); err == nil {
			g.cfg.Retries.Note(work, nil)
		} else if g.ctx.Err() == nil {
			if status.Of(err) != status.Held { // otherwise another host holds the clone and flattens it
				g.log.Warn("cannot yet flatten a clone of another tenant's volume", "volume", name, "err", err)
				g.cfg.Retries.Note(work, err)
			}
			linux.Sleep(g.ctx, flattenRetry)
		}
		g.mu.Lock()
		defer g.mu.Unlock()
		delete(g.flattening, name)
	})
}

func (g *Gateway) borrowAndFlatten(ctx context.Context, name string) error {
	l, err := g.Borrow(ctx, name, "")
	if err != nil {
		return err
	}
	err = l.flatten(ctx)
	if l.State() == volume.Ended { // another host has taken it and continues
		err = nil
	}
	if rerr := g.Return(ctx, l); err == nil {
		err = rerr
	}
	return err
}
