package leader_test

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/sim/metarig"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestSnapshotOfAKilledExportExpires(t *testing.T) {
	r := metarig.New(t.Fatalf, "db")
	for _, name := range []string{"alive", "killed"} {
		if err := r.Snapshot(nil, name, state.OwnerExport, state.VolumeByName(r.KV, "db").Id); err != nil {
			t.Fatal(err)
		}
	}
	term := leader.New(leader.Config{Session: "exports", State: r, Log: r})
	for now := time.Duration(0); now < 4*state.ExportLease; now += leader.ExportsEvery {
		r.Do(&pb.Command{Op: &pb.Command_UpdateSnapshot{UpdateSnapshot: &pb.UpdateSnapshot{Volume: "db", Name: "alive", Owner: new(state.OwnerExport)}}})
		if err := term.ExpireExports(now); err != nil {
			t.Fatal(err)
		}
		want := []string{"alive"}
		if now < state.ExportLease {
			want = append(want, "killed")
		}
		if got := r.Snapshots("db"); !slices.Equal(got, want) {
			t.Fatalf("after %v the snapshots are %q, want %q", now, got, want)
		}
	}
}
