package backupops

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func spares(m *admintest.TaskMeta, point *pb.RecoveryPoint) bool {
	stays, err := (&policyRun{TaskRun: admin.NewTaskRun(m.Session(nil), &pb.Task{}), ctx: m.T.Context()}).Spares(point)
	m.Must(err)
	return stays
}

func TestRetentionWaitsForAQueuedRestore(t *testing.T) {
	m, ctx := admintest.NewTaskMeta(t, state.FeatureTasks), t.Context()
	s, restore, point := m.Session(nil), RestoreBackup{Backup: "db@1"}, &pb.RecoveryPoint{StoredAs: "db", Name: "1"}
	for kind, args := range map[string]any{
		"restore":    restoreArguments{RestoreBackup: restore},
		"vm-restore": vmRestoreArguments{RestoreVM: RestoreVM{RestoreBackup: restore}},
		inPlaceKind:  inPlaceArguments{RestoreInPlace: RestoreInPlace{Backup: "db@1"}},
	} {
		task, err := admin.Tasks(s).Start(ctx, admin.TaskSpec{Kind: kind, Arguments: args, Summary: "a restore"})
		if m.Must(err); !spares(m, point) || spares(m, &pb.RecoveryPoint{StoredAs: "db", Name: "2"}) {
			t.Errorf("a queued %s does not keep exactly its backup", kind)
		}
		m.Must(admin.Tasks(s).Cancel(ctx, task.Id))
	}
	if spares(m, point) {
		t.Error("the backup never expires")
	}
}

func TestRetentionKeepsBackupsFromBeforeAnUntrustedLoss(t *testing.T) {
	for _, trusted := range []bool{false, true} {
		m := admintest.WithLoss(t, trusted)
		for _, at := range []int64{4, 6} {
			if got := spares(m, &pb.RecoveryPoint{Complete: true, UnixNs: at, Volumes: []uint64{1}}); got != (at < 5 && !trusted) {
				t.Errorf("trusted %v: the backup of time %d stays: %v", trusted, at, got)
			}
		}
	}
}

func TestLossIsTrustedOnlyOnce(t *testing.T) {
	recovery := &pb.DataLoss{UnixNs: 5, RecoveredUnixNs: 5}
	for name, c := range map[string]struct {
		v    *pb.Volume
		want int64
	}{
		"no loss":               {&pb.Volume{}, 0},
		"recovered":             {&pb.Volume{DataLoss: recovery, Recovered: &pb.Recovered{UnixNs: 5}}, 5},
		"recovered and trusted": {&pb.Volume{DataLoss: recovery}, 0},
		"a later loss":          {&pb.Volume{DataLoss: &pb.DataLoss{UnixNs: 7, RecoveredUnixNs: 5}, Tags: map[string]string{volumeops.LossTrustedTag: "6"}}, 7},
	} {
		if got := volumeops.UntrustedLoss(c.v); got != c.want {
			t.Errorf("%s: %d", name, got)
		}
	}
}
