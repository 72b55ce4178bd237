package admin

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// openBucket finds where backups lie.
func openBucket(repo string, create bool) (backup.Bucket, error) {
	scheme, rest, isURL := strings.Cut(repo, "://")
	switch {
	case isURL && strings.EqualFold(scheme, "s3"):
		return backup.OpenS3("s3://" + rest)
	case isURL && strings.EqualFold(scheme, "file") && strings.HasPrefix(rest, "/"):
		repo = rest
	case isURL:
		return nil, status.Errorf(status.Invalid, "%s is no place for backups: name a directory, or s3://BUCKET[/PREFIX] with the store's address in AWS_ENDPOINT_URL", repo)
	}
	if elsewhere.MatchString(repo) {
		if _, err := os.Stat(repo); err != nil {
			return nil, status.Errorf(status.Invalid, "%s looks like a directory of another machine: mount it here, and name where; a directory of that name is ./%[1]s", repo)
		}
	}
	return backup.OpenDir(AtHome(repo), create)
}

// elsewhere is how scp and rsync name what another machine has.
var elsewhere = regexp.MustCompile(`^[^/:]+:`)

func OpenRepo(ctx context.Context, repo string, create bool, p *backup.Passphrase) (*backup.Repo, error) {
	b, err := openBucket(repo, create)
	if err != nil {
		return nil, err
	}
	return backup.Open(ctx, b, create, p)
}

// LastOf are those of some backups that are the last of their volumes: only such a one's
// snapshot is still there, and the next backup does not know of it.
func LastOf(ctx context.Context, repo *backup.Repo, names []string) (last []*backup.Index) {
	for _, n := range names {
		volume, _ := ids.ParseName(n)
		if x, err := repo.Find(ctx, volume); err == nil && x.Name() == n { // an error: Remove tells it
			last = append(last, x)
		}
	}
	return last
}

// AtHome is a path with its ~/ replaced: a shell leaves it in --dir=~/x and in
// configuration files. A folder that is called ~ is there for a reason.
func AtHome(path string) string {
	rest, ok := strings.CutPrefix(path, "~/")
	if !ok {
		return path
	}
	home, err := os.UserHomeDir()
	if _, there := os.Lstat("~"); err != nil || there == nil {
		return path
	}
	return filepath.Join(home, rest)
}

// Backup is a backup as `-o json` shows it.
type Backup struct {
	Volume    string `json:"volume"`
	ID        string `json:"id"`
	Complete  bool   `json:"complete"`
	Created   string `json:"created"` // when the volume was so
	SizeBytes uint64 `json:"sizeBytes"`
	Chunks    int    `json:"chunks"`       // that are not all zeros, 64 MiB each
	Read      uint64 `json:"readBytes"`    // from the volume
	Written   uint64 `json:"writtenBytes"` // that were not there yet
	Base      string `json:"base,omitempty"`
	Snapshot  string `json:"snapshot"`
	ClusterID string `json:"clusterId,omitempty"` // of the cluster that made it
}

// ViewBackup puts a backup into that form.
func ViewBackup(x *backup.Index, complete bool) Backup {
	return Backup{x.Volume, x.ID, complete, x.Created().Format(time.RFC3339), x.SizeBytes, len(x.Chunks), x.Read, x.Written, x.Base, x.Snapshot, x.ClusterUUID}
}

// Backups lists those of a volume, or of all with "": the complete ones, oldest first, then
// the others.
func Backups(ctx context.Context, repo *backup.Repo, volume string) ([]Backup, error) {
	complete, err := repo.Backups(ctx, volume)
	if err != nil {
		return nil, err
	}
	running, err := repo.Running(ctx, volume)
	out := []Backup{}
	for i, x := range append(complete, running...) {
		out = append(out, ViewBackup(x, i < len(complete)))
	}
	return out, err
}
