// Package bench implements `cairn bench`. It measures a cairn cluster against the alternatives, on
// the same machine and file system and in the same run.
//
// The benchmarks run the same fio jobs on each server (a "side") in interleaved rounds, and report
// medians, CPU time per I/O and the write stall when a server dies. Others cover stores, backups
// and VMs. Correctness is left to chaos/check.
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

// Config holds the options that all benchmarks share. Zero fields get the defaults in parentheses.
type Config struct {
	Bin       string        // the cairn binary
	Dir       string        // parent of the disks' temporary directory, which is removed at the end (TMPDIR)
	Out       io.Writer     // the result
	Talk      io.Writer     // progress (none)
	JSON      bool          // the result as JSON instead of a table
	Rounds    int           // rounds of every job on every side; medians are shown (3)
	Each      time.Duration // length of one run of one job (5 s)
	SizeBytes uint64        // size of the disks (1 GiB)
}

// packages maps the programs that benchmarks need to their Debian packages.
var packages = map[string]string{"fio": "fio", "qemu-nbd": "qemu-utils", "nbdkit": "nbdkit", "restic": "restic",
	"qemu-system-x86_64": "qemu-system-x86", "qemu-storage-daemon": "qemu-system-common", "mkfs.ext4": "e2fsprogs", "nbdfuse": "libnbd-bin"}

// defaults fills in the zero fields and checks that the programs are installed.
func (c *Config) defaults(programs ...string) error {
	c.Talk = cmp.Or(c.Talk, io.Discard)
	c.Rounds, c.Each, c.SizeBytes = cmp.Or(c.Rounds, 3), cmp.Or(c.Each, 5*time.Second), cmp.Or(c.SizeBytes, 1<<30)
	for _, p := range programs {
		if _, err := exec.LookPath(p); err != nil {
			return fmt.Errorf("the benchmark needs %s; install it with `apt-get install %s`", p, packages[p])
		}
	}
	return nil
}

func (c *Config) talk(format string, args ...any) { fmt.Fprintf(c.Talk, format+"\n", args...) }

// result is a benchmark's result, printed as JSON or as a table.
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

// within runs a benchmark in a temporary directory and prints its result. It leaves no process or
// file behind. A missed target is part of the result, not an error.
func (c *Config) within(ctx context.Context, measure func(dir string) (result, error)) (err error) {
	dir, err := os.MkdirTemp(c.Dir, "cairn-bench-")
	if err != nil {
		return fmt.Errorf("cannot create the benchmark's directory: %w", err)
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

// columns formats tab-terminated cells as a right-aligned table.
func columns(write func(w io.Writer)) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', tabwriter.AlignRight)
	write(w)
	_ = w.Flush() // a strings.Builder cannot fail
	return b.String()
}

// bench is a benchmark of several servers in progress.
type bench struct {
	cfg      Config
	samples  map[string][][]sample // of each job, by side
	fullCost bool                  // see runAtFullCost
}

// run runs a job on a side for d, or once over the whole disk if d is zero.
func (b *bench) run(ctx context.Context, j job, s side, d time.Duration) (sample, error) {
	if b.fullCost {
		return runAtFullCost(ctx, j, s, b.cfg.SizeBytes, d)
	}
	return runFio(ctx, j, s, b.cfg.SizeBytes, d)
}

// rounds fills all sides, so that no reads hit holes, and runs every job on each side in turn, so
// that background load affects all sides alike. The order changes every round.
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
			if _, err := b.run(ctx, j, s, 0); err != nil {
				return fmt.Errorf("%s: %w", s.label(), err)
			}
		}
	}
	return nil
}

func (b *bench) turns(ctx context.Context, sides []side, jobs []job) error {
	return b.interleave(jobs, len(sides), func(j job, k int) (sample, error) {
		s, err := b.run(ctx, j, sides[k], b.cfg.Each)
		return s, labelled(sides[k].label(), err)
	})
}

// labelled says where an error occurred. It returns nil for nil.
func labelled(label string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", label, err)
}

// interleave collects the samples of all rounds. run runs a job on side k.
func (b *bench) interleave(jobs []job, sides int, run func(j job, k int) (sample, error)) error {
	b.samples = map[string][][]sample{}
	for round := range b.cfg.Rounds {
		for _, j := range jobs {
			b.cfg.talk("round %d of %d: %s", round+1, b.cfg.Rounds, j.name)
			if round == 0 {
				b.samples[j.name] = make([][]sample, sides)
			}
			for _, k := range order(sides, round) {
				if err := b.settle(); err != nil {
					return err
				}
				s, err := run(j, k)
				if err != nil {
					return err
				}
				b.samples[j.name][k] = append(b.samples[j.name][k], s)
			}
		}
	}
	return nil
}

// order returns the order of the sides in a round. Every other round is reversed: a run is affected
// by the previous one (by a throttled disk, for example), and rotation alone would keep the same
// neighbours.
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

// settle writes back the dirty pages of the last run, which would otherwise slow the next one.
func (b *bench) settle() error { return syncFileSystem(b.cfg.parentDir()) }

func (c *Config) parentDir() string { return cmp.Or(c.Dir, os.TempDir()) }

func syncFileSystem(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(os.NewSyscallError("syncfs", unix.Syncfs(int(d.Fd()))), d.Close())
}
