package backup

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// forAllFormats runs a test on a repository of each format in a directory.
func forAllFormats(t *testing.T, test func(t *testing.T, r *Repo, dir string)) {
	for _, format := range []string{"1", "2 encrypted", "3", "3 encrypted", "4", "4 encrypted"} {
		t.Run(format, func(t *testing.T) {
			dir := t.TempDir()
			d, err := OpenDir(dir, true)
			if err != nil {
				t.Fatal(err)
			}
			passphrase := ""
			if strings.HasSuffix(format, "encrypted") {
				passphrase = "secret"
			}
			test(t, newRepoOfFormat(t, d, int(format[0]-'0'), passphrase), dir)
		})
	}
}

// upgradeFormat3 upgrades a repository of the format in which nothing is freed.
func upgradeFormat3(t *testing.T, r *Repo) {
	t.Helper()
	if r.Format() == attemptFormat {
		ok(t, r.Upgrade(t.Context()))
	}
}

// backUpText makes a backup of volume db that holds text.
func backUpText(t *testing.T, r *Repo, id, text string) *Index {
	t.Helper()
	d := &disk{data: make([]byte, 4096), dirty: Dirty{}}
	d.write(0, []byte(text))
	return backUp(t, r, d, id, nil)
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
		t.Fatal(err)
	}
}

// fileOf returns the file that holds an object.
func fileOf(r *Repo, dir, name string) string {
	if s, ok := r.b.(*encryptedBucket); ok {
		name = s.stored(name)
	}
	return filepath.Join(dir, name)
}

// removeLocked removes backups the way the command does.
func removeLocked(t *testing.T, r *Repo, names ...string) (int, error) {
	t.Helper()
	ctx, l, err := r.Lock(t.Context(), "", "test", false)
	if err != nil {
		return 0, err
	}
	swept, err := r.Remove(ctx, names)
	return swept.Freed, errors.Join(err, l.Unlock())
}

// Files of other programs, in any directory, are neither listed nor deleted, and block nothing.
func TestForeignFilesAreIgnored(t *testing.T) {
	forAllFormats(t, func(t *testing.T, r *Repo, dir string) {
		backUpText(t, r, "1", "one")
		backUpText(t, r, "2", "two")
		if _, err := removeLocked(t, r); err != nil { // creates the directory of locks
			t.Fatal(err)
		}
		var foreign []string
		err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
			if err == nil && e.IsDir() && e.Name() != tempDir {
				for _, name := range []string{".DS_Store", "._2", "Thumbs.db", "@eaDir/x@SynoEAStream", "2 (conflicted copy)", "README"} {
					foreign = append(foreign, filepath.Join(path, name))
				}
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		foreign = append(foreign, filepath.Join(filepath.Dir(fileOf(r, dir, "volumes/db/1")), "notes"))
		foreign = append(foreign, filepath.Join(dir, tempDir, "@eaDir", "x"))
		for _, path := range foreign {
			writeFile(t, path, "not cairn's")
		}
		long := time.Now().Add(-2 * tempStale)
		err = os.Chtimes(filepath.Join(dir, tempDir, "@eaDir"), long, long)
		if _, openErr := OpenDir(dir, true); err != nil || openErr != nil {
			t.Fatal(err, openErr)
		}
		newest := fileOf(r, dir, "volumes/db/2")
		if err := os.Symlink(newest, filepath.Join(filepath.Dir(newest), "latest")); err != nil {
			t.Fatal(err)
		}
		if l, err := r.List(t.Context(), ""); err != nil || len(l.Complete) != 2 || len(l.Running)+len(l.Damaged) > 0 {
			t.Fatalf("listed %+v, %v", l, err)
		}
		want := r.filesFor(1)
		upgradeFormat3(t, r)
		if freed, err := removeLocked(t, r, "db@1"); err != nil || freed != want {
			t.Fatalf("freed %d objects, want a piece and a list: %v", freed, err)
		}
		if x, err := r.Find(t.Context(), "db"); err != nil || !bytes.HasPrefix(restored(t, r, x), []byte("two")) {
			t.Errorf("the newest backup: %+v, %v", x, err)
		}
		for _, path := range foreign {
			if _, err := os.Stat(path); err != nil {
				t.Error(err)
			}
		}
	})
}

// A damaged index is listed and can be removed. Until then it keeps data from being deleted, and a
// restore never silently gets an older backup because of it.
func TestADamagedIndexAffectsOnlyItsBackup(t *testing.T) {
	forAllFormats(t, func(t *testing.T, r *Repo, dir string) {
		ctx := t.Context()
		for _, id := range []string{"1", "2", "3", "4"} {
			backUpText(t, r, id, "backup "+id)
		}
		writeFile(t, fileOf(r, dir, "volumes/db/1"), "")
		if l, err := r.List(ctx, "db"); err != nil || len(l.Complete) != 3 || len(l.Damaged) != 1 || l.Damaged[0].Name() != "db@1" {
			t.Fatalf("listed %+v, %v", l, err)
		}
		if x, err := r.Find(ctx, "db"); err != nil || x.ID != "4" {
			t.Errorf("the newest backup: %+v, %v", x, err)
		}
		if freed, err := removeLocked(t, r, "db@2"); freed > 0 || status.Of(err) != status.Corrupt || !strings.Contains(err.Error(), " db@1`") {
			t.Errorf("freed %d objects beside a damaged index: %v", freed, err)
		}
		writeFile(t, fileOf(r, dir, "volumes/db/4"), "garbage")
		if _, err := r.Find(ctx, "db"); status.Of(err) != status.Corrupt || !strings.HasSuffix(err.Error(), "db@3") {
			t.Errorf("the newest backup is damaged: %v", err)
		}
		want := 3 * r.filesFor(1)
		upgradeFormat3(t, r)
		if freed, err := removeLocked(t, r, "db@1", "db@4"); err != nil || freed != want {
			t.Errorf("freed %d objects, want those of three backups: %v", freed, err)
		}
		if x, err := r.Find(ctx, "db"); err != nil || !bytes.HasPrefix(restored(t, r, x), []byte("backup 3")) {
			t.Errorf("the remaining backup: %+v, %v", x, err)
		}
	})
}

// No data is deleted while an index is under another name, or behind a broken link.
func TestAStrayIndexKeepsItsData(t *testing.T) {
	brokenLink := func(path string) error { return errors.Join(os.RemoveAll(path), os.Symlink("unmounted", path)) }
	for what, stray := range map[string]func(index string) error{
		"renamed": func(p string) error { return os.Rename(p, p+" (conflicted copy)") },
		"folder in capitals": func(p string) error {
			return os.Rename(filepath.Dir(p), filepath.Dir(filepath.Dir(p))+"/"+strings.ToUpper(filepath.Base(filepath.Dir(p))))
		},
		"moved up":          func(p string) error { return os.Rename(p, filepath.Dir(filepath.Dir(p))+"/"+filepath.Base(p)) },
		"link for an index": brokenLink,
		"link for a folder": func(p string) error { return brokenLink(filepath.Dir(p)) },
		"link for all":      func(p string) error { return brokenLink(filepath.Dir(filepath.Dir(p))) },
	} {
		t.Run(what, func(t *testing.T) {
			forAllFormats(t, func(t *testing.T, r *Repo, dir string) {
				backUpText(t, r, "1", "one")
				if err := stray(fileOf(r, dir, "volumes/db/1")); err != nil {
					t.Fatal(err)
				}
				if freed, err := removeLocked(t, r); freed > 0 {
					t.Errorf("freed %d objects: %v", freed, err)
				}
			})
		})
	}
}

// An index behind a broken link is a damaged backup, so a restore does not get an older one.
func TestAnIndexBehindABrokenLinkIsDamaged(t *testing.T) {
	forAllFormats(t, func(t *testing.T, r *Repo, dir string) {
		backUpText(t, r, "1", "one")
		backUpText(t, r, "2", "two")
		newest := fileOf(r, dir, "volumes/db/2")
		if err := errors.Join(os.Remove(newest), os.Symlink("unmounted", newest)); err != nil {
			t.Fatal(err)
		}
		if l, err := r.List(t.Context(), ""); err != nil || len(l.Complete) != 1 || len(l.Damaged) != 1 {
			t.Errorf("listed %+v, %v", l, err)
		}
		if x, err := r.Find(t.Context(), "db"); status.Of(err) != status.Corrupt {
			t.Errorf("found %+v, %v", x, err)
		}
	})
}

// Encryption deletes the unencrypted objects, so it must not overlook a backup.
func TestConversionRefusesADamagedIndex(t *testing.T) {
	b := newMemory()
	r := newRepoIn(t, b, "")
	backUpText(t, r, "1", "one")
	b.objects["volumes/db/1"] = []byte("garbage")
	if _, err := encrypt(t.Context(), b, "secret"); status.Of(err) != status.Corrupt || b.objects["volumes/db/1"] == nil {
		t.Error(err)
	}
}

// A name given for removal cannot reach an object that is not an index.
func TestRemoveStaysAmongIndexes(t *testing.T) {
	forAllFormats(t, func(t *testing.T, r *Repo, _ string) {
		backUpText(t, r, "1", "one")
		for _, name := range []string{"..@" + formatName, "db@../../" + formatName, "db@", "db@2"} {
			if _, err := removeLocked(t, r, name); status.Of(err) != status.NotFound {
				t.Errorf("%s: %v", name, err)
			}
		}
	})
}

// A link to a directory is followed, and the data of backups behind a broken link is not deleted.
func TestSymbolicLinksAreFollowed(t *testing.T) {
	base := t.TempDir()
	link, moved := filepath.Join(base, "link"), filepath.Join(base, "moved")
	writeFile(t, filepath.Join(base, "share", "#recycle", "desktop.ini"), "")
	if err := os.Symlink("share", link); err != nil {
		t.Fatal(err)
	}
	d, err := OpenDir(link, true)
	if err != nil {
		t.Fatal(err)
	}
	r, err := Open(t.Context(), d, true, nil)
	if err != nil {
		t.Fatal(err)
	}
	takeInventory(t, r)
	backUpText(t, r, "1", "one")
	indexes := filepath.Join(link, "volumes", "db")
	if err := errors.Join(os.Rename(indexes, moved), os.Symlink(moved, indexes)); err != nil {
		t.Fatal(err)
	}
	if freed, err := removeLocked(t, r); err != nil || freed > 0 {
		t.Errorf("freed %d objects of a backup behind a link: %v", freed, err)
	}
	if err := os.RemoveAll(moved); err != nil {
		t.Fatal(err)
	}
	if freed, err := removeLocked(t, r); err == nil || freed > 0 {
		t.Errorf("freed %d objects of a backup behind a broken link: %v", freed, err)
	}
}

// fullDisk is a Bucket that has room for empty files only.
type fullDisk struct{ Bucket }

func (f fullDisk) Put(ctx context.Context, name string, data []byte) error {
	if len(data) > 0 {
		return &fs.PathError{Op: "write", Path: name, Err: syscall.ENOSPC}
	}
	return f.Bucket.Put(ctx, name, data)
}

func onFullDisk(r *Repo) *Repo {
	full := &Repo{b: fullDisk{r.b}, rec: r.rec}
	if s, ok := r.b.(*encryptedBucket); ok {
		full.b = newEncryptedBucket(fullDisk{s.Bucket}, s.key)
	}
	return full
}

// Backups can be removed on a full disk, and a backup is still kept out meanwhile.
func TestRemoveOnAFullDisk(t *testing.T) {
	forAllFormats(t, func(t *testing.T, r *Repo, _ string) {
		backUpText(t, r, "1", "one")
		for _, id := range []string{"2", "3"} {
			backUpText(t, r, id, "backup "+id)
		}
		want := 3 * r.filesFor(1)
		upgradeFormat3(t, r)
		full := onFullDisk(r)
		ctx, l, err := full.Lock(t.Context(), "", "test", false)
		if err != nil {
			t.Fatal(err)
		}
		if _, _, err := r.Lock(ctx, "db", "another", false); err == nil {
			t.Error("a backup starts during the removal")
		}
		freed, err := full.Remove(ctx, []string{"db@1", "db@2", "db@3"})
		if err := errors.Join(err, l.Unlock()); err != nil || freed.Freed != want {
			t.Errorf("freed %d objects: %v", freed.Freed, err)
		}
	})
}

// A backup that is removed during its restore is not reported as damage.
func TestRestoreOfARemovedBackup(t *testing.T) {
	forAllFormats(t, func(t *testing.T, r *Repo, _ string) {
		x := backUpText(t, r, "1", "one")
		upgradeFormat3(t, r)
		if _, err := removeLocked(t, r, x.Name()); err != nil {
			t.Fatal(err)
		}
		if err := r.Restore(t.Context(), x, nil, make(image, x.SizeBytes), func(int64) {}); status.Of(err) != status.NotFound || !strings.Contains(err.Error(), "was deleted") {
			t.Error(err)
		}
	})
}
