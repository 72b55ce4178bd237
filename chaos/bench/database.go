// This file imitates a database, whose commits are a 4 KiB write and a flush, and a neighbour that streams writes.

package bench

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/traffic"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
)

const (
	databaseBytes = 64 << 20
	streamDepth   = 4
)

// Commits describes a database's run.
type Commits struct {
	PerSecond float64 `json:"perSecond"`
	P99Ms     float64 `json:"p99Ms"`
}

func (c Commits) rate() float64 { return c.PerSecond }

func medianCommits(runs []Commits) Commits {
	return Commits{median(pick(runs, Commits.rate)), median(pick(runs, func(c Commits) float64 { return c.P99Ms }))}
}

// database is a cluster whose first disk is the neighbour's, and whose second is the database's.
type database struct {
	*cairnSide
	cfg Config
}

// busy commits as fast as it can.
func (d *database) busy(ctx context.Context) (Commits, error) {
	l, err := randomWrite(databaseBytes, ids.BlockSize).flushed().repeatFor(ctx, d.uris[1], 0, d.cfg.Each)
	if err != nil {
		return Commits{}, err
	}
	return Commits{l.PerSecond, l.P99Ms()}, nil
}

// stream writes to the neighbour's disk until meanwhile returns. It returns the MiB per second.
func (d *database) stream(ctx context.Context, meanwhile func() error) (float64, error) {
	dev, err := nbdclient.Dial(ctx, d.uris[0], nil)
	if err != nil {
		return 0, err
	}
	data, began := slices.Repeat([]byte{1}, 1<<20), time.Now()
	var written atomic.Int64
	err = traffic.Beside(ctx, func(streaming context.Context) error {
		return inParts(streamDepth, streamDepth, 1, func(first, _ int) (err error) {
			for mib := uint64(first); err == nil && streaming.Err() == nil; mib += streamDepth {
				_, err = dev.WriteAt(data, int64(mib%(d.cfg.SizeBytes>>20))<<20)
				written.Add(1)
			}
			return err
		})
	}, meanwhile)
	err = errors.Join(err, dev.Flush(), dev.Close())
	return float64(written.Load()) / time.Since(began).Seconds(), err
}
