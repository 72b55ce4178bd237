package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

const passphrase, recovery = "a passphrase", "469261-067245-509138-229486-008552-699254-104045-639086"

// fixtures are the repositories of the releases. Each has two backups of db, and an interrupted third.
var fixtures = []struct {
	dir string
	p   *Passphrase
}{{"format1", nil}, {"format2", given(passphrase)}, {"format2", given(recovery)}, {"format3", nil}, {"format3-encrypted", given(passphrase)},
	{"format4", nil}, {"format4-encrypted", given(passphrase)}}

// forAllFixtures runs a test on a copy of each. Its function open fails unless the two backups are intact.
func forAllFixtures(t *testing.T, test func(t *testing.T, b *Dir, open func() *Repo)) {
	shows := [][]byte{append(bytes.Repeat([]byte("a"), 4096), make([]byte, 4096)...), append(bytes.Repeat([]byte("a"), 4096), bytes.Repeat([]byte("b"), 4096)...)}
	for _, c := range fixtures {
		t.Run(c.dir, func(t *testing.T) {
			dir := t.TempDir()
			ok(t, os.CopyFS(dir, os.DirFS("testdata/"+c.dir)))
			b, err := OpenDir(dir, true)
			ok(t, err)
			test(t, b, func() *Repo {
				t.Helper()
				r, err := Open(t.Context(), b, true, cmp.Or(c.p, &Passphrase{Ask: func(context.Context, string) (string, error) { return passphrase, nil }}))
				ok(t, err)
				xs, err := r.Backups(t.Context(), "db")
				if err != nil || len(xs) < 2 || xs[1].Base != xs[0].ID || xs[1].Written != 8192 {
					t.Fatalf("%+v, %v", xs, err)
				}
				for i, want := range shows {
					mustHold(t, r, xs[i], want)
				}
				if bad := verifyAll(t, r); len(bad) > 0 {
					t.Errorf("%+v", bad)
				}
				return r
			})
		})
	}
}

func TestOpenRepositoriesOfEarlierReleases(t *testing.T) {
	forAllFixtures(t, func(t *testing.T, b *Dir, open func() *Repo) {
		ctx, r := t.Context(), open()
		if !strings.Contains(t.Name(), fmt.Sprint("format", r.Format())) {
			t.Errorf("it has format %d", r.Format())
		}
		takeInventory(t, r)
		_, err := removeLocked(t, r)
		ok(t, err)
		l, err := open().List(ctx, "")
		if ok(t, err); len(l.Running) != 1 {
			t.Errorf("%d are running", len(l.Running))
		}
		_, err = removeLocked(t, r, namesOf(l.all())...)
		ok(t, err)
		if format, _, err := FormatOf(ctx, b); err != nil || format != r.Format() {
			t.Errorf("it has become format %d: %v", format, err)
		}
		mustFreeAll(t, r)
	})
}

func TestEncryptRepositoriesOfEarlierReleases(t *testing.T) {
	forAllFixtures(t, func(t *testing.T, b *Dir, open func() *Repo) {
		ctx, plain := t.Context(), open()
		takeInventory(t, plain)
		_, err := encrypt(ctx, b, passphrase)
		ok(t, err)
		if _, err := os.Stat(filepath.Join(b.path, "volumes")); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the folders of volumes are still there: %v", err)
		}
		if r := open(); !plain.Encrypted() {
			if loose, err := r.names(ctx, dataDir, isLoose); err != nil || len(loose) > 0 || r.Format() != CurrentFormat {
				t.Errorf("format %d has %v, %v", r.Format(), loose, err)
			}
			resumeFixture(t, r)
		}
	})
}

// resumeFixture completes the interrupted backup.
func resumeFixture(t *testing.T, r *Repo) (x *Index, data []byte) {
	l, err := r.List(t.Context(), "db")
	ok(t, err)
	base, x := l.Complete[1], l.Running[0]
	d := &disk{data: restored(t, r, base), dirty: Dirty{}}
	d.write(0, []byte("c"))
	ok(t, errors.Join(r.Begin(t.Context(), x), r.Create(t.Context(), x, base, d.dirty, d, func(int64) {})))
	mustHold(t, r, x, d.data)
	return x, d.data
}

// An upgrade changes only the record. Old backups stay readable, an interrupted one resumes, and new
// ones share nothing with them. A process that opened the repository before must not write to it.
func TestUpgrade(t *testing.T) {
	forAllFixtures(t, func(t *testing.T, _ *Dir, open func() *Repo) {
		ctx, earlier := t.Context(), open()
		if _, err := earlier.Sweep(ctx, SweepOptions{}); (status.Of(err) == status.Unsupported) != (earlier.Format() < attemptFormat) {
			t.Errorf("a sweep without a lock: %v", err)
		}
		ok(t, open().Upgrade(ctx))
		r := open()
		id := r.Identity().ID
		if ok(t, r.Upgrade(ctx)); id == "" || id != cmp.Or(earlier.Identity().ID, id) || open().Identity().ID != id {
			t.Errorf("the ID %q does not last", id)
		}
		if _, err := removeLocked(t, earlier); (status.Of(err) == status.Conflict) != (earlier.Format() < CurrentFormat) {
			t.Errorf("it is written in its old format: %v", err)
		}
		l, err := r.List(ctx, "")
		ok(t, err)
		x, data := resumeFixture(t, r)
		takeInventory(t, r)
		_, err = removeLocked(t, r, namesOf(slices.Concat(l.Complete, l.Documents))...)
		left, _ := r.names(ctx, dataDir, isLoose)
		lists, _ := r.names(ctx, condemnedDir, func(string) bool { return true })
		if mustHold(t, r, x, data); err != nil || len(left)+len(lists) > 0 {
			t.Errorf("%v and %v are left: %v", left, lists, err)
		}
	})
}

// failsAfter is a Bucket whose disk is full, or whose machine is off, after a number of writes.
type failsAfter struct {
	Bucket
	writes *int
}

func (f failsAfter) Put(ctx context.Context, name string, data []byte) error {
	if *f.writes--; *f.writes < 0 {
		return &fs.PathError{Op: "write", Path: name, Err: syscall.ENOSPC}
	}
	return f.Bucket.Put(ctx, name, data)
}

func TestUpgradeThatStopsAtEachWrite(t *testing.T) {
	for writes := range 3 {
		t.Run(fmt.Sprint(writes), func(t *testing.T) {
			forAllFixtures(t, func(t *testing.T, b *Dir, open func() *Repo) {
				left, r := writes, open()
				if s, encrypted := r.b.(*encryptedBucket); encrypted {
					r.b = newEncryptedBucket(failsAfter{b, &left}, s.key)
				} else {
					r.b = failsAfter{b, &left}
				}
				if err := r.Upgrade(t.Context()); (left < 0) != (err != nil) || left < 0 && writes == 2 {
					t.Fatalf("%d writes are left: %v", left, err)
				}
				ok(t, open().Upgrade(t.Context())) // open verifies every backup
				if format := open().Format(); format != CurrentFormat {
					t.Errorf("the format is %d", format)
				}
			})
		})
	}
}

// An index keeps the number of metadata restores under the same key, and an older one has none.
func TestIndexWithRestores(t *testing.T) {
	const path = "volumes/db/20260105-030405-678"
	ctx, dir := t.Context(), t.TempDir()
	fixture, err := os.ReadFile("testdata/index-restores")
	ok(t, errors.Join(err, os.CopyFS(dir, os.DirFS("testdata/format3")), os.WriteFile(filepath.Join(dir, path), fixture, 0o600)))
	b, err := OpenDir(dir, true)
	ok(t, err)
	r, err := Open(ctx, b, false, nil)
	ok(t, err)
	older, err := r.Find(ctx, "db@20260103-030405-678")
	ok(t, err)
	x, err := r.Find(ctx, "db@20260105-030405-678")
	if ok(t, err); x.Restores != 2 || older.Restores != 0 || !bytes.Equal(restored(t, r, x), restored(t, r, older)) {
		t.Errorf("the indexes are %+v and %+v", older, x)
	}
	ok(t, r.putJSON(ctx, path, x, 0))
	if written, err := os.ReadFile(filepath.Join(dir, path)); err != nil || !bytes.Equal(written, fixture) {
		t.Errorf("it is now written as %s: %v", written, err)
	}
}

func TestCompressedIndexAndMarkOfFormat4(t *testing.T) {
	b, err := OpenDir("testdata/format4", false)
	ok(t, err)
	r, err := Open(t.Context(), b, false, nil)
	ok(t, err)
	x, err := r.Find(t.Context(), "wide")
	ok(t, err)
	var got [1]byte
	if _, err := r.NewReader(t.Context(), x).ReadAt(got[:], 199*ChunkBytes); err != nil || got[0] != 200 || x.Damage != "it differs from its snapshot" {
		t.Errorf("read %v, %v; the damage is %q", got, err, x.Damage)
	}
}

// The fixture lists the backups of format4.
func TestInventoryFixture(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	fixture, err := os.ReadFile("testdata/inventory")
	ok(t, errors.Join(err, os.CopyFS(dir, os.DirFS("testdata/format4")), os.WriteFile(filepath.Join(dir, inventoryName), fixture, 0o600)))
	b, err := OpenDir(dir, true)
	ok(t, err)
	r, err := Open(ctx, b, false, nil)
	ok(t, err)
	ok(t, r.checkNoneDoubtful(ctx))
	takeInventory(t, r)
	if written, err := os.ReadFile(filepath.Join(dir, inventoryName)); err != nil || !bytes.Equal(written, fixture) {
		t.Errorf("it is now written as %q: %v", written, err)
	}
}
