// This file measures builds of cairn and the floor under the conditions of a production cluster.
// docs/dev/measurements.md describes those conditions.

package bench

import (
	"context"
	"fmt"
	"io"
	"math"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testbed"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// The disks of each side. Jobs that would change each other's conditions use different ones.
const (
	randomDisk = iota // sparse in a cluster, as in span.go
	readDisk          // likewise, but never overwritten: a store finds recent writes without its index pages
	neighbourDisk
	streamDisk
	scanDisk
	postgresDisk
)

var productionJobs = []job{
	{name: "4k random write, depth 32", rw: "randwrite", block: "4k", depth: 32},
	{name: "4k random write, depth 1", rw: "randwrite", block: "4k", depth: 1},
	{name: "4k write + flush, depth 1", rw: "randwrite", block: "4k", depth: 1, fsync: true},
	{name: "64k random write, depth 8", rw: "randwrite", block: "64k", depth: 8, disk: streamDisk, once: true},
	{name: "1M write, depth 4", rw: "write", block: "1M", depth: 4, disk: streamDisk, once: true},
	{name: "4k random read, depth 32", rw: "randread", block: "4k", depth: 32, disk: readDisk},
	{name: "4k random read, depth 1", rw: "randread", block: "4k", depth: 1, disk: readDisk},
	{name: "1M read, depth 4", rw: "read", block: "1M", depth: 4, disk: scanDisk},
	{name: "pgbench, 8 clients", depth: 8, disk: postgresDisk},
}

const (
	maxDisksPerHost = 8
	maxDelay        = 20 * time.Millisecond
)

// ProductionConfig holds the options of RunProduction.
type ProductionConfig struct {
	Config
	Programs      []string      // other builds of cairn
	Only          string        // jobs with this in their name
	Disks         int           // of each host
	Delay         time.Duration // added to a round trip
	NeighbourRate int           // commits that the neighbour attempts each second; 0: it is idle
}

// productionResult is what `cairn bench production -o json` prints.
type productionResult struct {
	SizeBytes     uint64           `json:"sizeBytes"`
	Rounds        int              `json:"rounds"`
	RunS          float64          `json:"runSeconds"`
	Disks         int              `json:"disksPerHost"`
	DelayMs       float64          `json:"delayMs"`
	RoundTripMs   float64          `json:"roundTripMs"` // measured without load
	NeighbourRate int              `json:"neighbourCommitsPerSecond"`
	Sides         []productionSide `json:"sides"` // this build first
	Jobs          []productionJob  `json:"jobs"`
}

type productionSide struct {
	Name      string  `json:"name"`
	MeanRatio float64 `json:"meanRatio,omitempty"` // geometric, of the fio jobs
	// These describe a cluster's randomDisk and readDisk.
	Stores       int     `json:"stores,omitempty"`
	SharedStores int     `json:"storesSharedWithNeighbour,omitempty"`
	IndexCached  float64 `json:"indexCached,omitempty"`
}

type productionJob struct {
	Name  string              `json:"name"`
	Sides []productionFigures `json:"sides"` // in the order of productionResult.Sides
}

type productionFigures struct {
	Figures
	ReadKiB     float64 `json:"diskReadKiBPerIO"`
	IndexMisses float64 `json:"indexMissesPerIO"` // on the volume's host
	Neighbour   Commits `json:"neighbour"`
	Ratio       float64 `json:"ratio"`    // median of the per-round IOPS ratios, this build ÷ this side
	CPURatio    float64 `json:"cpuRatio"` // likewise for server CPU per I/O
}

// production is a run of RunProduction.
type production struct {
	ProductionConfig
	jobs     []job
	postgres postgres // each side starts a copy
	bed      *testbed.Bed
	sides    []*contender
}

// RunProduction compares this build with others and with the floor, on block devices, across a network
// with a delay and beside a busy neighbour. It needs root, and must run in a cell (chaos/rig/cell).
func RunProduction(ctx context.Context, cfg ProductionConfig) error {
	p := &production{ProductionConfig: cfg}
	if err := p.check(); err != nil {
		return err
	}
	builds, err := p.builds(p.Programs)
	if err != nil {
		return err
	}
	return p.onTestbed(ctx, p.Delay, func(bed *testbed.Bed) error {
		p.bed = bed
		roundTrip, err := bed.MeasureRoundTrip()
		if err != nil {
			return err
		}
		if err := p.start(ctx, builds); err != nil {
			return err
		}
		b := &bench{cfg: p.Config}
		err = b.interleave(p.jobs, len(p.sides), func(j job, k int) (sample, error) {
			x, err := p.run(ctx, j, p.sides[k])
			return x, labelled(p.sides[k].label(), err)
		})
		if err != nil {
			return err
		}
		return p.show(p.result(b.samples, roundTrip))
	})
}

// check validates the options, selects the jobs, and finds the programs that they need.
func (p *production) check() (err error) {
	if p.Disks < 1 || p.Disks > maxDisksPerHost || p.Delay < 0 || p.Delay > maxDelay || p.NeighbourRate < 0 {
		return status.Errorf(status.Invalid, "--disks must be from 1 to %d, --delay from 0 to %v, and --neighbour at least 0", maxDisksPerHost, maxDelay)
	}
	if p.jobs, err = selectJobs(productionJobs, p.Only); err != nil {
		return err
	}
	programs := []string{"fio", "mkfs.ext4"}
	if p.uses(postgresDisk) {
		if p.postgres, err = findPostgres(); err != nil {
			return err
		}
		programs = append(programs, "nbdfuse")
	}
	return p.defaults(programs...)
}

func (p *production) uses(disk int) bool {
	return slices.ContainsFunc(p.jobs, func(j job) bool { return j.disk == disk })
}

func (p *production) start(ctx context.Context, builds []twin) error {
	for _, build := range builds {
		p.talk("starting %s", build.name)
		if err := p.startCluster(ctx, build); err != nil {
			return labelled(build.name, err)
		}
	}
	if _, err := exec.LookPath(floorProgram(p.Bin)); err != nil {
		p.talk("skipping the floor: %s is missing; `make bench` builds it", floorProgram(p.Bin))
	} else if err := p.startFloor(ctx); err != nil {
		return err
	}
	for _, s := range p.sides {
		p.talk("filling %s", s.label())
		if err := p.prepare(ctx, s); err != nil {
			return labelled(s.label(), err)
		}
	}
	return nil
}

// run runs a job beside the neighbour. After writes it waits for the side's housekeeping.
func (p *production) run(ctx context.Context, j job, s *contender) (x sample, err error) {
	missed, err := s.indexMisses(ctx)
	if err != nil {
		return x, err
	}
	before, err := consumedBy(s)
	if err != nil {
		return x, err
	}
	neighbour, err := p.besideNeighbour(ctx, s, func() error {
		return uncached(ctx, s.devices, func() (err error) { x, err = p.load(ctx, j, s); return err })
	})
	if err != nil {
		return x, err
	}
	if err := x.addDeferredCosts(ctx, j, s, before); err != nil {
		return x, err
	}
	misses, err := s.indexMisses(ctx)
	x.Neighbour, x.IndexMisses = neighbour, (misses-missed)/x.IOs
	return x, err
}

func (p *production) load(ctx context.Context, j job, s *contender) (sample, error) {
	j.finalFlush, j.options = j.writes(), []string{newOffsets}
	switch j.disk {
	case postgresDisk:
		return s.postgres.bench(ctx, s, j.depth, p.Each)
	case randomDisk, readDisk:
		j.options = append(j.options, fmt.Sprint("--blockalign=", s.stride))
		return runFio(ctx, j, s, p.SizeBytes/ids.BlockSize*s.stride, p.Each)
	}
	return runFio(ctx, j, s, p.SizeBytes, p.Each)
}

func (p *production) besideNeighbour(ctx context.Context, s *contender, run func() error) (Commits, error) {
	if p.NeighbourRate == 0 {
		return Commits{}, run()
	}
	commit := randomWrite(neighbourBytes, ids.DefaultChunkBytes).flushed()
	l, err := commit.repeatDuring(ctx, s.uris[neighbourDisk], time.Second/time.Duration(p.NeighbourRate), run)
	if err != nil {
		return Commits{}, err
	}
	return Commits{l.PerSecond, l.P99Ms()}, nil
}

func (p *production) result(samples map[string][][]sample, roundTrip time.Duration) *productionResult {
	r := &productionResult{SizeBytes: p.SizeBytes, Rounds: p.Rounds, RunS: p.Each.Seconds(), Disks: p.Disks,
		DelayMs: inMs(p.Delay), RoundTripMs: inMs(roundTrip), NeighbourRate: p.NeighbourRate}
	logs := make([][]float64, len(p.sides))
	for _, j := range p.jobs {
		row, own := productionJob{Name: j.name}, samples[j.name][0]
		for k, runs := range samples[j.name] {
			var neighbour []Commits
			for _, x := range runs {
				neighbour = append(neighbour, x.Neighbour)
			}
			f := productionFigures{figures(runs), median(pick(runs, func(x sample) float64 { return x.ReadKiB })),
				median(pick(runs, sample.indexMisses)), medianCommits(neighbour),
				ratioOf(own, runs, sample.ioPerS), ratioOf(own, runs, sample.serverCPU)}
			if row.Sides = append(row.Sides, f); j.disk != postgresDisk {
				logs[k] = append(logs[k], math.Log(f.Ratio))
			}
		}
		r.Jobs = append(r.Jobs, row)
	}
	for k, s := range p.sides {
		if r.Sides = append(r.Sides, s.about); len(logs[k]) > 0 {
			r.Sides[k].MeanRatio = math.Exp(mean(logs[k]))
		}
	}
	return r
}

func (r *productionResult) table() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d hosts, block devices: %d each, %g ms of delay (a round trip takes %.2f ms), uncached reads,\n", replicas, r.Disks, r.DelayMs, r.RoundTripMs)
	fmt.Fprintf(&b, "a neighbour with up to %d commits/s, %d MiB, medians of %d rounds of %g s\n\n", r.NeighbourRate, r.SizeBytes>>20, r.Rounds, r.RunS)
	b.WriteString(columns(func(w io.Writer) {
		fmt.Fprint(w, "\tIOPS\tp99 µs\tCPU µs\tlater µs\tKiB read\tmisses\tneighbour/s\tits p99 ms\tratio\tCPU\t\n")
		for _, j := range r.Jobs {
			for k, f := range j.Sides {
				name, ratios := j.Name, "\t"
				if k > 0 {
					name, ratios = "  "+r.Sides[k].Name, fmt.Sprintf("%.2f\t%.2f", f.Ratio, f.CPURatio)
				}
				fmt.Fprintf(w, "%-*s\t%.0f\t%.0f\t%.1f\t%.1f\t%.1f\t%.2f\t%.0f\t%.1f\t%s\t\n", nameWidth, name,
					f.IOPerS, f.P99Us, f.ServerCPUUs, f.HousekeepingCPUUs, f.ReadKiB, f.IndexMisses, f.Neighbour.PerSecond, f.Neighbour.P99Ms, ratios)
			}
		}
	}))
	b.WriteString("\nCPU µs: of all servers per I/O or transaction, with their work for the neighbour; later µs: of housekeeping after\n" +
		"the run; KiB read: from disks, per I/O; misses: index pages that the volume's host read, per I/O;\n" +
		"ratio and CPU: this build's IOPS and CPU µs ÷ those of the row.\n\n")
	for _, s := range r.Sides {
		if s.Stores > 0 {
			fmt.Fprintf(&b, "%s: the 4k workloads use %d stores, %d of them with the neighbour; %.0f %% of their index is cached\n", s.Name, s.Stores, s.SharedStores, 100*s.IndexCached)
		}
	}
	for _, s := range r.Sides[1:] {
		if s.MeanRatio > 0 {
			fmt.Fprintf(&b, "this build ÷ %s, geometric mean without pgbench: %.2f\n", s.Name, s.MeanRatio)
		}
	}
	return b.String()
}
