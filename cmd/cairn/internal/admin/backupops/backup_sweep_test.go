package backupops

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/proto/status"
)

// twoBackups returns an immutable repository with two backups of db that share nothing.
func twoBackups(t *testing.T) (s *backup.MemStorage, repo *backup.Repo, all []*backup.Index) {
	s = backup.NewMemStorage(true, time.Now())
	repo, err := backup.Init(t.Context(), s.Direct(), backup.InitOptions{Lock: 24 * time.Hour})
	if err == nil {
		repo.Simulate(func() time.Time { return s.Time }, rand.Text)
	}
	for _, id := range []string{"1", "2"} {
		x := &backup.Index{Volume: "db", ID: id, SizeBytes: 512}
		if all = append(all, x); err == nil {
			err = errors.Join(repo.Begin(t.Context(), x), repo.Create(t.Context(), x, nil, backup.Dirty{0: 1}, bytes.NewReader(bytes.Repeat([]byte(id), 512)), func(int64) {}))
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	return s, repo, all
}

func TestIntactBackupStaysLockedIfTheNewestIsDamaged(t *testing.T) {
	s, repo, all := twoBackups(t)
	s.Time = s.Time.Add(10 * 24 * time.Hour)
	files, _, err := repo.Files(t.Context(), all[1])
	if err == nil {
		err = s.Direct().Versions(t.Context(), files[2], func(vs []backup.ObjectVersion) error {
			return s.Direct().RemoveVersion(t.Context(), vs[0].Name, vs[0].ID)
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := renewUpToIntact(t.Context(), repo, all, func() {}); status.Of(err) != status.Corrupt {
		t.Errorf("the renewal ends with %v", err)
	}
	if err := repo.Expire(t.Context(), "db@1"); !errors.Is(err, backup.ErrLocked) {
		t.Errorf("deleting the only intact backup: %v", err)
	}
}

func TestWrongBackupIsAttachedOnlyToSalvageIt(t *testing.T) {
	_, repo, all := twoBackups(t)
	if err := repo.MarkDamaged(t.Context(), all[1], "it differs"); err != nil {
		t.Fatal(err)
	}
	c := &repoCall{Session: &admin.Session{Say: t.Logf}, repo: repo}
	for _, salvage := range []bool{false, true} {
		err := c.withReader(t.Context(), backupQuery{Name: "db@2", Salvage: salvage}, func(context.Context, backupLayout, io.ReaderAt) error { return nil })
		if (err == nil) != salvage {
			t.Errorf("salvage %v: %v", salvage, err)
		}
	}
}
