package backup

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

// takeInventory does what the upgrade steps ask for.
func takeInventory(t *testing.T, r *Repo) {
	t.Helper()
	_, err := r.Abandon(t.Context(), "")
	ok(t, err)
}

// putUnchanged backs up an unchanged volume as release 1.2.0 does: with no order and no pack of its own.
func putUnchanged(t *testing.T, r *Repo, base *Index, id string) *Index {
	x := *base
	x.ID, x.Base, x.Order = id, base.ID, 0
	ok(t, r.putIndex(t.Context(), stateComplete, &x))
	return &x
}

// withOldBackups passes a repository without an inventory to test. x is the only backup that needs some of the data
// once db@1 is deleted, and nothing but its index shows that it exists.
func withOldBackups(t *testing.T, test func(t *testing.T, r *Repo, x *Index)) {
	for _, kind := range []string{"format 1", "format 2", "format 3", "upgraded", "unchanged"} {
		t.Run(kind, func(t *testing.T) {
			dir, err := OpenDir(t.TempDir(), true)
			ok(t, err)
			format := map[string]int{"format 1": 1, "format 2": 2, "format 3": 3, "upgraded": 3, "unchanged": 4}[kind]
			r := newRepoOfFormat(t, dir, format, map[int]string{2: "secret"}[format])
			x := backUpText(t, r, "1", "one")
			if kind == "unchanged" {
				x = putUnchanged(t, r, x, "2")
			} else {
				x = backUpText(t, r, "2", "two")
			}
			if ok(t, r.remove(t.Context(), inventoryName)); kind == "upgraded" {
				ok(t, r.Upgrade(t.Context()))
			}
			test(t, r, x)
		})
	}
}

func mustKeepAll(t *testing.T, r *Repo, names ...string) {
	t.Helper()
	if s, err := r.Remove(t.Context(), names); err != nil || s.Freed != 0 || s.Doubtful == 0 {
		t.Errorf("%+v, %v", s, err)
	}
}

func mustFreeAll(t *testing.T, r *Repo, names ...string) {
	t.Helper()
	upgradeFormat3(t, r)
	s, err := r.Remove(t.Context(), names)
	if left, _ := r.names(t.Context(), dataDir, isUnordered); err != nil || s.Doubtful != 0 || len(left) > 0 {
		t.Errorf("%v are left: %+v, %v", left, s, err)
	}
}

func TestOldBackupSurvivesWhileItsIndexIsAway(t *testing.T) {
	for name, prepare := range map[string]func(t *testing.T, r *Repo){
		"before the inventory": func(*testing.T, *Repo) {},
		"after the inventory":  takeInventory,
		"with the inventory": func(t *testing.T, r *Repo) {
			takeInventory(t, r)
			hide(t, r.String(), r.stored(inventoryName))
		},
		"with a damaged inventory": func(t *testing.T, r *Repo) {
			takeInventory(t, r)
			ok(t, os.Truncate(filepath.Join(r.String(), r.stored(inventoryName)), 30))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withOldBackups(t, func(t *testing.T, r *Repo, x *Index) {
				want := restored(t, r, x)
				prepare(t, r)
				back := hide(t, r.String(), r.stored(x.file(stateComplete).path()))
				mustKeepAll(t, r, "db@1")
				mustKeepAll(t, r)
				if !r.Encrypted() {
					if _, err := Convert(t.Context(), r.b, &Passphrase{Text: "secret"}); status.Of(err) != status.Conflict || !strings.Contains(err.Error(), "--abandon") {
						t.Errorf("encryption: %v", err)
					}
				}
				back()
				mustHold(t, r, x, want)
			})
		})
	}
}

func TestOldBackupsAreFreedAfterTheInventory(t *testing.T) {
	withOldBackups(t, func(t *testing.T, r *Repo, x *Index) {
		takeInventory(t, r)
		for _, names := range [][]string{{"db@1"}, nil, nil} { // the record of the deletion must outlast these
			if s, err := r.Remove(t.Context(), names); err != nil || s.Doubtful != 0 {
				t.Errorf("%+v, %v", s, err)
			}
		}
		mustFreeAll(t, r, x.Name())
	})
}

func TestMissingOldBackupIsGivenUp(t *testing.T) {
	withOldBackups(t, func(t *testing.T, r *Repo, x *Index) {
		takeInventory(t, r)
		hide(t, r.String(), r.stored(x.file(stateComplete).path()))
		mustKeepAll(t, r, "db@1")
		if done, err := r.Abandon(t.Context(), ""); err != nil || done.Backups != 1 {
			t.Errorf("%+v, %v", done, err)
		}
		mustFreeAll(t, r)
	})
}

func TestSweepDiscardsAnInventoryThatOverlooksABackup(t *testing.T) {
	withOldBackups(t, func(t *testing.T, r *Repo, x *Index) {
		takeInventory(t, r)
		later, want := putUnchanged(t, r, x, "3"), restored(t, r, x)
		_, err := r.Remove(t.Context(), nil)
		ok(t, err)
		back := hide(t, r.String(), r.stored(later.file(stateComplete).path()))
		mustKeepAll(t, r, "db@1", x.Name())
		back()
		mustHold(t, r, later, want)
	})
}

// Until a cluster's upgrade is finished, its backups have no order. The missing one shares a pack with a deleted
// one, and its own pack is still in use.
func TestBackupWithoutAnOrderAfterTheInventoryLeavesATrace(t *testing.T) {
	for _, changed := range []bool{false, true} {
		r, d := repoInTempDir(t), &disk{data: make([]byte, ChunkBytes+512), dirty: Dirty{}}
		d.write(ChunkBytes, []byte("first"))
		first := backUp(t, r, d, "1", nil)
		if changed {
			d.write(0, []byte("second"))
		}
		x, want := backUp(t, r, d, "2", first), string(d.data)
		d.write(ChunkBytes, []byte("third"))
		backUp(t, r, d, "3", x)
		back := hide(t, r.String(), x.file(stateComplete).path())
		mustKeepAll(t, r, first.Name())
		back()
		mustHold(t, r, x, []byte(want))
	}
}

func TestOldBackupsAreFreedOnAFullDisk(t *testing.T) {
	withOldBackups(t, func(t *testing.T, r *Repo, x *Index) {
		upgradeFormat3(t, r)
		full := onFullDisk(r)
		mustKeepAll(t, full, "db@1", x.Name())
		if _, err := full.Abandon(t.Context(), ""); !isFull(err) { // this disk never gets room
			t.Error(err)
		}
		mustFreeAll(t, full)
	})
}

// Release 1.2.0 was killed in the last step of a conversion, while it deleted the unencrypted objects.
func TestResumedEncryptionReportsTheDataThatItKeeps(t *testing.T) {
	ctx, b := t.Context(), newMemory()
	r := newRepoOfFormat(t, b, encryptedVersion, "secret")
	backUpText(t, r, "1", "one")
	plain := objectPath((&Repo{b: b}).nameOf([]byte("one")))
	ok(t, errors.Join(b.Put(ctx, plain, []byte("one")), r.remove(ctx, inventoryName)))
	if _, err := encrypt(ctx, b, "secret"); status.Of(err) != status.Conflict || !strings.Contains(err.Error(), "--abandon") {
		t.Errorf("before the inventory: %v", err)
	}
	takeInventory(t, r)
	if _, err := encrypt(ctx, b, "secret"); err != nil || b.objects[plain] != nil {
		t.Errorf("%q is left: %v", b.objects[plain], err)
	}
}
