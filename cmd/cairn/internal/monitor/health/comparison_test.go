package health

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestComparisonOverdue(t *testing.T) {
	const day = 24 * time.Hour
	for name, c := range map[string]struct {
		age, period time.Duration
		change      func(*pb.Volume)
		want        bool
	}{
		"overdue":          {15 * day, 7 * day, nil, true},
		"first pass":       {15 * day, 7 * day, func(v *pb.Volume) { v.Comparison.Passes = 0 }, true},
		"late":             {13 * day, 7 * day, nil, false},
		"shortened period": {4 * day, time.Hour, nil, false},
		"just upgraded":    {15 * day, 7 * day, func(v *pb.Volume) { v.Comparison = nil }, false},
		"one replica":      {15 * day, 7 * day, func(v *pb.Volume) { v.Replicas = 1 }, false},
		"empty":            {15 * day, 7 * day, func(v *pb.Volume) { v.ChunkCount = 0 }, false},
		"degraded":         {15 * day, 7 * day, func(v *pb.Volume) { v.Health.State = state.Degraded }, false},
	} {
		v := &pb.Volume{Replicas: 3, ChunkCount: 1, CreatedUnixNs: 1, Health: &pb.VolumeHealth{State: state.Healthy},
			Comparison: &pb.Comparison{Passes: 1, FinishedUnixNs: now.Add(-c.age).UnixNano()}}
		if c.change != nil {
			c.change(v)
		}
		w := healthyCluster()
		if w.Volumes[0].Admin(v); w.ComparedLongAgo(now) {
			w.ComparePeriod = c.period
		}
		if fs := Findings(w, now); slices.ContainsFunc(fs, func(f Finding) bool { return f.Code == "comparison-overdue" }) != c.want {
			t.Errorf("%s: found %+v", name, fs)
		}
	}
}
