package health

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// comparisonGrace is the least age of an overdue comparison. It equals the default period, so that
// shortening that period makes no volume overdue.
const comparisonGrace = 7 * 24 * time.Hour

func (w *Volume) noteComparison(v *pb.Volume) {
	if v.Replicas > 1 && v.ChunkCount > 0 && v.Owner == "" {
		w.comparedUnixNs = v.Comparison.GetFinishedUnixNs()
	}
}

// comparedBefore is false for a volume that is not healthy, because that has its own finding.
func (w *Volume) comparedBefore(t time.Time) bool {
	return w.Health == state.Healthy && w.comparedUnixNs > 0 && time.Unix(0, w.comparedUnixNs).Before(t)
}

// ComparedLongAgo reports whether a comparison may be overdue, so that Findings needs ComparePeriod.
func (w *Cluster) ComparedLongAgo(now time.Time) bool {
	return slices.ContainsFunc(w.Volumes, func(v Volume) bool { return v.comparedBefore(now.Add(-comparisonGrace)) })
}

// comparisonHealth reports the volumes whose replicas have not been fully compared for two periods.
func comparisonHealth(w *Cluster, now time.Time) []Finding {
	var names []string
	limit, oldest := now.Add(-max(2*w.ComparePeriod, comparisonGrace)), now.UnixNano()
	for i := range w.Volumes {
		if v := &w.Volumes[i]; v.comparedBefore(limit) {
			names, oldest = append(names, v.Name), min(oldest, v.comparedUnixNs)
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []Finding{{Code: "comparison-overdue", Severity: Notice, Since: units.Time(oldest),
		What:  "the replicas of " + units.Count(len(names), "volume") + " have not been fully compared",
		Means: "it is unknown whether a disk has silently lost writes to " + units.Some(names),
		Next: fmt.Sprintf("the comparison retries automatically, but waits for merges of deleted snapshots and for full or failing stores: "+
			"`cairn volume show %s` lists the stores; check them with `cairn df` and `cairn store scrub ID --wait`, then free space or replace the disk", names[0])}}
}
