// This file has the settings that pace background work, and records how far replicas have been compared.

package state

import (
	"cmp"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// PaceFormat is the state version that has rebuild rates, and the progress of rebuilds and comparisons.
const PaceFormat = 8

// Rates are in bytes per second and store.
const (
	defaultRebuildMin, defaultRebuildMax = 16 << 20, 1 << 30
	lowestRebuildRate                    = 1 << 20
	highestRebuildRate                   = 1 << 40

	defaultComparePeriod  = 7 * 24 * time.Hour
	shortestComparePeriod = 10 * time.Second
)

// PacesOf returns the paces that a policy sets, with their defaults. A default gives way to a
// setting that it would contradict.
func PacesOf(p *pb.Placement) *pb.Paces {
	most := cmp.Or(p.GetRebuildMaxBytes(), max(defaultRebuildMax, p.GetRebuildMinBytes()))
	return &pb.Paces{RebuildMinBytes: cmp.Or(p.GetRebuildMinBytes(), min(defaultRebuildMin, most)), RebuildMaxBytes: most,
		ComparePeriodMs: cmp.Or(p.GetComparePeriodMs(), defaultComparePeriod.Milliseconds())}
}

func describePaces(policy *pb.Placement) string {
	p := PacesOf(policy)
	return "rebuild rate " + ids.FormatSize(p.RebuildMinBytes) + "/s to " + ids.FormatSize(p.RebuildMaxBytes) + "/s, comparison period " +
		(time.Duration(p.ComparePeriodMs) * time.Millisecond).String()
}

func checkPaces(policy *pb.Placement) error {
	switch p := PacesOf(policy); {
	case p.RebuildMinBytes > p.RebuildMaxBytes:
		return status.Errorf(status.Invalid, "the minimum rebuild rate, %s/s, is above the maximum, %s/s: set both", ids.FormatSize(p.RebuildMinBytes), ids.FormatSize(p.RebuildMaxBytes))
	case p.RebuildMinBytes < lowestRebuildRate || p.RebuildMaxBytes > highestRebuildRate:
		return status.Errorf(status.Invalid, "invalid rebuild rate: use 1M to 1T per second, or 0 for the default")
	case p.ComparePeriodMs < shortestComparePeriod.Milliseconds() || p.ComparePeriodMs > maxPolicyMs:
		return status.Errorf(status.Invalid, "invalid comparison period: use 10 seconds to 30 days, or 0 for the default")
	}
	return nil
}

// ComparedFurther reports whether comparison a is ahead of b.
func ComparedFurther(a, b *pb.Comparison) bool {
	return cmp.Or(cmp.Compare(a.GetPasses(), b.GetPasses()), cmp.Compare(a.GetNext(), b.GetNext())) > 0
}

// recordComparisons saves the positions that writers have reported. It raises no revision. A volume's
// first record also gets the time, so that a first pass that never ends can become overdue.
func (a *apply) recordComparisons(all []*pb.Comparison) (*pb.Result, error) {
	for _, c := range all {
		v := VolumeByID(a.kv, c.VolumeId)
		if v == nil || v.Comparison != nil && !ComparedFurther(c, v.Comparison) {
			continue
		}
		finished := v.Comparison.GetFinishedUnixNs()
		if finished == 0 || c.Passes > v.Comparison.GetPasses() {
			finished = a.now
		}
		v.Comparison = &pb.Comparison{Passes: c.Passes, Next: c.Next, FinishedUnixNs: finished}
		put(a.kv, key(tVolume, v.Id), v)
	}
	return &pb.Result{}, nil
}
