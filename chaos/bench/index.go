// This file measures a store that has memory for a ninth of its index against one that has memory for
// all of it. docs/dev/measurements.md describes the method.

package bench

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/chaos/rig/testbed"
	"github.com/cairnstore/cairn/proto/ids"
)

const (
	indexSizeRatio  = 10
	minIndexSize    = 640 << 20
	maxIndexSize    = 1 << 40
	leastIndexCache = 128 << 10 // that this build's hosts accept
)

// indexResult is what `cairn bench index -o json` prints.
type indexResult struct {
	Rounds int         `json:"rounds"`
	RunS   float64     `json:"runSeconds"`
	Sizes  []indexSize `json:"sizes"` // the smaller one first
}

type indexSize struct {
	SizeBytes   uint64       `json:"sizeBytes"`
	IndexCached float64      `json:"indexCached"` // by the first figure of each pair
	Figures     []indexEntry `json:"figures"`
}

// indexEntry is one figure of both stores.
type indexEntry struct {
	Name  string  `json:"name"`
	Part  float64 `json:"partCached"`
	All   float64 `json:"allCached"`
	Ratio float64 `json:"ratio,omitempty"` // median of the per-round ratios
}

// An indexPhase is one kind of run, in all rounds and on all stores.
type indexPhase struct {
	name    string
	prepare func(*indexSide, context.Context) error // optional
	measure func(*indexSide, context.Context) (indexSample, error)
	figures []indexFigure
}

type indexFigure struct {
	name     string
	of       func(indexSample) float64
	compared bool // it is a median with a ratio; otherwise see perIO
}

var (
	indexReadFigures = []indexFigure{
		{"IOPS", indexSample.ioPerS, true},
		{"CPU µs per I/O", indexSample.serverCPU, true},
		{"index misses per I/O", indexSample.indexMisses, false},
	}
	indexWriteFigures = slices.Concat(indexReadFigures, []indexFigure{
		{"write amplification", func(x indexSample) float64 { return x.log + x.index }, false},
		{"the index's part of that", func(x indexSample) float64 { return x.index }, false},
		{"system disk bytes per byte", func(x indexSample) float64 { return x.system }, false},
	})
	indexPhases = []indexPhase{
		{"random writes", (*indexSide).fill, (*indexSide).writeFreeSpace, indexWriteFigures},
		{"cold random reads", nil, (*indexSide).read, indexReadFigures},
		{"overwrites", (*indexSide).wrapLog, (*indexSide).overwrite, indexWriteFigures},
		{"kill -9", nil, (*indexSide).kill, []indexFigure{{"ms until the first read", func(x indexSample) float64 { return x.firstReadMs }, true}}},
	}
)

// RunIndex measures what an index costs that does not fit in memory, with cfg.SizeBytes of data and with
// a tenth of that. It needs root, and must run in a cell (chaos/rig/cell).
func RunIndex(ctx context.Context, cfg Config) error {
	if err := cfg.defaults(); err != nil {
		return err
	}
	if err := cfg.checkLoad(minIndexSize, maxIndexSize); err != nil {
		return err
	}
	if err := cfg.defaults("fio", "mkfs.ext4"); err != nil {
		return err
	}
	return cfg.onTestbed(ctx, 0, func(bed *testbed.Bed) error {
		var sides []*indexSide
		for _, size := range []uint64{cfg.SizeBytes / indexSizeRatio >> 20 << 20, cfg.SizeBytes} {
			for _, cache := range comparedCaches(size) {
				s := &indexSide{cfg: cfg, sizeBytes: size, cacheBytes: cache, samples: map[string][]indexSample{}}
				if err := s.start(ctx, bed); err != nil {
					return err
				}
				sides = append(sides, s)
			}
		}
		for _, phase := range indexPhases {
			if err := phase.run(ctx, cfg, sides); err != nil {
				return labelled(phase.name, err)
			}
		}
		return cfg.show(&indexResult{cfg.Rounds, cfg.Each.Seconds(), []indexSize{compareIndexes(sides[0], sides[1]), compareIndexes(sides[2], sides[3])}})
	})
}

// indexBytes returns the memory for all index pages of so much address space.
func indexBytes(sizeBytes uint64) uint64 { return sizeBytes / spanStride * indexPageBytes }

// comparedCaches returns the two settings of index_cache. The second holds all pages even if the
// unmerged changes take their three quarters.
func comparedCaches(sizeBytes uint64) [2]uint64 {
	return [2]uint64{max(leastIndexCache, indexBytes(sizeBytes)/indexToCache), minIndexCache + 4*indexBytes(sizeBytes)}
}

func (p indexPhase) run(ctx context.Context, cfg Config, sides []*indexSide) error {
	for i := 0; i < len(sides) && p.prepare != nil; i++ {
		cfg.talk("%s: preparing %s", p.name, sides[i].name)
		if err := p.prepare(sides[i], ctx); err != nil {
			return labelled(sides[i].name, err)
		}
	}
	for round := range cfg.Rounds {
		cfg.talk("%s: round %d of %d", p.name, round+1, cfg.Rounds)
		for _, k := range order(len(sides), round) {
			x, err := p.measure(sides[k], ctx)
			if err != nil {
				return labelled(sides[k].name, err)
			}
			sides[k].samples[p.name] = append(sides[k].samples[p.name], x)
		}
	}
	return nil
}

// perIO averages a count over the requests of all rounds. A median would hide the checkpoints.
func perIO(runs []indexSample, of func(indexSample) float64) float64 {
	var sum, requests float64
	for _, x := range runs {
		sum, requests = sum+of(x)*x.IOs, requests+x.IOs
	}
	return sum / max(1, requests)
}

func compareIndexes(part, all *indexSide) indexSize {
	r := indexSize{SizeBytes: part.sizeBytes, IndexCached: min(1, float64(part.cacheBytes)/float64(indexBytes(part.sizeBytes)))}
	for _, phase := range indexPhases {
		own, other := part.samples[phase.name], all.samples[phase.name]
		for _, f := range phase.figures {
			e := indexEntry{Name: phase.name + ": " + f.name, Part: perIO(own, f.of), All: perIO(other, f.of)}
			if f.compared {
				e.Part, e.All, e.Ratio = median(pick(own, f.of)), median(pick(other, f.of)), ratioOf(own, other, f.of)
			}
			r.Figures = append(r.Figures, e)
		}
	}
	r.Figures = append(r.Figures,
		indexEntry{Name: "index memory: peak KiB", Part: part.peakBytes / 1024, All: all.peakBytes / 1024},
		indexEntry{Name: "index memory: index_cache KiB", Part: float64(part.cacheBytes) / 1024, All: float64(all.cacheBytes) / 1024},
		indexEntry{Name: "data ÷ capacity", Part: part.fullness, All: all.fullness})
	return r
}

func (r *indexResult) table() string {
	var b strings.Builder
	fmt.Fprintf(&b, "one host and replica, 4k requests at depth 32, %d rounds of up to %g s; figures with a ratio are medians\n", r.Rounds, r.RunS)
	number := func(v float64) string {
		if v >= 100 {
			return fmt.Sprintf("%.0f", v)
		}
		return fmt.Sprintf("%.3f", v)
	}
	for _, s := range r.Sizes {
		b.WriteString("\n" + columns(func(w io.Writer) {
			const name = "%-42s\t"
			fmt.Fprintf(w, name+"%.0f %% cached\tall cached\tratio\t\n", ids.FormatSize(s.SizeBytes)+" of data", 100*s.IndexCached)
			for _, f := range s.Figures {
				ratio := ""
				if f.Ratio > 0 {
					ratio = fmt.Sprintf("%.2f", f.Ratio)
				}
				fmt.Fprintf(w, name+"%s\t%s\t%s\t\n", f.Name, number(f.Part), number(f.All), ratio)
			}
		}))
		if indexBytes(s.SizeBytes)/indexToCache < leastIndexCache {
			fmt.Fprintf(&b, "  More than a ninth of this index is cached, because index_cache cannot be less than %s.\n", ids.FormatSize(leastIndexCache))
		}
	}
	return b.String()
}
