// This file lists and finds the backups in a repository, whether it is registered or not.

package backupops

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// repoOperations returns the operations that RepoRef.Ask accepts. Hosts and commands of different
// versions exchange their names, arguments and results.
func repoOperations() map[string]repoOperation {
	return map[string]repoOperation{
		"list":     {RepoList, listBackups},
		"find":     {RepoList, findBackup},
		"verify":   {RepoUse, verifyBackups},
		"export":   {RepoUse, exportBackup},
		"attach":   {RepoUse, serveReads},
		"expire":   {RepoUse, expireBackups},
		"check":    {RepoList, func(context.Context, *repoCall) (any, error) { return true, nil }}, // opening it is the check
		"inspect":  {RepoSetUp, inspectLocation},
		"register": {RepoSetUp, prepareRepository},

		"format":      {RepoList, func(_ context.Context, c *repoCall) (any, error) { return c.repo.Format(), nil }},
		"salvage":     {RepoUse, salvageBackup},
		"former":      {RepoList, askFormer},
		"upgrade":     {RepoSetUp, upgradeRegistered},
		"vm-list":     {RepoList, listVMBackups},
		"vm-manifest": {RepoList, readManifest},
	}
}

// backupQuery selects backups.
type backupQuery struct {
	Name string `json:"name"` // VOLUME@ID, VOLUME or ""
	// If Cluster is not nil, a VOLUME must be unambiguous for the cluster with this id.
	Cluster *string `json:"cluster,omitempty"`
	Salvage bool    `json:"salvage,omitempty"` // attach it even if it is known to be wrong

	Former *FormerTenant `json:"former,omitempty"` // for askFormer
}

// checkBackupName refuses a name that would lead out of the repository's own objects. It also refuses
// an empty ID, as from an unset variable, which would select the latest backup.
func checkBackupName(name string) error {
	if volume, id := ids.ParseName(name); strings.Contains(name, "/") || strings.HasPrefix(volume, ".") || strings.HasPrefix(id, ".") || strings.HasSuffix(name, "@") {
		return status.Errorf(status.Invalid, "%q is not a valid backup name: write VOLUME or VOLUME@BACKUP", name)
	}
	return nil
}

func (c *repoCall) query() (q backupQuery, err error) {
	if err := c.Arguments(&q); err != nil {
		return q, err
	}
	return q, checkBackupName(q.Name)
}

// isMetadata reports whether a backup's name is that of a metadata backup.
func isMetadata(name string) bool {
	volume, _ := ids.ParseName(name)
	kind, _ := (&backup.Index{Volume: volume}).Document()
	return kind == backup.DocumentMeta
}

// checkMayTouch reserves reading and deleting metadata backups for those who may make them.
func (c *repoCall) checkMayTouch(names ...string) error {
	if c.limited && slices.ContainsFunc(names, isMetadata) {
		return status.Errorf(status.Permission, "only an administrator may export or delete a backup of the metadata")
	}
	return nil
}

func errNoBackup(repo, name string) error {
	return status.Errorf(status.NotFound, "%s has no backup %s: list backups with `cairn backup ls %s`", repo, name, ids.ShellWord(repo))
}

// listingNotice is the number of indexes after which a listing says how far it is.
const listingNotice = 2000

// list returns summaries of the backups of a volume, or of all volumes, that the caller may see.
func (c *repoCall) list(ctx context.Context, volume string) (backup.Listing, error) {
	var read atomic.Int64
	return c.visible(c.repo.Summaries(ctx, volume, func() {
		if n := read.Add(1); n%listingNotice == 0 {
			c.Say("%d backups listed so far", n)
		}
	}))
}

func (c *repoCall) visible(l backup.Listing, err error) (backup.Listing, error) {
	for _, xs := range []*[]*backup.Index{&l.Complete, &l.Running, &l.Documents} {
		*xs = slices.DeleteFunc(*xs, func(x *backup.Index) bool { return !c.owner.has(x) })
	}
	return l, err
}

// find returns the one backup that q selects.
func (c *repoCall) find(ctx context.Context, q backupQuery) (*backup.Index, error) {
	x, err := c.repo.Find(ctx, q.Name)
	switch {
	case c.row != nil && (status.Of(err) == status.NotFound || err == nil && !c.owner.has(x)):
		return nil, errNoBackup(c.name, q.Name)
	case err != nil || q.Cluster == nil:
		return x, err
	}
	return x, checkUnambiguous(ctx, c.repo, q.Name, x, *q.Cluster, c.owner)
}

// Backups lists the backups of a volume, or of all volumes if volume is empty. Complete backups
// come first, oldest first, followed by incomplete and damaged ones.
func (r RepoRef) Backups(ctx context.Context, volume string) (all []Backup, err error) {
	err = r.Ask(ctx, "list", backupQuery{Name: volume}, &all)
	for i := range all {
		all[i].setState()
	}
	return all, err
}

func listBackups(ctx context.Context, c *repoCall) (any, error) {
	q, err := c.query()
	if err != nil {
		return nil, err
	}
	l, err := c.list(ctx, q.Name)
	out := []Backup{}
	for i, x := range slices.Concat(l.Complete, l.Running) {
		out = append(out, ViewBackup(x, i < len(l.Complete)))
	}
	for _, d := range l.Damaged {
		out = append(out, Backup{Volume: d.Volume, ID: d.ID, Damaged: d.Err.Error()})
	}
	return out, err
}

// Show returns the backup VOLUME@ID, or the newest backup of VOLUME.
func (r RepoRef) Show(ctx context.Context, name string) (b Backup, err error) {
	err = r.Ask(ctx, "find", backupQuery{Name: name}, &b)
	b.setState()
	return b, err
}

// choose is Show for a caller that wants the backup's data. It refuses a VOLUME as checkUnambiguous does.
func (r RepoRef) choose(ctx context.Context, name string) (b Backup, err error) {
	own := ""
	if r.Meta != nil {
		if own, err = Backups(r.Session).clusterUUID(ctx); err != nil {
			return b, err
		}
	}
	err = r.Ask(ctx, "find", backupQuery{Name: name, Cluster: &own}, &b)
	if err == nil && !ids.IsSnapshot(name) {
		err = cmp.Or(r.checkNewestExists(ctx, b.Name(), b.Name()), r.checkBaseExists(ctx, name, b.Name()))
	}
	return b, err
}

func findBackup(ctx context.Context, c *repoCall) (any, error) {
	q, err := c.query()
	if err != nil {
		return nil, err
	}
	x, err := c.find(ctx, q)
	if err != nil {
		return nil, err
	}
	return ViewBackup(x, true), nil
}
