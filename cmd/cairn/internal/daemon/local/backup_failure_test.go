package local

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/pb"
)

// failingBucket calls fail before it stores an object.
type failingBucket struct {
	backup.Bucket
	fail func(name string) error
}

func (b *failingBucket) Put(ctx context.Context, name string, data []byte) error {
	if err := b.fail(name); err != nil {
		return err
	}
	return b.Bucket.Put(ctx, name, data)
}

// Each write to the repository fails in turn, until the backup succeeds.
func TestFailedBackupLeavesNoSnapshot(t *testing.T) {
	upFor(t, t.TempDir(), func(ctx context.Context, s *admin.Session) {
		s.Progress = func(string, int64) admin.Progress { return silent{} }
		create(ctx, t, s, "a", "")
		create(ctx, t, s, "b", "")
		create(ctx, t, s, "disk", "")
		if _, err := vmops.VMs(s).Create(ctx, vmops.CreateVM{Name: "web", Volume: "disk"}); err != nil {
			t.Fatal(err)
		}
		snapshots := func(name string) int {
			v, err := s.Meta.Volume(ctx, name)
			if err != nil {
				t.Fatal(err)
			}
			return len(volumeops.SnapshotsOf(v, nil))
		}
		for last, backUp := range map[string]func(*backup.Repo) error{
			"b": func(repo *backup.Repo) error {
				return backupops.Backups(s).Create(ctx, backupops.CreateBackup{Volumes: []string{"a", "b"}, Open: func(bool) (*backup.Repo, error) { return repo, nil }, Done: func(*backup.Index) {}})
			},
			"disk": func(repo *backup.Repo) error {
				_, err := backupops.VMBackups(s).BackUp(ctx, backupops.BackUpVM{VM: "web"}, func([]*pb.Volume) (*backup.Repo, error) { return repo, nil })
				return err
			},
		} {
			for good := 0; ; good++ {
				repo := repoThatFailsAfter(t, good)
				err := backUp(repo)
				if err == nil && good > 0 && snapshots(last) == 1 {
					break
				}
				if !errors.Is(err, errBucket) || snapshots(last) > 0 {
					t.Fatalf("after %d writes: %v, and volume %s has %d snapshots", good, err, last, snapshots(last))
				}
			}
		}
	})
}

var errBucket = errors.New("the bucket fails")

// repoThatFailsAfter returns a new repository in which only so many writes succeed, apart from locks.
func repoThatFailsAfter(t *testing.T, good int) *backup.Repo {
	dir, err := backup.OpenDir(t.TempDir(), true)
	if err != nil {
		t.Fatal(err)
	}
	bucket := &failingBucket{dir, func(string) error { return nil }}
	repo, err := backup.Open(t.Context(), bucket, true, nil)
	if err != nil {
		t.Fatal(err)
	}
	bucket.fail = func(name string) error {
		if strings.HasPrefix(name, "locks/") {
			return nil
		}
		if good--; good < 0 {
			return errBucket
		}
		return nil
	}
	return repo
}
