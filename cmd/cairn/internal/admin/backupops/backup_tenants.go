// This file decides which tenant a backup belongs to. A backup records only a tenant's name, which a later
// tenant may have, and a tenant can write anything into its own repository.

package backupops

import (
	"context"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// FormerTenant recognizes the backups of the removed tenants that had a present tenant's name. The zero
// value recognizes none.
type FormerTenant struct {
	Cluster     string `json:"clusterId"`
	UntilUnixNs int64  `json:"untilUnixNs"`
}

// made reports whether x, if it has the tenant's name, is a former tenant's. Another cluster's tenants are
// matched by name alone.
func (f FormerTenant) made(x *backup.Index) bool {
	return f.UntilUnixNs != 0 && x.CutUnixNs <= f.UntilUnixNs && (x.ClusterUUID == f.Cluster || x.ClusterUUID == "")
}

// FormerTenants returns what had a tenant's name before it. name may be "".
func (s BackupService) FormerTenants(ctx context.Context, name string) (FormerTenant, error) {
	if name == "" {
		return FormerTenant{}, nil
	}
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	for _, t := range rep.GetTenants() {
		if t.Name == name {
			return FormerTenant{rep.ClusterUuid, t.FormerUntilUnixNs}, nil
		}
	}
	return FormerTenant{}, err
}

// repoOwner is the tenant for which a repository is registered. The zero value is the cluster.
type repoOwner struct {
	tenant string
	former FormerTenant
}

// has reports whether a backup exists for the repository's users. It may have had other users before.
func (o repoOwner) has(x *backup.Index) bool {
	return o.tenant == "" || x.Tenant() == o.tenant && !o.former.made(x)
}

// ownerAt returns the owner of a repository that this process has opened by its location. A tenant may have
// changed the ID in the repository, and a path may have several spellings, so either identifies it.
func (s RepositoryService) ownerAt(ctx context.Context, repo *backup.Repo) (repoOwner, error) {
	rep, err := s.Meta.Query(ctx, repositoryQuery(&pb.RepositoryQuery{}))
	for _, row := range rep.GetRepositories() {
		if row.Tenant != "" && (row.Id != "" && row.Id == repo.Identity().ID || locationOwner(row.Url) == locationOwner(repo.String())) {
			former, err := Backups(s.Session).FormerTenants(ctx, row.Tenant)
			return repoOwner{row.Tenant, former}, err
		}
	}
	return repoOwner{}, err
}

// checkDefaultTenant refuses to restore x for the tenant that it names, if that may be the wrong one.
func (s BackupService) checkDefaultTenant(ctx context.Context, repo *backup.Repo, x *backup.Index) error {
	if err := s.checkNotFormer(ctx, x.Name(), x, x.Tenant()); err != nil || s.TaskRun != nil { // for a task, see findToRestore
		return err
	}
	owner, err := Repositories(s.Session).ownerAt(ctx, repo)
	if err == nil && !owner.has(x) {
		err = status.Errorf(status.Invalid, "backup %s is in a repository of tenant %s, but is not that tenant's: choose the new volume's tenant with --tenant NAME or --tenant ''",
			x.Name(), owner.tenant)
	}
	return err
}

// checkNotFormer refuses to give x, which has a tenant's name, to a later tenant of that name. name is for the message.
func (s BackupService) checkNotFormer(ctx context.Context, name string, x *backup.Index, tenant string) error {
	former, err := s.FormerTenants(ctx, tenant)
	if former.made(x) {
		return errFormerTenant(name, tenant, "choose the tenant with --tenant "+tenant+", --tenant OTHER or --tenant ''")
	}
	return err
}

// checkNotFormer is the same check for a restore in place. stored is the backup's name in the repository.
func (o OverwriteOption) checkNotFormer(ctx context.Context, r RepoRef, name, stored, tenant string) error {
	if o.AcrossTenants {
		return nil
	}
	former, err := Backups(r.Session).FormerTenants(ctx, tenant)
	if err != nil || former.UntilUnixNs == 0 {
		return err
	}
	var made bool
	if err = r.Ask(ctx, "former", backupQuery{Name: stored, Former: &former}, &made); made {
		return errFormerTenant(name, tenant, "choose another backup, or add --across-tenants")
	}
	return err
}

// askFormer is the repoOperation that reports whether its query's former tenant has made a backup.
func askFormer(ctx context.Context, c *repoCall) (any, error) {
	q, err := c.query()
	if err != nil {
		return nil, err
	}
	x, err := c.find(ctx, q)
	return err == nil && admin.ValueOr(q.Former, FormerTenant{}).made(x), err
}

func errFormerTenant(name, tenant, remedy string) error {
	return status.Errorf(status.Invalid, "backup %s is older than the present tenant %s, whose users could read the data of an earlier tenant of that name: %s", name, tenant, remedy)
}
