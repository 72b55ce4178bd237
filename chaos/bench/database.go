// This file measures how housekeeping and a neighbour affect a database, whose commits are a 4 KiB
// write and a flush.

package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	lightInterval   = 10 * time.Millisecond // between the commits of a light database
	databaseBytes   = 64 << 20
	streamDepth     = 4
	housekeepingMax = 10 * time.Minute

	lightP99TargetMs = 10
	shareTarget      = 0.5
)

// DatabaseResult is what `cairn bench database -o json` prints. Its figures are medians.
type DatabaseResult struct {
	// A database that tries to commit 100 times a second.
	AtRest       Commits `json:"atRest"`
	Housekeeping Commits `json:"duringHousekeeping"` // after random writes to another volume
	Scrub        Commits `json:"duringScrub"`
	Merge        Commits `json:"duringMerge"` // of another volume's snapshot
	P99TargetMs  float64 `json:"p99TargetMs"`
	// One that commits as fast as it can.
	Alone        Commits `json:"alone"`
	BesideStream Commits `json:"besideStream"`
	Share        float64 `json:"share"` // of its rate that it keeps beside the stream
	ShareTarget  float64 `json:"shareTarget"`
	StreamShare  float64 `json:"streamShare"` // of its rate that the stream keeps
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

	streamAlone, streamBeside []float64 // MiB per second, by round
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
		return (&database{cairnSide: s, cfg: cfg}).measure(ctx)
	})
}

func (d *database) measure(ctx context.Context) (*DatabaseResult, error) {
	loads := []func(context.Context) (Commits, error){d.light, d.afterRandomWrites, d.busy, d.besideStream, d.duringScrub, d.duringMerge}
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
		Scrub: medianCommits(runs[4]), Merge: medianCommits(runs[5]), StreamShare: ratioOf(d.streamBeside, d.streamAlone, func(rate float64) float64 { return rate }),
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

// duringScrub runs while all stores scrub without a limit on their rate.
func (d *database) duringScrub(ctx context.Context) (Commits, error) {
	var stores []struct{ ID string }
	if err := d.Query(ctx, &stores, "store", "ls"); err != nil {
		return Commits{}, err
	}
	return d.lightDuring(ctx, func() error {
		return inParts(len(stores), len(stores), 1, func(i, _ int) error {
			_, err := d.CairnWithin(ctx, housekeepingMax, "store", "scrub", stores[i].ID, "--pace", "4G", "--wait")
			return err
		})
	})
}

// duringMerge runs while a snapshot of the neighbour is deleted, half of whose data has been overwritten.
func (d *database) duringMerge(ctx context.Context) (Commits, error) {
	if _, err := d.Cairn(ctx, "snapshot", "create", volumeName, "--name", "old"); err != nil {
		return Commits{}, err
	}
	if _, err := runFio(ctx, fill, d, d.cfg.SizeBytes/2, 0); err != nil {
		return Commits{}, err
	}
	if _, err := awaitIdle(ctx, d); err != nil {
		return Commits{}, err
	}
	return d.lightDuring(ctx, func() error {
		_, err := d.CairnWithin(ctx, housekeepingMax, "snapshot", "rm", "--wait", volumeName+"@old")
		return err
	})
}

// lightDuring measures a light database from the start of some work, and waits for that to end.
func (d *database) lightDuring(ctx context.Context, work func() error) (Commits, error) {
	ended := make(chan error)
	go func() { ended <- work() }()
	c, err := d.light(ctx)
	return c, errors.Join(err, <-ended)
}

// besideStream also measures the stream, with and without the database.
func (d *database) besideStream(ctx context.Context) (c Commits, err error) {
	alone, err := d.stream(ctx, func() error { return linux.Sleep(ctx, d.cfg.Each) })
	if err != nil {
		return c, err
	}
	if _, err := awaitIdle(ctx, d); err != nil {
		return c, err
	}
	beside, err := d.stream(ctx, func() (err error) { c, err = d.busy(ctx); return err })
	d.streamAlone, d.streamBeside = append(d.streamAlone, alone), append(d.streamBeside, beside)
	return c, err
}

// stream writes to the neighbour's disk until meanwhile returns. It returns the MiB per second.
func (d *database) stream(ctx context.Context, meanwhile func() error) (float64, error) {
	dev, err := nbdclient.Dial(ctx, d.uris[0], nil)
	if err != nil {
		return 0, err
	}
	streaming, stop := context.WithCancel(ctx)
	data, ended, began := slices.Repeat([]byte{1}, 1<<20), make(chan error), time.Now()
	var written atomic.Int64
	go func() {
		ended <- inParts(streamDepth, streamDepth, 1, func(first, _ int) (err error) {
			for mib := uint64(first); err == nil && streaming.Err() == nil; mib += streamDepth {
				_, err = dev.WriteAt(data, int64(mib%(d.cfg.SizeBytes>>20))<<20)
				written.Add(1)
			}
			return err
		})
	}()
	err = meanwhile()
	stop()
	err = errors.Join(err, <-ended, dev.Flush(), dev.Close())
	return float64(written.Load()) / time.Since(began).Seconds(), err
}

// commit starts a commit every interval, or when the previous one ends if that is later.
func (d *database) commit(ctx context.Context, interval time.Duration) (Commits, error) {
	l, err := randomWrite(databaseBytes, ids.BlockSize).flushed().repeatFor(ctx, d.uris[1], interval, d.cfg.Each)
	if err != nil {
		return Commits{}, err
	}
	return Commits{l.perSecond, l.p99()}, nil
}

func (r *DatabaseResult) table() string {
	return columns(func(w io.Writer) {
		row := func(name string, c Commits, target string) {
			fmt.Fprintf(w, "%-*s\t%.0f\t%.1f\t%s\t\n", nameWidth, name, c.PerSecond, c.P99Ms, target)
		}
		fmt.Fprint(w, "\tcommits/s\tp99 ms\ttarget\t\t\n")
		row("light database", r.AtRest, "\t")
		during := func(name string, c Commits) {
			row("  during "+name, c, verdict("p99 <", r.P99TargetMs, c.P99Ms < r.P99TargetMs))
		}
		during("compaction", r.Housekeeping)
		during("a scrub", r.Scrub)
		during("a merge", r.Merge)
		row("busy database", r.Alone, "\t")
		row("  beside a 1M stream", r.BesideStream, verdict(fmt.Sprintf("keeps %.2f ≥", r.Share), r.ShareTarget, r.Share >= r.ShareTarget))
	}) + fmt.Sprintf("\nthe stream keeps %.2f of its rate\n", r.StreamShare)
}
