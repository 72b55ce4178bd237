// This file creates repositories for backups by location, and upgrades those of an old format.

package backupops

import (
	"cmp"
	"context"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
)

// OpenOrCreate opens the repository for a backup. It creates one in an empty location.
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
	return backup.Open(ctx, b, true, p)
}

// Upgrade converts a repository to the newest format.
func (r RepoRef) Upgrade(ctx context.Context, breakLock bool) error {
	if r.Repo != nil {
		return Repositories(r.Session).upgradeRepo(ctx, r.Repo, breakLock)
	}
	return r.Ask(ctx, "upgrade", breakLock, new(bool))
}

func upgradeRegistered(ctx context.Context, c *repoCall) (any, error) {
	var breakLock bool
	if err := c.Arguments(&breakLock); err != nil {
		return nil, err
	}
	repo, err := openRegistered(ctx, c.Vault, c.row, time.Time{})
	if err != nil {
		return nil, err
	}
	return true, Repositories(c.Session).upgradeRepo(ctx, repo, breakLock)
}

func (s RepositoryService) upgradeRepo(ctx context.Context, repo *backup.Repo, breakLock bool) error {
	if repo.Format() == backup.CurrentFormat {
		s.Say("%s already has the newest format", repo)
		return nil
	}
	err := WithLock(ctx, repo, "", s.Who, s.Say, breakLock, repo.Upgrade)
	if err == nil {
		s.Say("%s now has format %d: the next backup of each volume writes all its data, and releases before 1.2.0 refuse the repository", repo, repo.Format())
	}
	return err
}
