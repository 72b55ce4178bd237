// This file measures how soon a task resumes after its host is lost, and how much work it repeats.

package bench

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/meta/state"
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

// TaskResume is what the loss of its host has cost one task. A task reports its progress every 2 seconds, which limits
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

// taskBench is the task benchmark in progress.
type taskBench struct {
	TaskResult
	cfg Config
	c   *cluster.Cluster
	web *taskServer
	sum []byte // SHA-256 of the data in every volume
}

// benchTask is a task to interrupt.
type benchTask struct {
	result  string // the volume that it writes, if any
	command []string
}

// RunTask runs a task of each kind, and kills their host halfway. Limits make each task last at least
// cfg.Each, so that starting over would miss the target.
func RunTask(ctx context.Context, cfg Config) error {
	if err := cfg.defaults(); err != nil {
		return err
	}
	return cfg.within(ctx, func(dir string) (_ result, err error) {
		b := &taskBench{SizeBytes: cfg.SizeBytes, cfg: cfg}
		if b.web, err = startTaskServer(dir, filepath.Join(dir, "image.raw")); err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, b.web.stop()) }()
		if b.c, err = cluster.Start(ctx, cluster.Config{Bin: cfg.Bin, Dir: filepath.Join(dir, "c")}); err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, b.c.Close()) }()
		err = b.prepare(ctx)
		for round := 0; round < cfg.Rounds && err == nil; round++ {
			err = b.round(ctx, round)
		}
		return &b.TaskResult, err
	})
}

func (b *taskBench) run(ctx context.Context, commands ...[]string) error {
	for _, args := range commands {
		if _, err := b.c.CairnWithin(ctx, time.Hour, args...); err != nil {
			return err
		}
	}
	return nil
}

// prepare creates the image, and the volume "base" with a snapshot and a backup.
func (b *taskBench) prepare(ctx context.Context) error {
	b.cfg.talk("filling the volume")
	f, err := os.Create(b.web.image)
	if err != nil {
		return err
	}
	sum := sha256.New()
	_, err = io.CopyN(io.MultiWriter(f, sum), rand.NewChaCha8([32]byte{}), int64(b.cfg.SizeBytes))
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	b.sum = sum.Sum(nil)
	if err := b.addRepository(ctx, "source"); err != nil {
		return err
	}
	return b.run(ctx, []string{"volume", "import", "base", b.web.image}, []string{"snapshot", "create", "base@s"}, []string{"backup", "create", "base", "repo:source"})
}

func (b *taskBench) addRepository(ctx context.Context, name string) error {
	add := b.c.Command(ctx, "repo", "add", name, "s3://bucket/"+name, "--hosts", "all", "--no-encrypt")
	add.Env = append(slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "AWS_") }),
		"AWS_ENDPOINT_URL="+b.web.url, "AWS_REGION=us-east-1", "AWS_ACCESS_KEY_ID=bench", "AWS_SECRET_ACCESS_KEY=bench",
		"AWS_CONFIG_FILE="+os.DevNull, "AWS_SHARED_CREDENTIALS_FILE="+os.DevNull)
	if out, err := add.CombinedOutput(); err != nil {
		return fmt.Errorf("cannot add a repository: %w: %s", err, out)
	}
	return nil
}

// round needs two losses, because a host runs only four tasks at a time.
func (b *taskBench) round(ctx context.Context, round int) error {
	target := fmt.Sprint("target", round)
	if err := errors.Join(b.addRepository(ctx, target), b.run(ctx, []string{"volume", "clone", "base@s", "clone"})); err != nil {
		return err
	}
	for _, tasks := range [][]benchTask{{
		{"", []string{"backup", "create", "base", "repo:" + target}},
		{"restored", []string{"backup", "restore", "repo:source", "base", "restored"}},
		{"imported", []string{"volume", "import", "imported", b.web.url + "/image"}},
		{"clone", []string{"volume", "flatten", "clone"}},
	}, {
		{"clone", []string{"volume", "rekey", "clone"}},
	}} {
		if err := b.interrupt(ctx, tasks); err != nil {
			return err
		}
	}
	return b.run(ctx, []string{"volume", "rm", "clone", "--now"}, []string{"volume", "rm", "restored", "--now"}, []string{"volume", "rm", "imported", "--now"})
}

// limit makes the tasks last cfg.Each, or lets them run at full speed.
func (b *taskBench) limit(ctx context.Context, slow bool) error {
	iops, perMiB := 0, time.Duration(0)
	if slow {
		iops = max(1, int(float64(b.cfg.SizeBytes>>20)/b.cfg.Each.Seconds())) // a request has 1 MiB
		perMiB = time.Second / time.Duration(iops)
	}
	b.web.slowDown(perMiB)
	return b.run(ctx, []string{"volume", "set", "clone", "--iops", fmt.Sprint(iops)})
}

// interrupt runs tasks on one host, kills it when they are half done, and checks their results.
func (b *taskBench) interrupt(ctx context.Context, tasks []benchTask) error {
	if err := b.limit(ctx, true); err != nil {
		return err
	}
	ids, err := b.startTogether(ctx, tasks)
	if err != nil {
		return err
	}
	before, err := b.await(ctx, ids, "half done", func(_ int, t taskRow) bool { return t.State == "running" && t.DoneBytes > t.TotalBytes/2 })
	if err != nil {
		return err
	}
	costs, err := b.loseHost(ctx, ids, before)
	if err = errors.Join(err, b.c.Release(before[0].Host), b.limit(ctx, false)); err != nil {
		return err
	}
	b.Rounds = append(b.Rounds, costs...)
	if _, err := b.await(ctx, ids, "done", func(_ int, t taskRow) bool { return t.State == "done" }); err != nil {
		return err
	}
	for _, t := range tasks {
		if t.result != "" {
			err = errors.Join(err, b.c.WaitInSync(ctx, t.result), b.checkVolume(ctx, t.result))
		}
	}
	return err
}

func (b *taskBench) checkVolume(ctx context.Context, name string) error {
	sum, export := sha256.New(), b.c.Command(ctx, "volume", "export", name, "-")
	export.Stdout = sum
	if err := export.Run(); err != nil {
		return fmt.Errorf("cannot export volume %s: %w", name, err)
	}
	if !bytes.Equal(sum.Sum(nil), b.sum) {
		return fmt.Errorf("volume %s has the wrong data after its task has resumed", name)
	}
	return nil
}

func (b *taskBench) start(ctx context.Context, tasks []benchTask) (ids []uint64, err error) {
	for _, t := range tasks {
		out, err := b.c.Cairn(ctx, append(t.command, "--detach")...)
		if err != nil {
			return nil, err
		}
		id, err := strconv.ParseUint(strings.TrimSpace(out), 10, 64)
		if err != nil {
			return nil, fmt.Errorf("%v did not print the id of a task: %w", t.command, err)
		}
		ids = append(ids, id)
	}
	return ids, nil
}

// startTogether starts tasks on one host. The leader would spread them, so imports that get no answer
// take up the other hosts meanwhile.
func (b *taskBench) startTogether(ctx context.Context, tasks []benchTask) ([]uint64, error) {
	if len(tasks) == 1 {
		return b.start(ctx, tasks)
	}
	hosts, err := b.c.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	fillers := make([]benchTask, len(hosts)*state.TasksPerHost)
	for i := range fillers {
		fillers[i].command = []string{"volume", "import", fmt.Sprint("filler", i), b.web.url + "/stalled"}
	}
	running := func(tasks []benchTask) ([]uint64, []taskRow, error) {
		ids, err := b.start(ctx, tasks)
		if err != nil {
			return nil, nil, err
		}
		rows, err := b.await(ctx, ids, "running", func(_ int, t taskRow) bool { return t.State == "running" })
		return ids, rows, err
	}
	_, rows, err := running(fillers)
	if err != nil {
		return nil, err
	}
	cancels := map[bool][][]string{} // by whether the filler is on the chosen host
	for _, t := range rows {
		chosen := t.Host == rows[0].Host
		cancels[chosen] = append(cancels[chosen], []string{"task", "cancel", fmt.Sprint(t.ID)})
	}
	if err := b.run(ctx, cancels[true]...); err != nil {
		return nil, err
	}
	ids, _, err := running(tasks)
	return ids, errors.Join(err, b.run(ctx, cancels[false]...))
}

// taskRow is the part of `cairn task ls -o json` that the benchmark reads.
type taskRow struct {
	ID                        uint64
	Kind, State, Reason, Host string
	DoneBytes, TotalBytes     uint64
}

// await polls tasks until ok accepts all of them at once, and returns their rows.
func (b *taskBench) await(ctx context.Context, ids []uint64, what string, ok func(i int, t taskRow) bool) (rows []taskRow, err error) {
	err = cluster.Poll(ctx, 200*time.Millisecond, time.Hour, "the tasks are "+what, func() (bool, error) {
		rows = nil
		if err := b.c.Query(ctx, &rows, "task", "ls"); err != nil {
			return false, err
		}
		rows = slices.DeleteFunc(rows, func(t taskRow) bool { return !slices.Contains(ids, t.ID) })
		all := len(rows) == len(ids)
		for i, t := range rows {
			if ok(i, t) {
				continue
			}
			if all = false; t.State == "done" || t.State == "failed" {
				return false, fmt.Errorf("the %s is %s before all tasks are %s (a longer --each may help): %s", t.Kind, t.State, what, t.Reason)
			}
		}
		return all, nil
	})
	return rows, err
}

// loseHost kills the host of the tasks, and returns when each is further than before.
func (b *taskBench) loseHost(ctx context.Context, ids []uint64, before []taskRow) ([]TaskResume, error) {
	host := before[0].Host
	if slices.ContainsFunc(before, func(t taskRow) bool { return t.Host != host }) {
		return nil, fmt.Errorf("the tasks are not on the same host: %+v", before)
	}
	b.cfg.talk("killing %s", host)
	killed := time.Now()
	if err := errors.Join(b.c.Hold(host), b.c.Kill(host)); err != nil {
		return nil, err
	}
	costs := make([]TaskResume, len(ids))
	_, err := b.await(ctx, ids, "further than before", func(i int, t taskRow) bool {
		x, since := &costs[i], time.Since(killed).Seconds()
		if t.Host == host {
			before[i] = t // a last report may have been on its way
			return false
		}
		if x.ResumeSeconds == 0 && t.DoneBytes != before[i].DoneBytes { // a new attempt's first report resets the bytes
			x.ResumeSeconds = since
		}
		if x.Kind == "" && t.DoneBytes > before[i].DoneBytes {
			x.Kind, x.RepeatSeconds = t.Kind, since-x.ResumeSeconds
			x.Met = x.ResumeSeconds <= resumeTarget && x.RepeatSeconds <= repeatTarget
		}
		return x.Kind != ""
	})
	return costs, err
}
