// Package bench measures a cairn cluster beside what a user would pick instead,
// on the same machine and file system, in one go.
//
// Duty: interleaved runs of the same fio jobs on both sides, medians, processor
// time per I/O, the write stall at a server's death, and the table of it all.
// Layer: F5. It judges no correctness: chaos/check does.
package bench

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"golang.org/x/sys/unix"
)

// Config says what to measure. Zero fields get the defaults named.
type Config struct {
	Bin       string        // the cairn binary
	Dir       string        // where the disks of both sides live; empty: a fresh directory of TMPDIR, removed at the end
	Out       io.Writer     // the result
	Talk      io.Writer     // progress (none)
	JSON      bool          // the result as JSON instead of a table
	Rounds    int           // rounds of every job on every side; medians are shown (3)
	Each      time.Duration // length of one run of one job (5 s)
	SizeBytes uint64        // size of the disks (1 GiB)
}

// packages are the programs that benchmarks may need, and what brings them.
var packages = map[string]string{"fio": "fio", "qemu-nbd": "qemu-utils", "nbdkit": "nbdkit"}

// defaults fills in what is not given, and looks for the programs that are needed.
func (c *Config) defaults(programs ...string) error {
	c.Talk = cmp.Or(c.Talk, io.Discard)
	c.Rounds, c.Each, c.SizeBytes = cmp.Or(c.Rounds, 3), cmp.Or(c.Each, 5*time.Second), cmp.Or(c.SizeBytes, 1<<30)
	for _, p := range programs {
		if _, err := exec.LookPath(p); err != nil {
			return fmt.Errorf("the benchmark needs %s: `apt-get install %s` brings it", p, packages[p])
		}
	}
	return nil
}

func (c *Config) talk(format string, args ...any) { fmt.Fprintf(c.Talk, format+"\n", args...) }

// result is what a benchmark gives: JSON by its fields, or a table for people.
type result interface{ table() string }

func (c *Config) show(r result) error {
	if c.JSON {
		enc := json.NewEncoder(c.Out)
		enc.SetIndent("", "  ")
		return enc.Encode(r)
	}
	_, err := io.WriteString(c.Out, r.table())
	return err
}

// within runs a benchmark with a directory of its own, and shows its result. Nothing is
// left running, and no file. A missed target is part of the result, not an error.
func (c *Config) within(ctx context.Context, measure func(dir string) (result, error)) (err error) {
	dir, err := os.MkdirTemp(c.Dir, "cairn-bench-")
	if err != nil {
		return fmt.Errorf("no directory for the benchmark: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	r, err := measure(dir)
	if ctx.Err() != nil {
		return fmt.Errorf("the benchmark was interrupted: %w", ctx.Err())
	}
	if err != nil {
		return err
	}
	return c.show(r)
}

// columns are lines of a table whose cells end with a tab; figures stand to the right.
func columns(write func(w io.Writer)) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', tabwriter.AlignRight)
	write(w)
	_ = w.Flush() // memory takes everything
	return b.String()
}

// bench is a benchmark of several servers in progress.
type bench struct {
	cfg     Config
	samples map[string][][]sample // of each job, by side
}

// rounds fills all sides, so that none serves holes, and runs every job on them in turn, so
// that whatever else the machine does falls on all; who goes first changes every round.
func (b *bench) rounds(ctx context.Context, sides []side, jobs []job) error {
	if err := b.fill(ctx, sides, jobs); err != nil {
		return err
	}
	return b.turns(ctx, sides, jobs)
}

func (b *bench) fill(ctx context.Context, sides []side, jobs []job) error {
	fills := []job{fill}
	if len(diskSizes(b.cfg.SizeBytes, jobs)) > 1 {
		fills = append(fills, fill)
		fills[1].several = true
	}
	for _, s := range sides {
		b.cfg.talk("filling %s", s.label())
		for _, j := range fills {
			if _, err := runFio(ctx, j, s, b.cfg.SizeBytes, 0); err != nil {
				return fmt.Errorf("%s: %w", s.label(), err)
			}
		}
	}
	return nil
}

func (b *bench) turns(ctx context.Context, sides []side, jobs []job) error {
	b.samples = map[string][][]sample{}
	for round := range b.cfg.Rounds {
		for _, j := range jobs {
			b.cfg.talk("round %d of %d: %s", round+1, b.cfg.Rounds, j.name)
			if round == 0 {
				b.samples[j.name] = make([][]sample, len(sides))
			}
			for _, k := range order(len(sides), round) {
				if err := b.settle(); err != nil {
					return err
				}
				s, err := runFio(ctx, j, sides[k], b.cfg.SizeBytes, b.cfg.Each)
				if err != nil {
					return fmt.Errorf("%s: %w", sides[k].label(), err)
				}
				b.samples[j.name][k] = append(b.samples[j.name][k], s)
			}
		}
	}
	return nil
}

// order is that of the sides in a round. Every other one goes backwards: a run inherits from the
// one before it, a throttled disk for one, and rotation alone would keep the neighbours.
func order(sides, round int) []int {
	ks := make([]int, sides)
	for i := range ks {
		ks[i] = (i + round/2) % sides
	}
	if round%2 == 1 {
		slices.Reverse(ks)
	}
	return ks
}

// settle writes out what the last run has left in the page cache: the next would pay for it.
func (b *bench) settle() error {
	d, err := os.Open(cmp.Or(b.cfg.Dir, os.TempDir()))
	if err != nil {
		return err
	}
	return errors.Join(os.NewSyscallError("syncfs", unix.Syncfs(int(d.Fd()))), d.Close())
}
