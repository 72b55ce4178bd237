package backup

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

const passphrase, recovery = "a passphrase", "469261-067245-509138-229486-008552-699254-104045-639086"

// A repository written by release 28b529c can be read, resumed and encrypted. One encrypted by the
// first release that supported encryption opens with its passphrase and its recovery phrase.
func TestOpenRepositoriesOfEarlierReleases(t *testing.T) {
	ctx := t.Context()
	shows := [][]byte{append(bytes.Repeat([]byte("a"), 4096), make([]byte, 4096)...), append(bytes.Repeat([]byte("a"), 4096), bytes.Repeat([]byte("b"), 4096)...)}
	for _, c := range []struct {
		is string
		p  *Passphrase
	}{{"format1", nil}, {"format2", given(passphrase)}, {"format2", given(recovery)}, {"format3", nil}, {"format3-encrypted", given(passphrase)},
		{"format4", nil}, {"format4-encrypted", given(passphrase)}} {
		dir := t.TempDir()
		if err := os.CopyFS(dir, os.DirFS("testdata/"+c.is)); err != nil {
			t.Fatal(err)
		}
		b, err := OpenDir(dir, true)
		if err != nil {
			t.Fatal(err)
		}
		whole := func(p *Passphrase) *Repo {
			t.Helper()
			r, err := Open(ctx, b, true, p)
			if err != nil {
				t.Fatal(err)
			}
			xs, err := r.Backups(ctx, "db")
			if err != nil || len(xs) < 2 || xs[1].Base != xs[0].ID || xs[1].Written != 8192 {
				t.Fatalf("%s: %+v, %v", c.is, xs, err)
			}
			for i, want := range shows {
				if !bytes.Equal(restored(t, r, xs[i]), want) {
					t.Errorf("%s: %s shows something else", c.is, xs[i].Name())
				}
			}
			return r
		}
		r := whole(c.p)
		running, err := r.Running(ctx, "db")
		if err != nil || len(running) != 1 {
			t.Fatalf("%s: %d running, %v", c.is, len(running), err)
		}
		base, err := r.Find(ctx, "db")
		d := &disk{data: make([]byte, 8192), dirty: Dirty{}}
		d.write(0, []byte("c"))
		if err := errors.Join(err, r.Begin(ctx, running[0]), r.Create(ctx, running[0], base, d.dirty, d, func(int64) {})); err != nil {
			t.Fatal(err)
		}
		if again := whole(c.p); fmt.Sprint("format", again.Format()) != c.is[:7] {
			t.Errorf("%s has become format %d", c.is, again.Format())
		}
		if _, err := encrypt(ctx, b, passphrase); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(filepath.Join(dir, "volumes")); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the folders of volumes are still there: %v", err)
		}
		r = whole(given(passphrase))
		if last, err := r.Find(ctx, "db"); err != nil || !bytes.Equal(restored(t, r, last), d.data) {
			t.Errorf("%s: what was gone on with: %+v, %v", c.is, last, err)
		}
	}
}

// An upgrade changes only the record. Old backups stay readable, an interrupted one resumes, and new
// ones share nothing with them. A process that opened the repository before must not write to it.
func TestUpgrade(t *testing.T) {
	ctx := t.Context()
	for fixture, p := range map[string]*Passphrase{"format1": nil, "format2": given(passphrase), "format3": nil} {
		dir := t.TempDir()
		ok(t, os.CopyFS(dir, os.DirFS("testdata/"+fixture)))
		b, err := OpenDir(dir, true)
		ok(t, err)
		open := func() *Repo {
			r, err := Open(ctx, b, false, p)
			ok(t, err)
			return r
		}
		earlier := open()
		if _, err := earlier.Sweep(ctx, SweepOptions{}); (status.Of(err) == status.Unsupported) != (earlier.Format() < attemptFormat) {
			t.Errorf("%s is swept without a lock: %v", fixture, err)
		}
		ok(t, open().Upgrade(ctx))
		r := open()
		id := r.Identity().ID
		if ok(t, r.Upgrade(ctx)); id == "" || id != cmp.Or(earlier.Identity().ID, id) || open().Identity().ID != id {
			t.Errorf("%s: the ID %q does not last", fixture, id)
		}
		if _, _, err := earlier.Lock(ctx, "db", "me", false); status.Of(err) != status.Conflict {
			t.Errorf("%s is written in its old format: %v", fixture, err)
		}
		l, err := r.List(ctx, "db")
		ok(t, err)
		d, x := &disk{data: restored(t, r, l.Complete[0])}, l.Running[0]
		ok(t, errors.Join(r.Begin(ctx, x), r.Create(ctx, x, nil, Dirty{0: 1}, d, func(int64) {})))
		if freed, err := removeLocked(t, r, namesOf(l.Complete)...); err != nil || freed != 4 || x.Written != 8192 || !bytes.Equal(restored(t, r, x), d.data) {
			t.Errorf("%s: wrote %d bytes, freed %d objects: %v", fixture, x.Written, freed, err)
		}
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
