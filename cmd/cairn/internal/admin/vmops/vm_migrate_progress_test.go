package vmops

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestMigrationProgressNeverFalls(t *testing.T) {
	for passes, want := range map[uint32][]uint64{1: {10, 70, 100, 100}, 0: {10, 70, 80}} { // an older host reports no passes
		var last *MigrationProgress
		var got []uint64
		for _, g := range []*pb.VMMigration{
			{State: "setup"},
			{State: "active", Pass: 1, RemainingBytes: 90},
			{State: "active", Pass: 1, RemainingBytes: 30},
			{State: "active", Pass: 2, RemainingBytes: 80},
			{State: "active", Pass: 2, RemainingBytes: 20},
			{State: "active", Pass: 3, RemainingBytes: 95, ThrottlePercent: 30},
		} {
			g.TotalBytes, g.Pass = 100, g.Pass*passes
			if p := progressOf(g); p != nil && p.advances(last) {
				last, got = p, append(got, p.Percent)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("percentages: %v, want %v", got, want)
		}
	}
}
