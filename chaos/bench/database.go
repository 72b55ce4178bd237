// This file measures how housekeeping and a neighbour affect a database, whose commits are a 4 KiB
// write and a flush.

package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"time"

	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	lightInterval = 10 * time.Millisecond // between the commits of a light database
	databaseBytes = 64 << 20
	streamDepth   = 4

	lightP99TargetMs = 10
	shareTarget      = 0.5
)

// DatabaseResult is what `cairn bench database -o json` prints. Its figures are medians.
type DatabaseResult struct {
	// A database that tries to commit 100 times a second.
	AtRest       Commits `json:"atRest"`
	Housekeeping Commits `json:"duringHousekeeping"` // after random writes to another volume
	P99TargetMs  float64 `json:"p99TargetMs"`
	// One that commits as fast as it can.
	Alone        Commits `json:"alone"`
	BesideStream Commits `json:"besideStream"`
	Share        float64 `json:"share"` // of its rate that it keeps beside the stream
	ShareTarget  float64 `json:"shareTarget"`
}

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

// RunDatabase measures a database's commits at rest, during housekeeping and beside a stream of writes.
func RunDatabase(ctx context.Context, cfg Config) error {
	if err := cfg.defaults("fio"); err != nil {
		return err
	}
	if cfg.SizeBytes < streamDepth<<20 {
		return status.Errorf(status.Invalid, "--size must be at least %dM, for the neighbour's writes", streamDepth)
	}
	return cfg.within(ctx, func(dir string) (_ result, err error) {
		s, err := startCairn(ctx, cfg, filepath.Join(dir, "cairn"), twin{name: "cairn"}, cfg.SizeBytes, databaseBytes)
		if err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, s.close()) }()
		if _, err := runFio(ctx, fill, s, cfg.SizeBytes, 0); err != nil {
			return nil, err
		}
		return (&database{s, cfg}).measure(ctx)
	})
}

func (d *database) measure(ctx context.Context) (*DatabaseResult, error) {
	loads := []func(context.Context) (Commits, error){d.light, d.afterRandomWrites, d.busy, d.besideStream}
	runs := make([][]Commits, len(loads))
	for round := range d.cfg.Rounds {
		d.cfg.talk("round %d of %d", round+1, d.cfg.Rounds)
		for _, i := range order(len(loads), round) {
			if _, err := awaitIdle(ctx, d); err != nil {
				return nil, err
			}
			c, err := loads[i](ctx)
			if err != nil {
				return nil, err
			}
			runs[i] = append(runs[i], c)
		}
	}
	return &DatabaseResult{
		AtRest: medianCommits(runs[0]), Housekeeping: medianCommits(runs[1]), P99TargetMs: lightP99TargetMs,
		Alone: medianCommits(runs[2]), BesideStream: medianCommits(runs[3]), Share: ratioOf(runs[3], runs[2], Commits.rate), ShareTarget: shareTarget,
	}, nil
}

func (d *database) light(ctx context.Context) (Commits, error) { return d.commit(ctx, lightInterval) }
func (d *database) busy(ctx context.Context) (Commits, error)  { return d.commit(ctx, 0) }

// afterRandomWrites runs while the stores defragment and compact the neighbour's data. They defragment
// only what has been read in order.
func (d *database) afterRandomWrites(ctx context.Context) (Commits, error) {
	scatter := job{name: "random writes", rw: "randwrite", block: "4k", depth: 32, finalFlush: true}
	for _, j := range []job{scatter, warmUp} {
		if _, err := runFio(ctx, j, d, d.cfg.SizeBytes, d.cfg.Each); err != nil {
			return Commits{}, err
		}
	}
	return d.light(ctx)
}

func (d *database) besideStream(ctx context.Context) (Commits, error) {
	dev, err := nbdclient.Dial(ctx, d.uris[0], nil)
	if err != nil {
		return Commits{}, err
	}
	streaming, stop := context.WithCancel(ctx)
	data, ended := slices.Repeat([]byte{1}, 1<<20), make(chan error)
	go func() {
		ended <- inParts(streamDepth, streamDepth, 1, func(first, _ int) (err error) {
			for mib := uint64(first); err == nil && streaming.Err() == nil; mib += streamDepth {
				_, err = dev.WriteAt(data, int64(mib%(d.cfg.SizeBytes>>20))<<20)
			}
			return err
		})
	}()
	c, err := d.busy(ctx)
	stop()
	return c, errors.Join(err, <-ended, dev.Flush(), dev.Close())
}

// commit starts a commit every interval, or when the previous one ends if that is later.
func (d *database) commit(ctx context.Context, interval time.Duration) (_ Commits, err error) {
	dev, err := nbdclient.Dial(ctx, d.uris[1], nil)
	if err != nil {
		return Commits{}, err
	}
	defer func() { err = errors.Join(err, dev.Close()) }()
	var ms []float64
	data, began := slices.Repeat([]byte{1}, ids.BlockSize), time.Now()
	for due := began; len(ms) == 0 || time.Since(began) < d.cfg.Each; {
		start := time.Now()
		_, err := dev.WriteAt(data, rand.Int64N(databaseBytes/ids.BlockSize)*ids.BlockSize)
		if err := errors.Join(err, dev.Flush(), ctx.Err()); err != nil {
			return Commits{}, err
		}
		ms = append(ms, inMs(time.Since(start)))
		if due = due.Add(interval); time.Until(due) <= 0 {
			due = time.Now()
		} else if err := linux.Sleep(ctx, time.Until(due)); err != nil {
			return Commits{}, err
		}
	}
	slices.Sort(ms)
	return Commits{float64(len(ms)) / time.Since(began).Seconds(), ms[len(ms)*99/100]}, nil
}

func (r *DatabaseResult) table() string {
	return columns(func(w io.Writer) {
		row := func(name string, c Commits, target string) {
			fmt.Fprintf(w, "%-*s\t%.0f\t%.1f\t%s\t\n", nameWidth, name, c.PerSecond, c.P99Ms, target)
		}
		fmt.Fprint(w, "\tcommits/s\tp99 ms\ttarget\t\t\n")
		row("light database", r.AtRest, "\t")
		row("  during housekeeping", r.Housekeeping, verdict("p99 <", r.P99TargetMs, r.Housekeeping.P99Ms < r.P99TargetMs))
		row("busy database", r.Alone, "\t")
		row("  beside a 1M stream", r.BesideStream, verdict(fmt.Sprintf("keeps %.2f ≥", r.Share), r.ShareTarget, r.Share >= r.ShareTarget))
	})
}
