// This file runs `cairn bench cases`. Each case measures one figure with and without a condition that
// can make it much worse. The cases are in case_list.go and case_references.go.

package bench

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testbed"
	"github.com/cairnstore/cairn/proto/status"
)

// A benchCase gets a testbed of its own, with a cluster of each build.
type benchCase struct {
	name     string
	figure   string // what is measured, with and without the condition
	delay    time.Duration
	hardware hardware // by default, one block device

	least, most float64 // the target for the ratio, if one is not 0
	needsFloor  bool
	// besideServer puts the stores into files in --dir, like the data of the reference. Loop devices would
	// add their own cost to both.
	besideServer bool

	// prepare adds the volumes. measure is then called once in each round.
	prepare func(*caseRun, context.Context) error
	measure func(*caseRun, context.Context) (contrast, error)
}

// contrast is a figure with and without a case's condition.
type contrast struct{ with, without float64 }

// caseRun is one build's part in a case.
type caseRun struct {
	*deployment
	cfg       Config
	bed       *testbed.Bed
	bin       string
	dir       string // of the files, beside a server
	reference side   // another server, if the case has one
	note      string
	rounds    []contrast
}

// casesResult is what `cairn bench cases -o json` prints.
type casesResult struct {
	SizeBytes uint64       `json:"sizeBytes"`
	Rounds    int          `json:"rounds"`
	RunS      float64      `json:"runSeconds"`
	Cases     []caseResult `json:"cases"`
}

type caseResult struct {
	Name   string        `json:"name"`
	Figure string        `json:"figure"`
	Builds []caseFigures `json:"builds"`           // this build first
	Target string        `json:"target,omitempty"` // for this build's ratio
	Met    bool          `json:"met"`              // true when there is no target
}

// caseFigures are medians over the rounds.
type caseFigures struct {
	Name       string  `json:"name"`
	With       float64 `json:"with"`
	Without    float64 `json:"without"`
	Ratio      float64 `json:"ratio"`      // With ÷ Without
	BuildRatio float64 `json:"buildRatio"` // this build's With ÷ this With
	Note       string  `json:"note,omitempty"`
}

// RunCases measures the named cases, or all, on this build and on other programs. It needs root, and
// must run in a cell (chaos/rig/cell).
func RunCases(ctx context.Context, cfg Config, names, programs []string) error {
	selected, err := selectCases(names)
	if err != nil {
		return err
	}
	if err := cfg.defaults("fio", "mkfs.ext4", "qemu-nbd"); err != nil {
		return err
	}
	builds, err := cfg.builds(programs)
	if err != nil {
		return err
	}
	r := &casesResult{SizeBytes: cfg.SizeBytes, Rounds: cfg.Rounds, RunS: cfg.Each.Seconds()}
	for _, c := range selected {
		if _, err := exec.LookPath(floorProgram(cfg.Bin)); c.needsFloor && err != nil {
			cfg.talk("skipping %s: %s is missing; `make bench` builds it", c.name, floorProgram(cfg.Bin))
			continue
		}
		err := cfg.onTestbed(ctx, c.delay, func(bed *testbed.Bed) error {
			runs, err := c.run(ctx, cfg, bed, builds)
			r.Cases = append(r.Cases, c.result(runs))
			return labelled("case "+c.name, err)
		})
		if err != nil {
			return err
		}
	}
	return cfg.show(r)
}

func selectCases(names []string) (selected []benchCase, err error) {
	var known []string
	for _, c := range benchCases {
		if known = append(known, c.name); len(names) == 0 || slices.Contains(names, c.name) {
			selected = append(selected, c)
		}
	}
	for _, name := range names {
		if !slices.Contains(known, name) {
			return nil, status.Errorf(status.Invalid, "there is no case %q; choose from %s", name, strings.Join(known, ", "))
		}
	}
	return selected, nil
}

func (c benchCase) run(ctx context.Context, cfg Config, bed *testbed.Bed, builds []twin) (runs []*caseRun, err error) {
	hw := c.hardware
	hw.disks, hw.diskBytes = cmp.Or(hw.disks, 1), cmp.Or(hw.diskBytes, cfg.deviceBytes())
	for _, build := range builds {
		cfg.talk("%s: starting %s", c.name, build.name)
		r := &caseRun{cfg: cfg, bed: bed, bin: build.bin}
		if c.besideServer {
			if r.dir, err = os.MkdirTemp(cfg.Dir, "cairn-bench-"); err != nil {
				return nil, fmt.Errorf("cannot create the benchmark's directory: %w", err)
			}
			bed.Defer(func() error { return os.RemoveAll(r.dir) })
			if hw.filesIn, err = filepath.Abs(r.dir); err != nil {
				return nil, err
			}
		}
		if r.deployment, err = deploy(ctx, bed, build, hw); err == nil {
			err = c.prepare(r, ctx)
		}
		if err != nil {
			return nil, labelled(build.name, err)
		}
		runs = append(runs, r)
	}
	for round := range cfg.Rounds {
		cfg.talk("%s: round %d of %d", c.name, round+1, cfg.Rounds)
		for _, k := range order(len(runs), round) {
			x, err := c.measure(runs[k], ctx)
			if err != nil {
				return nil, labelled(runs[k].name, err)
			}
			runs[k].rounds = append(runs[k].rounds, x)
		}
	}
	return runs, nil
}

func (c benchCase) result(runs []*caseRun) caseResult {
	r, with := caseResult{Name: c.name, Figure: c.figure}, func(x contrast) float64 { return x.with }
	for _, run := range runs {
		r.Builds = append(r.Builds, caseFigures{
			Name: run.name, Note: run.note,
			With:       median(pick(run.rounds, with)),
			Without:    median(pick(run.rounds, func(x contrast) float64 { return x.without })),
			Ratio:      median(pick(run.rounds, func(x contrast) float64 { return x.with / x.without })),
			BuildRatio: ratioOf(runs[0].rounds, run.rounds, with),
		})
	}
	switch r.Met = true; {
	case len(runs) == 0:
	case c.least > 0:
		r.Target, r.Met = fmt.Sprint("≥ ", c.least), r.Builds[0].Ratio >= c.least
	case c.most > 0:
		r.Target, r.Met = fmt.Sprint("≤ ", c.most), r.Builds[0].Ratio <= c.most
	}
	return r
}

func (r *casesResult) table() string {
	text := fmt.Sprintf("%d replicas, %d MiB, medians of %d rounds of %g s\n", replicas, r.SizeBytes>>20, r.Rounds, r.RunS)
	for _, c := range r.Cases {
		text += fmt.Sprintf("\n%s: %s\n", c.Name, c.Figure) + columns(func(w io.Writer) {
			for k, f := range c.Builds {
				against := ""
				if k > 0 {
					against = fmt.Sprintf("this build: %.2f ×", f.BuildRatio)
				} else if c.Target != "" {
					against = c.Target + ": " + met(c.Met)
				}
				fmt.Fprintf(w, "%-*s\t%9.2f ÷ %9.2f\t%6.2f\t%s\t%s\t\n", nameWidth, f.Name, f.With, f.Without, f.Ratio, f.Note, against)
			}
		})
	}
	return text
}
