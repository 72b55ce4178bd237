// This file measures how soon a task resumes after its host is lost, and how much work it repeats.

package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
)

// Targets of the task benchmark, in seconds.
const (
	resumeTarget = 45
	repeatTarget = 10
)

// TaskResult is what `cairn bench task -o json` prints.
type TaskResult struct {
	SizeBytes uint64       `json:"sizeBytes"`
	Rounds    []TaskResume `json:"rounds"`
}

// TaskResume is one loss of a task's host. A task reports its progress every 2 seconds, which limits
// the precision of RepeatSeconds.
type TaskResume struct {
	Kind          string  `json:"kind"`
	ResumeSeconds float64 `json:"resumeSeconds"` // from the kill until another host works on the task
	RepeatSeconds float64 `json:"repeatSeconds"` // from then until the task is further than before
	Met           bool    `json:"met"`
}

func (r *TaskResult) table() string {
	return columns(func(w io.Writer) {
		fmt.Fprintf(w, "task\tresumes after (target %d s)\trepeats (target %d s)\ttargets met\t\n", resumeTarget, repeatTarget)
		for _, x := range r.Rounds {
			fmt.Fprintf(w, "%s\t%.1f s\t%.1f s\t%v\t\n", x.Kind, x.ResumeSeconds, x.RepeatSeconds, x.Met)
		}
	})
}

// RunTask flattens and rekeys a volume, and kills the host of each task halfway. An IOPS limit makes
// each task last at least cfg.Each, so that starting over would miss the target.
func RunTask(ctx context.Context, cfg Config) error {
	if err := cfg.defaults(); err != nil {
		return err
	}
	return cfg.within(ctx, func(dir string) (_ result, err error) {
		c, err := cluster.Start(ctx, cluster.Config{Bin: cfg.Bin, Dir: filepath.Join(dir, "c")})
		if err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, c.Close()) }()
		cfg.talk("filling the volume")
		fill := c.Command(ctx, "volume", "import", "base", "-", "--format", "raw", "--size", fmt.Sprint(cfg.SizeBytes))
		fill.Stdin = io.LimitReader(rand.NewChaCha8([32]byte{}), int64(cfg.SizeBytes))
		if out, err := fill.CombinedOutput(); err != nil {
			return nil, fmt.Errorf("cannot fill the volume: %w: %s", err, out)
		}
		if _, err := c.Cairn(ctx, "snapshot", "create", "base@s"); err != nil {
			return nil, err
		}
		r := &TaskResult{SizeBytes: cfg.SizeBytes}
		for round := range cfg.Rounds {
			if err := r.round(ctx, cfg, c, fmt.Sprint("clone", round)); err != nil {
				return nil, err
			}
		}
		return r, nil
	})
}

func (r *TaskResult) round(ctx context.Context, cfg Config, c *cluster.Cluster, clone string) error {
	iops := max(1, int(float64(cfg.SizeBytes>>20)/cfg.Each.Seconds())) // a request has 1 MiB
	for _, args := range [][]string{{"volume", "clone", "base@s", clone}, {"volume", "set", clone, "--iops", fmt.Sprint(iops)}} {
		if _, err := c.Cairn(ctx, args...); err != nil {
			return err
		}
	}
	for _, kind := range []string{"flatten", "rekey"} {
		cfg.talk("%s of %s", kind, clone)
		id, err := c.Cairn(ctx, "volume", kind, clone, "--detach")
		if err != nil {
			return err
		}
		x, err := loseTaskHost(ctx, c, strings.TrimSpace(id))
		if err != nil {
			return fmt.Errorf("%s: %w", kind, err)
		}
		x.Kind, x.Met = kind, x.ResumeSeconds <= resumeTarget && x.RepeatSeconds <= repeatTarget
		r.Rounds = append(r.Rounds, x)
		if err := c.WaitInSync(ctx, clone); err != nil {
			return err
		}
	}
	_, err := c.Cairn(ctx, "volume", "rm", clone, "--now")
	return err
}

// taskRow is the part of `cairn task show -o json` that the benchmark reads.
type taskRow struct {
	State, Reason, Host   string
	DoneBytes, TotalBytes uint64
}

// loseTaskHost kills the host of a task that is half done, and returns when the task has ended.
func loseTaskHost(ctx context.Context, c *cluster.Cluster, id string) (x TaskResume, err error) {
	await := func(what string, ok func(taskRow) bool) (t taskRow, err error) {
		err = cluster.Poll(ctx, 200*time.Millisecond, time.Hour, "the task "+what, func() (bool, error) {
			t = taskRow{}
			if err := c.Query(ctx, &t, "task", "show", id); err != nil || ok(t) {
				return true, err
			}
			if t.State == "done" || t.State == "failed" {
				return false, fmt.Errorf("the task is %s before it %s: %s", t.State, what, t.Reason)
			}
			return false, nil
		})
		return t, err
	}
	before, err := await("is half done", func(t taskRow) bool { return t.State == "running" && t.DoneBytes > t.TotalBytes/2 })
	if err != nil {
		return x, err
	}
	killed := time.Now()
	if err := errors.Join(c.Hold(before.Host), c.Kill(before.Host)); err != nil {
		return x, err
	}
	elsewhere := func(t taskRow) bool { return t.Host != before.Host }
	moved, err := await("moves", elsewhere)
	if err == nil { // a new attempt's first report resets the bytes
		_, err = await("resumes", func(t taskRow) bool { return t.DoneBytes < before.DoneBytes || t.DoneBytes != moved.DoneBytes })
	}
	resumed := time.Now()
	if err == nil {
		_, err = await("catches up", func(t taskRow) bool { return t.DoneBytes > before.DoneBytes })
	}
	x.ResumeSeconds, x.RepeatSeconds = resumed.Sub(killed).Seconds(), time.Since(resumed).Seconds()
	if err = errors.Join(err, c.Release(before.Host)); err == nil {
		_, err = await("ends", func(t taskRow) bool { return t.State == "done" })
	}
	return x, err
}
