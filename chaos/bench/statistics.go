// This file reduces samples to medians and ratios, and formats them.

package bench

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Figures are medians over the rounds.
type Figures struct {
	IOPerS      float64 `json:"ioPerSecond"`
	IOPerSMin   float64 `json:"ioPerSecondMin"`
	IOPerSMax   float64 `json:"ioPerSecondMax"`
	P99Us       float64 `json:"p99Us"`
	ServerCPUUs float64 `json:"serverCpuUsPerIO"` // all server processes
	ClientCPUUs float64 `json:"clientCpuUsPerIO"` // fio's own

	// Only for writes, and only in the benchmarks that wait for housekeeping after each run.
	HousekeepingCPUUs float64 `json:"housekeepingCpuUsPerIO,omitempty"` // after the run
	DiskKiB           float64 `json:"diskKiBPerIO,omitempty"`           // written during and after the run
}

func (s sample) ioPerS() float64      { return s.IOPerS }
func (s sample) serverCPU() float64   { return s.ServerCPUUs }
func (s sample) indexMisses() float64 { return s.IndexMisses }

// pick extracts one value from each run.
func pick[T any](runs []T, of func(T) float64) (out []float64) {
	for _, r := range runs {
		out = append(out, of(r))
	}
	return out
}

// ratioOf returns the median of the per-round ratios. All runs of a round saw the machine in about
// the same state, so this is more reliable than the ratio of the medians.
func ratioOf[T any](own, other []T, of func(T) float64) float64 {
	ratios := pick(own, of)
	for i, v := range pick(other, of) {
		ratios[i] /= v
	}
	return median(ratios)
}

func figures(ss []sample) Figures {
	io := pick(ss, sample.ioPerS)
	return Figures{
		IOPerS: median(io), IOPerSMin: slices.Min(io), IOPerSMax: slices.Max(io),
		P99Us:             median(pick(ss, func(s sample) float64 { return s.P99Us })),
		ServerCPUUs:       median(pick(ss, sample.serverCPU)),
		ClientCPUUs:       median(pick(ss, func(s sample) float64 { return s.ClientCPUUs })),
		HousekeepingCPUUs: median(pick(ss, func(s sample) float64 { return s.HousekeepingCPUUs })),
		DiskKiB:           median(pick(ss, func(s sample) float64 { return s.DiskKiB })),
	}
}

// median returns the median, or zero if v is empty. For an even count it is the mean of the middle
// two.
func median(v []float64) float64 {
	if len(v) == 0 {
		return 0
	}
	s := slices.Sorted(slices.Values(v))
	return (s[(len(s)-1)/2] + s[len(s)/2]) / 2
}

// nameWidth pads job names, which left-aligns them in a right-aligned table.
const nameWidth = 26

// verdict returns two table cells: the target and whether it was met. Both are empty without a
// target.
func verdict(sign string, target float64, ok bool) string {
	if target == 0 {
		return "\t"
	}
	return fmt.Sprintf("%s %g\t%s", sign, target, met(ok))
}

// String formats the figures as table cells.
func (f Figures) String() string {
	return fmt.Sprintf("%.0f\t%.0f\t%.1f\t%.1f", f.IOPerS, f.P99Us, f.ServerCPUUs, f.ClientCPUUs)
}

func list(ms []float64) string {
	var out []string
	for _, v := range ms {
		out = append(out, fmt.Sprintf("%.0f", v))
	}
	return strings.Join(out, ", ")
}

func met(ok bool) string {
	if ok {
		return "met"
	}
	return "missed"
}

func mean(v []float64) (sum float64) {
	for _, x := range v {
		sum += x
	}
	return sum / float64(len(v))
}

func inMs(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
