package backup

import (
	"bytes"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// firstPiece returns the location of a backup's first piece.
func firstPiece(t *testing.T, r *Repo, x *Index) piece {
	pieces, err := r.pieces(t.Context(), x, 0)
	ok(t, err)
	return pieces[0]
}

func flipBit(t *testing.T, r *Repo, p piece) {
	raw, err := r.raw().Get(t.Context(), p.path())
	ok(t, err)
	raw[p.at+50] ^= 1
	ok(t, r.raw().Put(t.Context(), p.path(), raw))
}

func mustBeDamaged(t *testing.T, r *Repo, names ...string) {
	t.Helper()
	if got, err := r.Damages(t.Context()); err != nil || !slices.Equal(slices.Sorted(maps.Keys(got)), names) {
		t.Errorf("damaged: %v, %v; want %v", got, err, names)
	}
}

func verifyAll(t *testing.T, r *Repo) []Bad {
	l, err := r.List(t.Context(), "")
	ok(t, err)
	bad, _, err := r.Verify(t.Context(), slices.Concat(l.Documents, l.Complete), func(int64) {})
	ok(t, err)
	return bad
}

// Whatever meets a damaged piece marks exactly the backups that need it. They are good again once it is.
func TestDamageIsRecordedForAllThatShareIt(t *testing.T) {
	forAllFormats(t, func(t *testing.T, r *Repo, _ string) {
		ctx, d := t.Context(), twoPieces()
		first := backUp(t, r, d, "1", nil)
		second := backUp(t, r, d, "2", first)
		d.write(PieceBytes-1, []byte("x"))
		backUp(t, r, d, "3", second)
		want, p := []string{"db@1", "db@2"}, firstPiece(t, r, first)
		if r.Format() == CurrentFormat {
			ok(t, r.PutDocument(ctx, &Index{Volume: "vm=web", ID: "2", Parts: []string{"db@2"}}, []byte("manifest")))
			want = append(want, "vm=web@2")
		}
		for _, notice := range []func(x *Index){
			func(x *Index) { _, _, _ = r.Verify(ctx, []*Index{x}, func(int64) {}) },
			func(x *Index) { _ = r.Restore(ctx, x, nil, make(image, x.SizeBytes), nil) },
			func(x *Index) { _, _ = r.ReadDocument(ctx, x) },
		} {
			flipBit(t, r, p)
			notice(new(*first))
			mustBeDamaged(t, r, want...)
			flipBit(t, r, p)
			verifyAll(t, r)
			mustBeDamaged(t, r)
		}
		ok(t, r.MarkDamaged(ctx, first, "wrong data"))
		verifyAll(t, r)
		mustBeDamaged(t, r, "db@1")
		_, err := removeLocked(t, r, "db@1")
		if marks, _ := r.marked(ctx, ""); err != nil || len(marks) > 0 {
			t.Errorf("marks after the deletion: %v, %v", marks, err)
		}
	})
}

func TestSweepNoticesMissingDataAndTheNextBackupIsWhole(t *testing.T) {
	forAllFormats(t, func(t *testing.T, r *Repo, _ string) {
		d := twoPieces()
		x := backUp(t, r, d, "1", nil)
		ok(t, r.raw().Remove(t.Context(), firstPiece(t, r, x).path()))
		_, err := removeLocked(t, r)
		ok(t, err)
		mustBeDamaged(t, r, "db@1")
		ok(t, r.Upgrade(t.Context()))
		mustHold(t, r, backUp(t, r, d, "2", x), d.data)
	})
}

// A stalled operation finds an expired backup's data gone, and records that after an earlier release has written it again.
func TestObjectThatWasWrittenAgainIsNotDamage(t *testing.T) {
	r := newLooseRepoIn(t, newMemory(), "")
	x := backUpText(t, r, "1", "text")
	for _, p := range []piece{firstPiece(t, r, x), x.list(0)} {
		found := r.newDamage()
		_ = found.addMissing(p.path())
		ok(t, found.record(t.Context(), nil, func() {}))
		mustBeDamaged(t, r)
	}
}

func TestSweepNamesTheBackupWithAMissingList(t *testing.T) {
	r := newLooseRepoIn(t, newMemory(), "")
	ok(t, r.b.Remove(t.Context(), backUpText(t, r, "1", "text").list(0).path()))
	if _, err := r.Sweep(t.Context(), SweepOptions{}); err == nil || !strings.Contains(err.Error(), "backup rm memory db@1") {
		t.Error(err)
	}
	mustBeDamaged(t, r, "db@1")
}

func TestBackupThatRunsDuringAVerificationIsWholeOrMarked(t *testing.T) {
	atEveryRequest(t, func(r, other *Repo, _ *MemStorage, meddle *func()) {
		d := twoPieces()
		base := backUp(t, other, d, "1", nil)
		*meddle = func() { flipBit(t, other, firstPiece(t, other, base)); verifyAll(t, other) }
		x, err := other.Find(t.Context(), backUp(t, r, d, "2", base).Name())
		if ok(t, err); x.Damage == "" {
			mustHold(t, other, x, d.data)
		}
	})
}

func TestSalvageSkipsOnlyWhatIsLost(t *testing.T) {
	forAllFormats(t, func(t *testing.T, r *Repo, _ string) {
		d := noisyDisk(2 << 20)
		x := backUp(t, r, d, "1", nil)
		flipBit(t, r, firstPiece(t, r, x))
		to, lost := make(image, x.SizeBytes), map[uint64]uint64{}
		ok(t, r.RestoreWith(t.Context(), x, RestoreOptions{To: to, Lost: func(off, n uint64) { lost[off] = n }}))
		if clear(d.data[:x.pieceBytes()]); !bytes.Equal(to, d.data) || !maps.Equal(lost, map[uint64]uint64{0: x.pieceBytes()}) {
			t.Errorf("wrong data, or lost %v", lost)
		}
	})
}

// A restore needs no write, and damage that cannot be recorded is still reported.
func TestRepositoryThatRefusesWrites(t *testing.T) {
	r, other, _ := watched(t, InitOptions{}, func(what, _ string) error {
		if what == "put" {
			return errors.New("an unknown refusal")
		}
		return nil
	})
	flipBit(t, other, firstPiece(t, other, backUp(t, other, twoPieces(), "1", nil)))
	_, err := r.Pin(t.Context(), "db@1", TaskID{"c", 1})
	ok(t, err)
	verifyAll(t, r)
	mustBeDamaged(t, r, "db@1")
}

func TestEmptiedVersionedBucket(t *testing.T) {
	ctx, b := t.Context(), newLockingBucket()
	r, d, before := newRepoIn(t, b, "secret"), twoPieces(), b.Time
	backUp(t, r, d, "1", nil)
	b.Time = b.Time.Add(time.Hour)
	for _, name := range b.Names("") {
		ok(t, b.Remove(ctx, name))
	}
	if _, err := Init(ctx, b, InitOptions{}); status.Of(err) != status.Exists {
		t.Errorf("a new repository over it: %v", err)
	}
	for range 2 {
		known, err := OpenKnown(ctx, b, r.Identity())
		ok(t, err)
		if _, err := known.List(ctx, ""); err == nil || !strings.Contains(err.Error(), "--as-of") {
			t.Errorf("as it is now: %v", err)
		}
		known, err = known.AsOf(before)
		ok(t, err)
		located, err := OpenAsOf(ctx, b, given("secret"), before)
		ok(t, err)
		for _, then := range []*Repo{known, located} {
			x, err := then.Find(ctx, "db")
			ok(t, err)
			mustHold(t, then, x, d.data)
		}
		ok(t, newRepoIn(t, newMemory(), "").rec.put(ctx, b, formatName)) // as an earlier release would
	}
}

func TestBackupNoticesThatItsBaseHasLostItsData(t *testing.T) {
	for _, passphrase := range []string{"", "secret"} {
		dir, err := OpenDir(t.TempDir(), true)
		ok(t, err)
		r, d := newRepoIn(t, dir, passphrase), twoPieces()
		x := backUp(t, r, d, "1", nil)
		ok(t, os.RemoveAll(filepath.Join(dir.path, dataDir)))
		d.write(PieceBytes, []byte("new"))
		mustHold(t, r, backUp(t, r, d, "2", x), d.data)
		mustBeDamaged(t, r, "db@1")
	}
}

// The failed backup has written the pack. Neither a later backup nor its own next attempt may rely on it.
func TestDamageOfAnUnfinishedBackupIsNotHandedOn(t *testing.T) {
	ctx, d := t.Context(), twoPieces()
	_, r, s := watched(t, InitOptions{}, nil)
	failed := &Index{Volume: "db", ID: "1", SizeBytes: uint64(len(d.data))}
	if err := errors.Join(r.Begin(ctx, failed), r.Create(ctx, failed, nil, d.dirty, failingDisk{d, &s.Time, PieceBytes}, func(int64) {})); !errors.Is(err, errDead) {
		t.Fatal(err)
	}
	flipBit(t, r, firstPiece(t, r, backUp(t, r, d, "2", nil)))
	verifyAll(t, r)
	for _, id := range []string{"3", "1"} {
		mustHold(t, r, backUp(t, r, twoPieces(), id, nil), d.data)
	}
	mustBeDamaged(t, r, "db@2")
}

func TestRestOfADamagedBackupStaysLocked(t *testing.T) {
	_, r, s := watched(t, InitOptions{Lock: day}, nil)
	d := twoPieces()
	base := backUp(t, r, d, "1", nil)
	d.write(PieceBytes, []byte("new"))
	x := backUp(t, r, d, "2", base)
	s.set(base.list(0).path(), nil)
	s.Time = s.Time.Add(day * 3 / 4)
	if _, err := r.RenewLock(t.Context(), x); status.Of(err) != status.Corrupt {
		t.Error(err)
	}
	for _, name := range []string{x.list(0).path(), x.file(stateComplete).path()} {
		if until, _ := s.Keeps(name); until.Unix() <= x.LockedUntilUnix {
			t.Errorf("the lock of %s was not renewed", name)
		}
	}
	mustBeDamaged(t, r, "db@1", "db@2")
}

func TestBackupNoticesATruncatedPack(t *testing.T) {
	r, d := repoInTempDir(t), twoPieces()
	x := backUp(t, r, d, "1", nil)
	ok(t, r.b.Put(t.Context(), x.list(0).path(), []byte("short")))
	mustHold(t, r, backUp(t, r, d, "2", x), d.data)
	mustBeDamaged(t, r, "db@1")
}

func TestNewestBackupWithADamagedIndexIsNotSkippedForAPolicys(t *testing.T) {
	r := repoInTempDir(t)
	backUpText(t, r, "prod-20260101-000000-1", "older")
	ok(t, r.b.Put(t.Context(), backUpText(t, r, "20260102-000000-000", "newer").file(stateComplete).path(), nil))
	if x, err := r.Find(t.Context(), "db"); status.Of(err) != status.Corrupt {
		t.Errorf("found %v, %v", x, err)
	}
}
