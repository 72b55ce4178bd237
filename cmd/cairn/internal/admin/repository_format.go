// This file chooses the format of new repositories, and upgrades existing ones.

package admin

import (
	"cmp"
	"context"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/proto/status"
)

// The state version and the repository format of release 42b81ef5.
const (
	thirdReleaseState  = 7
	thirdReleaseFormat = 3
)

// RepositoryFormat returns the newest format of repositories that the cluster can still read after a downgrade.
func (s ClusterService) RepositoryFormat(ctx context.Context) (int, error) {
	used, isNew := uint32(0), false
	for _, n := range s.Meta.Nodes(ctx) {
		used, isNew = max(used, n.FormatInUse), isNew || n.Leader && n.FormatInUse == 1 && n.Format > thirdReleaseState
	}
	if used > thirdReleaseState || isNew {
		return backup.CurrentFormat, nil
	}
	id, err := s.Backups().clusterUUID(ctx)
	if id == "" { // a cluster gets its ID with state version 7
		return backup.Version, err
	}
	return thirdReleaseFormat, nil
}

// OpenOrCreate opens the repository for a backup. If it is new, it gets the cluster's RepositoryFormat.
func (s BackupService) OpenOrCreate(ctx context.Context, repo string, p *backup.Passphrase, o HTTPOption) (*backup.Repo, error) {
	b, err := openBucket(repo, true)
	if err != nil {
		return nil, err
	}
	return s.openOrCreateIn(ctx, b, p, o)
}

func (s BackupService) openOrCreateIn(ctx context.Context, b backup.Bucket, p *backup.Passphrase, o HTTPOption) (*backup.Repo, error) {
	if refusal := o.checkEndpoint(backup.EndpointOf(b)); refusal != nil && p.Text == "" { // with a passphrase, none is created
		if exists, _, err := backup.Inspect(ctx, b); !exists {
			return nil, cmp.Or(err, refusal)
		}
	}
	return backup.OpenOrInit(ctx, b, p, func() int {
		format, _ := s.Cluster().RepositoryFormat(ctx) // then the oldest; the backup reports the error
		return format
	})
}

// Upgrade converts a repository to the newest format.
func (r RepoRef) Upgrade(ctx context.Context, breakLock bool) error {
	if r.Repo != nil {
		return r.upgradeRepo(ctx, r.Repo, breakLock)
	}
	if format, err := r.Cluster().RepositoryFormat(ctx); err != nil || format < backup.CurrentFormat {
		return cmp.Or(err, ErrMayDowngrade)
	}
	return r.Ask(ctx, "upgrade", breakLock, new(bool))
}

// ErrMayDowngrade refuses the upgrade of a repository.
var ErrMayDowngrade = status.Errorf(status.Conflict, "the cluster can still run a release that refuses upgraded repositories: run `cairn upgrade finish` first")

func upgradeRegistered(ctx context.Context, c *repoCall) (any, error) {
	var breakLock bool
	if err := c.Arguments(&breakLock); err != nil {
		return nil, err
	}
	repo, err := openRegistered(ctx, c.Vault, c.row, time.Time{})
	if err != nil {
		return nil, err
	}
	return true, c.upgradeRepo(ctx, repo, breakLock)
}

func (s *Session) upgradeRepo(ctx context.Context, repo *backup.Repo, breakLock bool) error {
	if repo.Format() == backup.CurrentFormat {
		s.Say("%s already has the newest format", repo)
		return nil
	}
	err := WithLock(ctx, repo, "", s.Who, s.Say, breakLock, repo.Upgrade)
	if err == nil {
		s.Say("%s now has format %d: the next backup of each volume writes all its data, and earlier releases refuse the repository", repo, repo.Format())
	}
	return err
}
