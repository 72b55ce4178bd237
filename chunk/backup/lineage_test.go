package backup

import (
	"errors"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

func TestReadOnlyRepositorySendsNoWrite(t *testing.T) {
	for _, o := range []InitOptions{{}, {Lock: 24 * time.Hour}} {
		ctx, d := t.Context(), twoPieces()
		_, writer, s := watched(t, o, nil)
		x := backUp(t, writer, d, "1", nil)
		r, err := OpenReadOnly(ctx, s.Connect(func(what, name string, do func() error) error {
			if slices.Contains([]string{"put", "remove", "lock"}, what) {
				t.Errorf("%+v: %s %s", o, what, name)
			}
			return do()
		}), writer.Identity())
		ok(t, err)
		mustHold(t, r, x, d.data)
		_, err = r.Pin(ctx, x.Name(), TaskID{"b", 1})
		ok(t, errors.Join(err, r.Unpin(ctx, TaskID{"b", 1}), r.MarkDamaged(ctx, x, "test")))
		_, _ = r.Sweep(ctx, SweepOptions{}) // it may find nothing to do
		s.Time = s.Time.Add(100 * time.Hour)
		for i, err := range []error{r.Begin(ctx, &Index{Volume: "db", ID: "2"}), r.Expire(ctx, x.Name()), r.Upgrade(ctx), r.SetLock(ctx, 48*time.Hour), r.Retire(ctx, "b", Lineage{}, 1, "deleted")} {
			if status.Of(err) != status.Permission {
				t.Errorf("%+v: change %d: %v", o, i, err)
			}
		}
	}
}

func TestRecentReadsOnlyTheEndOfEachSeries(t *testing.T) {
	r, ctx := repoInTempDir(t), t.Context()
	var last *Index
	for _, id := range []string{"a-20300101-000000-1", "p-20300101-000000-7", "p-20300102-000000-8", "p-20300103-000000-9", "p-20300104-000000-10"} {
		last = backUp(t, r, noisyDisk(4096), id, nil)
	}
	ok(t, r.MarkDamaged(ctx, last, "test"))
	recent, err := r.Recent(ctx, func(x *Index) bool { return x.ID != "p-20300103-000000-9" })
	var got []string
	for _, x := range recent {
		got = append(got, x.ID)
	}
	if ok(t, err); !slices.Equal(got, []string{"a-20300101-000000-1", "p-20300103-000000-9", "p-20300102-000000-8"}) {
		t.Error(got)
	}
}

func TestLineageAndRetirementFormat(t *testing.T) {
	r, ctx := repoInTempDir(t), t.Context()
	raw, err := os.ReadFile("testdata/index-lineage")
	ok(t, err)
	x, err := r.decodeIndex("fixture", raw)
	if ok(t, err); x.Lineage != (Lineage{"a:volume:0000000000000001", 2, "c"}) {
		t.Fatal(x.Lineage)
	}
	ok(t, r.Retire(ctx, "b", x.Lineage, 100, "deleted"))
	if has, err := r.b.Has(ctx, "retired/0cdcb0a295d42cf731b07d15bb74ca9f-2-100-deleted"); !has {
		t.Fatal("the note has another name: ", err)
	}
	retired, err := r.Retired(ctx)
	undeleted, promoted, foreign := *x, *x, *x
	undeleted.CutUnixNs, promoted.Lineage.Generation, foreign.ClusterUUID = 101, 3, "c"
	if ok(t, err); retired(x) != "deleted" || retired(&undeleted)+retired(&promoted)+retired(&foreign) != "" {
		t.Error("the note applies to the wrong backups")
	}
}

func TestFormatOfAContinuedSubject(t *testing.T) {
	raw, err := os.ReadFile("testdata/index-continues")
	ok(t, err)
	x, err := repoInTempDir(t).decodeIndex("fixture", raw)
	if ok(t, err); x.FirstSubject() != (Subject{1, "a:volume:0000000000000001"}) || x.Subject().VolumeID != 7 {
		t.Errorf("%+v", x)
	}
}
