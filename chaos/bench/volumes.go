// This file implements the main benchmark, which compares a volume with qemu-nbd and other storage.

package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// jobs are what a round measures, in this order. Their targets are relative to qemu-nbd, and apply if the floor
// is not measured. None asks for more than floorTarget does: qemu-nbd has one copy and neither checksums nor
// encryption, and on one disk the floor reaches only 4.2 times its rate in deep 4k reads, 0.8 times in 1M writes
// and 3.4 times in 1M reads.
var jobs = []job{
	{name: "4k random write, depth 32", rw: "randwrite", block: "4k", depth: 32, target: 2},
	{name: "4k random read, depth 32", rw: "randread", block: "4k", depth: 32, target: 3.8},
	{name: "4k random write, depth 1", rw: "randwrite", block: "4k", depth: 1, target: 0.8},
	{name: "4k write + flush, depth 1", rw: "randwrite", block: "4k", depth: 1, fsync: true, target: 0.8},
	{name: "4k random read, depth 1", rw: "randread", block: "4k", depth: 1, target: 2.5},
	{name: "4k 70 % read, depth 32", rw: "randrw", block: "4k", depth: 32},
	{name: "4k write, 4 disks, depth 8", rw: "randwrite", block: "4k", depth: 8, several: true},
	{name: "64k random write, depth 8", rw: "randwrite", block: "64k", depth: 8, once: true},
	{name: "64k random read, depth 8", rw: "randread", block: "64k", depth: 8},
	{name: "1M write, depth 4", rw: "write", block: "1M", depth: 4, target: 0.7, once: true},
	{name: "1M read, depth 4", rw: "read", block: "1M", depth: 4, target: 3},
}

// Others lists the optional sides, in addition to a default cluster and qemu-nbd: a cluster without
// TLS, a degraded cluster, third-party storage, and three sides that show the machine's limits.
var Others = []string{"insecure", "degraded", "nbdkit", "ceph", "mirror", "null", "floor"}

// VolumesConfig configures Run.
type VolumesConfig struct {
	Config
	Beside []string // of Others
	Only   string   // jobs with this in their name
}

// floorTarget is the minimum ratio of IOPS to the floor's, in every job.
const floorTarget = 0.9

// stallTargetMs is the longest write a server's death may cost.
const stallTargetMs = 500

// Result is what `cairn bench -o json` prints; names and units are stable.
type Result struct {
	SizeBytes uint64      `json:"sizeBytes"`
	Rounds    int         `json:"rounds"`
	RunS      float64     `json:"runSeconds"`
	Reference string      `json:"reference"`
	Others    []string    `json:"others"`
	Jobs      []JobResult `json:"jobs"`
	Kill      KillResult  `json:"kill"`
}

// JobResult compares all sides in one job.
type JobResult struct {
	Name      string        `json:"name"`
	Cairn     Figures       `json:"cairn"`
	Reference Figures       `json:"reference"`
	Ratio     float64       `json:"ratio"`            // median of the rounds' ratios of IOPerS
	Target    float64       `json:"target,omitempty"` // the smallest good ratio; none when absent
	Met       bool          `json:"met"`              // true when there is no target
	Others    []OtherResult `json:"others"`           // in the order of Result.Others

	// Like Ratio and Target, but relative to the floor. Absent if that was not measured.
	FloorRatio  float64 `json:"floorRatio,omitempty"`
	FloorTarget float64 `json:"floorTarget,omitempty"`
}

// OtherResult is one job on one of the others.
type OtherResult struct {
	Figures Figures `json:"figures"`
	Ratio   float64 `json:"ratio"` // to the reference
}

// KillResult is the cost of a chunk server's kill -9 to a writer.
type KillResult struct {
	LongestWriteMs float64   `json:"longestWriteMs"` // median over the kills
	EachMs         []float64 `json:"eachMs"`
	WithoutAKillMs float64   `json:"withoutAKillMs"` // median of the longest write of runs without one
	TargetBelowMs  float64   `json:"targetBelowMs"`
	Met            bool      `json:"met"` // every kill stayed below the target
}

// volumes is a run of `cairn bench`.
type volumes struct {
	bench
	jobs   []job
	others []string
	calm   []float64 // longest write of each run without a kill, ms
	stalls []float64 // longest write of each run with a kill, ms
}

// Run compares a cluster with qemu-nbd and others, and measures the write stall when a server dies.
func Run(ctx context.Context, cfg VolumesConfig) error {
	if err := cfg.defaults("fio", "qemu-nbd"); err != nil {
		return err
	}
	selected, err := selectJobs(jobs, cfg.Only)
	if err != nil {
		return err
	}
	v := &volumes{cfg: cfg.Config, fullCost: true, jobs: selected}
	for _, name := range cfg.Beside {
		if !slices.Contains(Others, name) {
			return status.Errorf(status.Invalid, "cannot compare cairn with %q; choose from %s", name, strings.Join(Others, ", "))
		}
		if _, err := exec.LookPath(floorProgram(cfg.Bin)); name == "floor" && err != nil {
			return status.Errorf(status.NotFound, "%s is missing: it is not packaged, so run `make bench` in cairn's source tree", floorProgram(cfg.Bin))
		}
		if lacks := missing(name); lacks != "" {
			cfg.talk("skipping %s: it is not installed (`apt-get install %s`)", name, lacks)
		} else {
			v.others = append(v.others, name)
		}
	}
	return cfg.within(ctx, func(dir string) (result, error) {
		if err := v.measure(ctx, dir); err != nil {
			return nil, err
		}
		return v.result(), nil
	})
}

// missing returns the packages that a side needs and that are not installed.
func missing(other string) string {
	var lacks []string
	for _, p := range map[string][]string{"nbdkit": {"nbdkit"}, "mirror": {"nbdkit"}, "null": {"nbdkit"}, "ceph": {"ceph-mon", "ceph-osd"}}[other] {
		if _, err := exec.LookPath(p); err != nil {
			lacks = append(lacks, p)
		}
	}
	return strings.Join(lacks, " ")
}

func (v *volumes) measure(ctx context.Context, dir string) (err error) {
	var sides []side
	defer func() {
		for _, s := range sides {
			err = errors.Join(err, s.close())
		}
	}()
	for _, name := range append([]string{"cairn", "qemu-nbd"}, v.others...) {
		v.cfg.talk("starting %s", name)
		s, err := v.start(ctx, name, filepath.Join(dir, name))
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		sides = append(sides, s)
	}
	if err := v.fill(ctx, sides, v.jobs); err != nil {
		return err
	}
	for _, s := range sides {
		if c, ok := s.(*cairnSide); ok && c.name == "degraded" {
			if err := errors.Join(c.Hold(victimHost), c.Kill(victimHost)); err != nil {
				return err
			}
		}
	}
	if err := v.turns(ctx, sides, v.jobs); err != nil {
		return err
	}
	for round := range v.cfg.Rounds {
		v.cfg.talk("kill -9 of %s, %d of %d", victimHost, round+1, v.cfg.Rounds)
		if err := v.killRound(ctx, sides[0].(*cairnSide)); err != nil {
			return err
		}
	}
	return nil
}

func (v *volumes) start(ctx context.Context, name, dir string) (side, error) {
	sizes := diskSizes(v.cfg.SizeBytes, v.jobs)
	switch name {
	case "qemu-nbd":
		return startExporters(ctx, name, dir, sizes, qemuNBD)
	case "nbdkit":
		return startExporters(ctx, name, dir, sizes, nbdkitFile)
	case "null":
		return startExporters(ctx, name, dir, sizes, nbdkitNull)
	case "mirror":
		return startMirror(ctx, dir, sizes)
	case "floor":
		return startFloor(ctx, floorProgram(v.cfg.Bin), dir, sizes)
	case "ceph":
		return startCeph(ctx, dir, sizes)
	case "insecure":
		return startCairn(ctx, v.cfg, dir, twin{name: name, args: []string{"--insecure"}}, sizes...)
	}
	return startCairn(ctx, v.cfg, dir, twin{name: name}, sizes...)
}

// killJob is the load during a kill. Its depth is high enough that some write sees a stall, and low
// enough that queueing does not look like one.
var killJob = job{name: "random write, depth 4", rw: "randwrite", block: "4k", depth: 4}

// killAfter is how long the load runs before the kill, within a run of killFor.
const (
	killAfter = time.Second
	killFor   = 4 * time.Second
)

// catchUpMaxWait limits the killed server's restart and resync.
const catchUpMaxWait = 2 * time.Minute

// killRound measures the longest write without a kill, then with one, and
// waits until the killed server is in-sync again.
func (v *volumes) killRound(ctx context.Context, c *cairnSide) (err error) {
	args := killJob.args(c, v.cfg.SizeBytes, killFor)
	calm, _, err := fio(ctx, killJob, args...)
	if err != nil {
		return err
	}
	if err := c.Hold(victimHost); err != nil {
		return err
	}
	killed := make(chan error, 1)
	timer := time.AfterFunc(killAfter, func() { killed <- c.Kill(victimHost) })
	broken, _, err := fio(ctx, killJob, args...)
	if !timer.Stop() {
		err = errors.Join(err, <-killed)
	}
	if err = errors.Join(err, c.Release(victimHost)); err != nil {
		return err
	}
	v.calm, v.stalls = append(v.calm, calm.Lat.MaxNs/1e6), append(v.stalls, broken.Lat.MaxNs/1e6)
	ctx, cancel := context.WithTimeout(ctx, catchUpMaxWait)
	defer cancel()
	return c.WaitInSync(ctx, volumeName)
}

func (v *volumes) result() *Result {
	r := &Result{SizeBytes: v.cfg.SizeBytes, Rounds: v.cfg.Rounds, RunS: v.cfg.Each.Seconds(), Reference: "qemu-nbd on one raw file", Others: append([]string{}, v.others...)}
	for _, j := range v.jobs {
		cairn, reference := v.samples[j.name][0], v.samples[j.name][1]
		x := JobResult{Name: j.name, Cairn: figures(cairn), Reference: figures(reference), Ratio: ratioOf(cairn, reference, sample.ioPerS), Target: j.target, Others: []OtherResult{}}
		x.Met = x.Ratio >= j.target
		for _, other := range v.samples[j.name][2:] {
			x.Others = append(x.Others, OtherResult{figures(other), ratioOf(other, reference, sample.ioPerS)})
		}
		if i := slices.Index(v.others, "floor"); i >= 0 {
			x.FloorRatio, x.FloorTarget = ratioOf(cairn, v.samples[j.name][2+i], sample.ioPerS), floorTarget
		}
		r.Jobs = append(r.Jobs, x)
	}
	r.Kill = KillResult{LongestWriteMs: median(v.stalls), EachMs: v.stalls, WithoutAKillMs: median(v.calm), TargetBelowMs: stallTargetMs, Met: slices.Max(v.stalls) < stallTargetMs}
	return r
}

func (r *Result) table() string {
	return fmt.Sprintf("cairn with 3 replicas and TLS against %s, same machine and file system, %d MiB, medians of %d rounds of %g s\n\n",
		r.Reference, r.SizeBytes>>20, r.Rounds, r.RunS) +
		columns(func(w io.Writer) {
			fmt.Fprintf(w, "%-*s\tIOPS\tp99 µs\tCPU µs\tfio µs\tlater µs\tdisk KiB\tratio\t÷ floor\ttarget\t\t\n", nameWidth, "")
			row := func(name string, f Figures, ratio float64, verdict string) {
				fmt.Fprintf(w, "%-*s\t%s\t%.1f\t%.1f\t%.2f\t%s\t\n", nameWidth, name, f, f.HousekeepingCPUUs, f.DiskKiB, ratio, verdict)
			}
			for _, j := range r.Jobs {
				row(j.Name, j.Cairn, j.Ratio, j.verdict())
				row("  qemu-nbd", j.Reference, 1, "\t\t")
				for i, o := range j.Others {
					row("  "+cmp.Or(otherLabels[r.Others[i]], r.Others[i]), o.Figures, o.Ratio, "\t\t")
				}
			}
		}) +
		fmt.Sprintf("\nkill -9 of a chunk server, 4k random write at depth 4: longest write %.0f ms (each: %s), %.0f ms without a kill; target < %d ms: %s\n"+
			"CPU µs: per I/O, over all server processes of a side; fio µs: client CPU per I/O; ratio: IOPS ÷ qemu-nbd's.\n"+
			"later µs: CPU per I/O for housekeeping after the run; disk KiB: written per I/O, including that housekeeping.\n",
			r.Kill.LongestWriteMs, list(r.Kill.EachMs), r.Kill.WithoutAKillMs, stallTargetMs, met(r.Kill.Met))
}

// verdict returns three table cells. The target is relative to the floor if that was measured.
func (j JobResult) verdict() string {
	if j.FloorRatio == 0 {
		return "-\t" + verdict("≥", j.Target, j.Met)
	}
	return fmt.Sprintf("%.2f\t%s", j.FloorRatio, verdict("≥", j.FloorTarget, j.FloorRatio >= j.FloorTarget))
}

var otherLabels = map[string]string{"insecure": "cairn without TLS", "degraded": "cairn, degraded", "ceph": "Ceph, 3 replicas",
	"mirror": "QEMU 3-way mirror", "null": "null server (no data)"}
