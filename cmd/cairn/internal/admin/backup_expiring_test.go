package admin

import (
	"errors"
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestRetentionWaitsForAQueuedRestore(t *testing.T) {
	m, ctx := newTaskMeta(t, state.FeatureTasks), t.Context()
	b, err := backup.OpenDir(t.TempDir(), true)
	m.must(err)
	repo, err := backup.Open(ctx, b, true, nil)
	m.must(err)
	x := &backup.Index{Volume: "db", ID: "1", CutUnixNs: 1}
	m.must(errors.Join(repo.Begin(ctx, x), repo.Create(ctx, x, nil, nil, nil, func(int64) {})))
	s := m.session(nil)
	w := &policyRun{TaskRun: newTaskRun(s, &pb.Task{}), ctx: ctx, repo: repo}
	stays := func() bool {
		_, err := w.Expire(&pb.RecoveryPoint{StoredAs: "db", Name: "1"})
		left, listErr := repo.Backups(ctx, "db")
		m.must(errors.Join(err, listErr))
		return len(left) == 1
	}
	restore := RestoreBackup{Backup: "db@1"}
	for kind, args := range map[string]any{
		"restore":    restoreArguments{RestoreBackup: restore},
		"vm-restore": vmRestoreArguments{RestoreVM: RestoreVM{RestoreBackup: restore}},
		inPlaceKind:  inPlaceArguments{RestoreInPlace: RestoreInPlace{Backup: "db@1"}},
	} {
		task, err := s.Tasks().Start(ctx, TaskSpec{Kind: kind, Arguments: args, Summary: "a restore"})
		if m.must(err); !stays() {
			t.Fatalf("the backup expires before its %s", kind)
		}
		m.must(s.Tasks().Cancel(ctx, task.Id))
	}
	if stays() {
		t.Error("the backup never expires")
	}
}
