package backup

import (
	"context"
	"testing"
)

// The cluster's clock decides which backup is newest, not that of the machine that made it.
func TestFindOrdersBackupsByClusterTime(t *testing.T) {
	ctx := context.Background()
	r := &Repo{b: newMemory()}
	for _, x := range []Index{
		{Volume: "v", ID: "20270101-000000-000", CutUnixNs: 100}, // made on a machine whose clock is a year ahead
		{Volume: "v", ID: "20260102-000000-000", CutUnixNs: 300},
		{Volume: "v", ID: "20260103-000000-000", CutUnixNs: 200},
		{Volume: "a", ID: "20260103-000000-000", CutUnixNs: 400},
	} {
		x.Version = Version
		if err := r.putIndex(ctx, stateComplete, &x); err != nil {
			t.Fatal(err)
		}
	}
	if x, err := r.Find(ctx, "v"); err != nil || x.CutUnixNs != 300 {
		t.Errorf("the newest is %+v, %v", x, err)
	}
	all, err := r.Backups(ctx, "")
	if err != nil {
		t.Fatal(err)
	}
	for i, want := range []int64{400, 100, 200, 300} {
		if all[i].CutUnixNs != want {
			t.Errorf("backup %d is %s of %d", i, all[i].Name(), all[i].CutUnixNs)
		}
	}
}

// A volume's backups are found after it is renamed, and an interrupted one moves to the new name.
func TestRenamedVolumeFindsItsBackups(t *testing.T) {
	ctx := context.Background()
	r := newRepoIn(t, newMemory(), "")
	put := func(where fileState, x Index) {
		t.Helper()
		x.Version = Version
		if err := r.putIndex(ctx, where, &x); err != nil {
			t.Fatal(err)
		}
	}
	put(stateComplete, Index{Volume: "old", VolumeID: 7, ID: "1"})
	put(stateComplete, Index{Volume: "old", VolumeID: 7, ID: "2"})
	put(stateComplete, Index{Volume: "other", VolumeID: 8, ID: "2"})
	put(stateComplete, Index{Volume: "new", VolumeID: 7, ID: "3"})
	put(stateRunning, Index{Volume: "old", VolumeID: 7, ID: "4"})
	complete, running, err := r.Renamed(ctx, 7, "new", []string{"2", "3", "4"})
	if err != nil || len(complete) != 1 || complete[0].Name() != "old@2" || len(running) != 1 || running[0].Name() != "old@4" {
		t.Fatalf("complete %v, running %v, %v", complete, running, err)
	}
	if err := r.Adopt(ctx, running[0], "new"); err != nil {
		t.Fatal(err)
	}
	if all, err := r.Running(ctx, ""); err != nil || len(all) != 1 || all[0].Name() != "new@4" {
		t.Errorf("running: %v, %v", all, err)
	}
}
