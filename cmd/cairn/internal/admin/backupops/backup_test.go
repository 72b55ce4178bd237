package backupops

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// After a rename, the latest backup and its snapshot still belong to the volume.
func TestBackupsOfRenamedVolume(t *testing.T) {
	ctx := t.Context()
	b, err := backup.OpenDir(t.TempDir(), true)
	if err != nil {
		t.Fatal(err)
	}
	repo, err := backup.Open(ctx, b, true, nil)
	if err != nil {
		t.Fatal(err)
	}
	v := &pb.Volume{Id: 7, Name: "new"}
	for i, x := range []backup.Index{
		{Volume: "new", VolumeID: 7, ID: "2", Snapshot: "backup-2", CutUnixNs: 20},
		{Volume: "old", VolumeID: 7, ID: "3", Snapshot: "backup-3", CutUnixNs: 10},
		{Volume: "other", VolumeID: 8, ID: "3", Snapshot: "backup-3", CutUnixNs: 10},
	} {
		err := repo.Begin(ctx, &x)
		if err == nil {
			err = repo.Create(ctx, &x, nil, nil, nil, func(int64) {})
		}
		if err != nil {
			t.Fatal(err)
		}
		if i < 2 {
			v.Layers = append(v.Layers, &pb.Layer{Name: x.Snapshot, State: pb.LayerState_LAYER_STATE_SNAPSHOT, CreatedUnixNs: x.CutUnixNs})
		}
	}
	o := backupSource{v: v}
	if o.Listing, err = repo.List(ctx, v.Name); err == nil {
		err = o.addRenamed(ctx, repo)
	}
	older := o.Complete
	if err != nil || len(older) != 2 || older[0].Name() != "old@3" || older[1].Name() != "new@2" {
		t.Fatalf("backups of the volume: %v, %v", older, err)
	}
	if volumeops.SnapshotOf(v, older[0]) == nil {
		t.Error("the snapshot of the old name's backup is nobody's")
	}
}

// Backup IDs are unique even if the clock goes backwards.
func TestNewBackupID(t *testing.T) {
	now := time.Date(2026, 1, 2, 3, 4, 5, 999e6, time.UTC)
	older := []*backup.Index{{ID: "20260102-030405-999"}, {ID: "20260102-030406-000"}}
	if id := newBackupID(now, older); id != "20260102-030406-001" {
		t.Error(id)
	}
}

// An out-of-space error is reported with a remedy.
func TestFullPool(t *testing.T) {
	err := volumeops.FullPool("v", "", fmt.Errorf("write: %w", status.Errorf(status.NoSpace, "error 28: no space")))
	if status.Of(err) != status.NoSpace || !strings.Contains(err.Error(), "cairn df") || !strings.Contains(err.Error(), "no space") || strings.Contains(err.Error(), "28") {
		t.Error(err)
	}
}

func TestBackupDoesNotReadItsWholeHistory(t *testing.T) {
	v := &pb.Volume{Layers: []*pb.Layer{{Id: 1, Name: "backup-10", State: pb.LayerState_LAYER_STATE_SNAPSHOT}}}
	all := []string{"10"}
	for id := uint32(11); id < 50; id++ {
		all = append(all, fmt.Sprint(id))
		v.Layers = append(v.Layers, &pb.Layer{Id: id, Name: fmt.Sprint(id), State: pb.LayerState_LAYER_STATE_SNAPSHOT})
	}
	if got := fmt.Sprint(relevantBackups(v, append(all, "50"))); got != "[50 49 48 47 10]" {
		t.Errorf("it reads %s", got)
	}
}

// Backups are ordered like their snapshots, whatever the clock said and whichever is made first.
func TestBackupsAreOrderedBySnapshot(t *testing.T) {
	o := backupSource{v: &pb.Volume{Id: 7, Name: "db"}, ordered: true}
	for i, unixNs := range []int64{100, 9000, 300, 200} {
		o.v.Layers = append(o.v.Layers, &pb.Layer{Id: uint32(i + 1), Name: fmt.Sprint(i + 1), CreatedUnixNs: unixNs, State: pb.LayerState_LAYER_STATE_SNAPSHOT})
	}
	for _, i := range []int{1, 2, 3, 0} {
		o.Complete = append(o.Complete, o.newIndex(o.v.Layers[i].Name, o.v.Layers[i], false))
	}
	for i, x := range slices.SortedFunc(slices.Values(o.Complete), backup.ByAge) {
		if x.ID != fmt.Sprint(i+1) {
			t.Errorf("backup %s is number %d", x.ID, i+1)
		}
	}
}
