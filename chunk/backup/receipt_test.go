package backup

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// backUpAs backs up text as x, a backup of db, and puts it after the existing ones.
func backUpAs(t *testing.T, r *Repo, x *Index, text string) *Index {
	t.Helper()
	d := &disk{data: make([]byte, 4096), dirty: Dirty{}}
	d.write(0, []byte(text))
	l, err := r.ListSome(t.Context(), "db", func([]string) []string { return nil })
	x.Volume, x.SizeBytes = "db", 4096
	x.Follow(l.Complete, nil)
	ok(t, errors.Join(err, r.Begin(t.Context(), x), r.Create(t.Context(), x, nil, d.dirty, d, func(int64) {})))
	return x
}

// hide moves a file out of a repository until back is called.
func hide(t *testing.T, dir, stored string) (back func()) {
	path, away := filepath.Join(dir, stored), filepath.Join(t.TempDir(), "away")
	ok(t, os.Rename(path, away))
	return func() { ok(t, os.Rename(away, path)) }
}

func mustBeCorrupt(t *testing.T, what string, err error, want string) {
	t.Helper()
	if status.Of(err) != status.Corrupt || !strings.Contains(err.Error(), want) {
		t.Errorf("%s: %v", what, err)
	}
}

func TestMissingIndexIsNotADeletion(t *testing.T) {
	forAllFormats(t, func(t *testing.T, r *Repo, dir string) {
		ctx := t.Context()
		ok(t, r.Upgrade(ctx))
		backUpAs(t, r, &Index{ID: "1"}, "one")
		x := backUpAs(t, r, &Index{ID: "2"}, "two")
		index, _, _ := r.Traces(x)
		back := hide(t, dir, index)
		for _, name := range []string{"db", "db@2"} {
			_, err := r.Find(ctx, name)
			mustBeCorrupt(t, name, err, "db@2 is missing")
		}
		_, err := removeLocked(t, r, "db@1")
		mustBeCorrupt(t, "sweep", err, "db@2 is missing")
		if damages, err := r.Damages(ctx); err != nil || damages["db@2"] == "" {
			t.Errorf("the damage is %v: %v", damages, err)
		}
		back()
		x, err = r.Find(ctx, "db")
		ok(t, err)
		if bad, _, err := r.Verify(ctx, []*Index{x}, func(int64) {}); err != nil || len(bad) > 0 || x.Damage != "" {
			t.Errorf("after its return: %v, %q, %v", bad, x.Damage, err)
		}

		hide(t, dir, index)
		if freed, err := removeLocked(t, r, "db@2"); err != nil || freed == 0 {
			t.Errorf("giving it up frees %d objects: %v", freed, err)
		}
		for _, prefix := range []string{dataDir, receiptDir, deletedDir} {
			if left, err := r.names(ctx, prefix, func(string) bool { return true }); err != nil || len(left) > 0 {
				t.Errorf("%v are left: %v", left, err)
			}
		}
	})
}

func TestPacksProveALostBackup(t *testing.T) {
	r, ctx := repoInTempDir(t), t.Context()
	backUpAs(t, r, &Index{ID: "1"}, "one")
	index, receipt, _ := r.Traces(backUpAs(t, r, &Index{ID: "2"}, "two"))
	hide(t, r.String(), index)
	hide(t, r.String(), receipt)
	_, err := r.Find(ctx, "db")
	mustBeCorrupt(t, "the latest", err, "name it: db@1")
	_, err = r.Sweep(ctx, SweepOptions{})
	mustBeCorrupt(t, "sweep", err, "--abandon")
	_, err = Convert(ctx, r.b, &Passphrase{Text: "secret"})
	mustBeCorrupt(t, "encryption", err, "--abandon")
	if done, err := r.Abandon(ctx, ""); err != nil || done.Backups != 1 {
		t.Errorf("%+v, %v", done, err)
	}
	if s, err := r.Sweep(ctx, SweepOptions{}); err != nil || s.Freed != 1 {
		t.Errorf("%+v, %v", s, err)
	}
}

// Release 1.2.0 writes no receipts, and deletes a backup by removing its index.
func TestSweepKeepsWhatAnEarlierReleaseMayHaveDeleted(t *testing.T) {
	r, ctx := repoInTempDir(t), t.Context()
	ok(t, r.remove(ctx, inventoryName))
	backUpText(t, r, "1", "one")
	index, _, _ := r.Traces(backUpText(t, r, "2", "two"))
	hide(t, r.String(), index)
	backUpAs(t, r, &Index{ID: "3"}, "three")
	if s, err := r.Remove(ctx, []string{"db@1", "db@3"}); err != nil || s.Freed != 1 || s.Doubtful != 2 {
		t.Errorf("%+v, %v", s, err)
	}
	_, err := r.Abandon(ctx, "")
	if s, sweepErr := r.Sweep(ctx, SweepOptions{}); err != nil || sweepErr != nil || s.Freed != 2 {
		t.Errorf("%+v, %v, %v", s, err, sweepErr)
	}
}

func TestStorageThatRefusesEveryWriteCanBeFreed(t *testing.T) {
	var s *MemStorage
	r, other, s := watched(t, InitOptions{}, func(what, _ string) error {
		if what == "put" && len(s.Names(dataDir)) > 1 {
			return outside(Full, errors.New("quota"))
		}
		return nil
	})
	for _, id := range []string{"1", "2"} {
		backUpAs(t, other, &Index{ID: id}, id)
	}
	ok(t, r.Expire(t.Context(), "db@1"))
	_, err := r.Abandon(t.Context(), "")
	if ok(t, err); len(s.Names(dataDir)) != 1 {
		t.Error(s.Names(""))
	}
}

func TestFormatOfReceiptsAndDeletions(t *testing.T) {
	dir := t.TempDir()
	ok(t, os.CopyFS(dir, os.DirFS("testdata/format4-receipts")))
	b, err := OpenDir(dir, false)
	ok(t, err)
	r, err := Open(t.Context(), b, false, nil)
	ok(t, err)
	l, err := r.List(t.Context(), "db")
	if ok(t, errors.Join(err, r.CheckNoneLost(t.Context(), ""))); len(l.Complete) != 1 || l.Complete[0].Order != 2 || len(l.Damaged) != 1 || l.Damaged[0].ID != "3" {
		t.Errorf("%+v", l)
	}
	ok(t, os.RemoveAll(filepath.Join(dir, deletedDir)))
	mustBeCorrupt(t, "without the record", r.CheckNoneLost(t.Context(), ""), "index is missing")
}

func TestBackupFromTheFutureHidesNoLaterOne(t *testing.T) {
	r, ctx := repoInTempDir(t), t.Context()
	var last *Index
	for i, year := range []int{2030, 2090, 2031, 2032} {
		last = backUpAs(t, r, &Index{ID: fmt.Sprintf("p-%d0101-000000-%d", year, i), CutUnixNs: time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC).UnixNano()}, "data")
	}
	newest, err := r.Find(ctx, "db")
	ok(t, err)
	recent, err := r.Recent(ctx, func(*Index) bool { return true })
	if ok(t, err); newest.ID != last.ID || !slices.Equal(namesOf(recent), []string{last.Name()}) {
		t.Errorf("the newest is %s, and a standby sees %v", newest.ID, namesOf(recent))
	}
	index, _, _ := r.Traces(last)
	hide(t, r.String(), index)
	_, err = r.Find(ctx, "db")
	mustBeCorrupt(t, "without its index", err, last.ID)
}

func TestAnyNewerFileSupersedesAFinalBackup(t *testing.T) {
	for name, c := range map[string]struct {
		harm func(r *Repo, x *Index, index, receipt string)
		want bool
	}{
		"deleted":    {func(r *Repo, x *Index, _, _ string) { ok(t, r.Expire(t.Context(), x.Name())) }, false},
		"marked":     {func(r *Repo, x *Index, _, _ string) { ok(t, r.MarkDamaged(t.Context(), x, "test")) }, true},
		"unreadable": {func(r *Repo, _ *Index, index, _ string) { writeFile(t, filepath.Join(r.String(), index), "x") }, true},
		"missing":    {func(r *Repo, _ *Index, index, _ string) { hide(t, r.String(), index) }, true},
		"lost": {func(r *Repo, _ *Index, index, receipt string) {
			hide(t, r.String(), index)
			hide(t, r.String(), receipt)
		}, true},
		"incomplete": {func(r *Repo, x *Index, _, _ string) {
			ok(t, errors.Join(r.Expire(t.Context(), x.Name()), r.Begin(t.Context(), x)))
		}, true},
	} {
		r := repoInTempDir(t)
		older, _, _ := r.Traces(backUpAs(t, r, &Index{ID: "p-20300101-000000-1", Lineage: Lineage{"a:1", 1, ""}}, "one"))
		writeFile(t, filepath.Join(r.String(), older), "x")
		final := backUpAs(t, r, &Index{ID: "demoted-20300101-000000-5", CutUnixNs: 5, Lineage: Lineage{"a:1", 1, "b"}}, "two")
		x := backUpAs(t, r, &Index{ID: "p-20300101-000000-2", Lineage: Lineage{"a:1", 2, ""}}, "three")
		index, receipt, _ := r.Traces(x)
		c.harm(r, x, index, receipt)
		if got, err := r.Superseded(t.Context(), final); err != nil || got != c.want {
			t.Errorf("%s: %v, %v", name, got, err)
		}
	}
}

func TestResumingRevokesOnlyEarlierFinalBackups(t *testing.T) {
	r, ctx := repoInTempDir(t), t.Context()
	final := &Index{ClusterUUID: "a", CutUnixNs: 50, Lineage: Lineage{"a:1", 1, "b"}}
	next := &Index{ClusterUUID: "a", CutUnixNs: 70, Lineage: Lineage{"a:1", 2, "b"}}
	ok(t, errors.Join(r.Retire(ctx, "a", final.Lineage, 10, Resumed), r.Retire(ctx, "a", next.Lineage, 80, "demoted")))
	retired, err := r.Retired(ctx)
	if ok(t, err); retired(final) != Resumed || retired(next) != "demoted" {
		t.Error(retired(final), retired(next))
	}
}

func TestWrongBackupIsOnlySalvaged(t *testing.T) {
	r, ctx := repoInTempDir(t), t.Context()
	ok(t, r.MarkDamaged(ctx, backUpText(t, r, "1", "one"), "it differs"))
	x, err := r.Find(ctx, "db")
	ok(t, err)
	mustBeCorrupt(t, "restore", r.RestoreWith(ctx, x, RestoreOptions{To: make(image, 4096)}), "--salvage")
	ok(t, r.RestoreWith(ctx, x, RestoreOptions{To: make(image, 4096), Lost: func(_, _ uint64) {}}))
}

func TestBackupSharesNoArchivedPack(t *testing.T) {
	for class, shares := range map[string]bool{"STANDARD": true, "GLACIER_IR": true, "GLACIER": false, "DEEP_ARCHIVE": false} {
		r, d := repoInTempDir(t), noisyDisk(4096)
		base := backUp(t, r, d, "1", nil)
		s3 := pipedS3(t, "", func(w http.ResponseWriter, _ *http.Request) {
			for name := range base.packs() {
				fmt.Fprintf(w, "<ListBucketResult><Contents><Key>%s</Key><StorageClass>%s</StorageClass></Contents></ListBucketResult>", packPath(name), class)
			}
		})
		r.b = dataListedBy{r.b, s3}
		x := backUp(t, r, d, "2", base)
		if mustHold(t, r, x, d.data); (x.Written == 0) != shares {
			t.Errorf("%s: it has written %d bytes", class, x.Written)
		}
	}
}

// dataListedBy takes the listings of data from another bucket.
type dataListedBy struct {
	Bucket
	other Bucket
}

func (b dataListedBy) List(ctx context.Context, prefix string, each func(string) error) error {
	if strings.HasPrefix(prefix, dataDir) {
		return b.other.List(ctx, prefix, each)
	}
	return b.Bucket.List(ctx, prefix, each)
}

func TestLatestBackupIsFoundWhileItIsReplaced(t *testing.T) {
	var replace func()
	r, other, _ := watched(t, InitOptions{}, func(what, name string) error {
		if do := replace; do != nil && what == "get" && strings.HasPrefix(name, stateComplete.dir()) {
			replace = nil
			do()
		}
		return nil
	})
	backUpAs(t, other, &Index{ID: "1"}, "one")
	backUpAs(t, other, &Index{ID: "2"}, "two")
	replace = func() {
		backUpAs(t, other, &Index{ID: "3"}, "three")
		ok(t, other.Expire(t.Context(), "db@2"))
	}
	if x, err := r.Find(t.Context(), "db"); err != nil || x.ID != "3" {
		t.Errorf("%+v, %v", x, err)
	}
}

func TestPacksProveALostBackupOfAnUnchangedVolume(t *testing.T) {
	r, ctx := repoInTempDir(t), t.Context()
	base, x := backUpAs(t, r, &Index{ID: "1"}, "one"), &Index{Volume: "db", ID: "2", SizeBytes: 4096, Base: "1", Order: 2}
	want := restored(t, r, base)
	ok(t, errors.Join(r.Begin(ctx, x), r.Create(ctx, x, base, nil, nil, func(int64) {}), r.Expire(ctx, "db@1")))
	index, receipt, _ := r.Traces(x)
	indexBack, receiptBack := hide(t, r.String(), index), hide(t, r.String(), receipt)
	_, err := r.Sweep(ctx, SweepOptions{})
	mustBeCorrupt(t, "sweep", err, "--abandon")
	indexBack()
	receiptBack()
	mustHold(t, r, x, want)
}

// Listings show the same class for the objects of Intelligent-Tiering, whether they are archived or not.
func TestBackupSharesNoPackInAnArchiveTier(t *testing.T) {
	for _, archived := range []bool{false, true} {
		r, d := repoInTempDir(t), noisyDisk(4096)
		base := backUp(t, r, d, "1", nil)
		s3 := pipedS3(t, "", func(w http.ResponseWriter, q *http.Request) {
			switch {
			case q.Header.Get("Range") == "":
				for name := range base.packs() {
					fmt.Fprintf(w, "<ListBucketResult><Contents><Key>%s</Key><StorageClass>INTELLIGENT_TIERING</StorageClass></Contents></ListBucketResult>", packPath(name))
				}
			case archived:
				w.WriteHeader(http.StatusForbidden)
				fmt.Fprint(w, "<Error><Code>InvalidObjectState</Code></Error>")
			default:
				serveDigits(w, q)
			}
		})
		r.b = dataListedBy{r.b, s3}
		x := backUp(t, r, d, "2", base)
		if mustHold(t, r, x, d.data); (x.Written > 0) != archived {
			t.Errorf("archived %v: it has written %d bytes", archived, x.Written)
		}
	}
}
