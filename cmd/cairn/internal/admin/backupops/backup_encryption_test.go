package backupops

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/proto/status"
)

// noProgress discards progress.
type noProgress struct{}

func (noProgress) Add(int64)    {}
func (noProgress) Finish(error) {}

// Encrypting a repository twice keeps its key. A directory with other contents is left untouched.
func TestEncryptRepo(t *testing.T) {
	ctx, place := t.Context(), filepath.Join(t.TempDir(), "new")
	s := &admin.Session{Who: "me", Say: t.Logf, Progress: func(string, int64) admin.Progress { return noProgress{} }}
	var phrases [2]string
	for i := range phrases {
		r, err := Backups(s).EncryptRepo(ctx, place, &backup.Passphrase{Text: "secret"}, false, EncryptOptions{AllowShortPassphrase: i == 0})
		if err != nil {
			t.Fatal(err)
		}
		if phrases[i], err = r.Recovery(); err != nil {
			t.Fatal(err)
		}
		if left, err := os.ReadDir(filepath.Join(place, "locks")); len(left) > 0 {
			t.Errorf("locks are left: %v, %v", left, err)
		}
	}
	if phrases[0] != phrases[1] {
		t.Error("the second time it has another key")
	}
	if _, err := Backups(s).EncryptRepo(ctx, place, &backup.Passphrase{Text: "wrong"}, false, EncryptOptions{}); status.Of(err) != status.Permission {
		t.Errorf("another passphrase: %v", err)
	}
	if _, err := OpenRepo(ctx, place, true, &backup.Passphrase{Text: phrases[0]}); err != nil {
		t.Error(err)
	}
	photos := t.TempDir()
	if err := os.WriteFile(filepath.Join(photos, "photo.jpg"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Backups(s).EncryptRepo(ctx, photos, &backup.Passphrase{Text: "secret"}, false, EncryptOptions{}); status.Of(err) != status.Exists {
		t.Errorf("something else is there: %v", err)
	}
	if left, err := os.ReadDir(photos); err != nil || len(left) != 1 {
		t.Errorf("it holds %v, %v", left, err)
	}
}

func TestNoRepositoryIsCreatedByMistake(t *testing.T) {
	t.Chdir(t.TempDir())
	memory, err := os.MkdirTemp("/dev/shm", "repo")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(memory) })
	s, secret := Backups(&admin.Session{}), &backup.Passphrase{Text: "long enough to be accepted"}
	for place, want := range map[string]status.Kind{"typo": status.NotFound, memory: status.Conflict} {
		if _, err := s.EncryptRepo(t.Context(), place, secret, false, EncryptOptions{}); status.Of(err) != want || holdsRepository(place) {
			t.Fatalf("%s: %v", place, err)
		}
	}
	for volatile, want := range map[bool]status.Kind{false: status.Conflict, true: status.OK} {
		if err := s.checkLocation(t.Context(), memory, NewRepositoryOption{NewRepository: true, Volatile: volatile}); status.Of(err) != want {
			t.Errorf("with --volatile=%v: %v", volatile, err)
		}
	}
}
