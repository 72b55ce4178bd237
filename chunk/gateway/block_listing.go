package gateway

import (
	"cmp"
	"context"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// This file has the engine list the blocks of a chunk, and waits for the result.

// relistPause is the time between two attempts to list a chunk.
const relistPause = 20 * time.Millisecond

// listing is a request to the engine to list the blocks of a chunk.
type listing struct {
	v    *Volume
	ask  volume.List
	done chan volume.Listed
}

// list begins a listing.
func (v *Volume) list(ask volume.List) *listing {
	l := &listing{v: v, ask: ask, done: make(chan volume.Listed, 1)}
	l.ask.User = l.done
	l.send()
	return l
}

func (l *listing) send() {
	ask := l.ask
	l.v.step(&ask)
}

// wait returns the result. A healthy chunk briefly has no replica to ask when it is new on its
// stores or its only replica is moving, so Unavailable is retried for up to detachWait. A read-back
// backs off, to spare a sick disk.
func (l *listing) wait(ctx context.Context) volume.Listed {
	var giveUp time.Duration
	for pause := relistPause; ; l.send() {
		select {
		case answer := <-l.done:
			giveUp = cmp.Or(giveUp, linux.SinceBoot()+detachWait)
			if answer.Status != status.Unavailable || linux.SinceBoot() > giveUp || linux.Sleep(ctx, pause) != nil {
				return answer
			}
			if l.ask.ReadBack {
				pause *= 2
			}
		case <-l.v.ended:
			return volume.Listed{Status: status.Unavailable, Why: "the volume was detached meanwhile; retry"}
		case <-ctx.Done():
			return volume.Listed{Status: status.Timeout, Why: cmp.Or(l.v.Info().Why, "the volume's stores are not responding")}
		}
	}
}
