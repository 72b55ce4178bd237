// This file interprets the repository that a command names, and opens those that are not registered.

package backupops

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// openBucket opens the directory or S3 bucket of a repository.
func openBucket(repo string, create bool) (backup.Bucket, error) {
	location, err := parseLocation(repo)
	switch {
	case err != nil:
		return nil, err
	case IsS3(location):
		return backup.OpenS3(location)
	case create:
		if err := linux.CheckMounted(location); err != nil {
			return nil, fmt.Errorf("cannot keep backups in %s: %w; mount it, or name another directory", location, err)
		}
	}
	return backup.OpenDir(location, create)
}

func IsS3(location string) bool { return strings.HasPrefix(location, "s3://") }

// parseLocation returns the path of a directory, or an address that begins with s3://.
func parseLocation(repo string) (string, error) {
	scheme, rest, isURL := strings.Cut(repo, "://")
	switch {
	case repo == "":
		return "", status.Errorf(status.Invalid, "the location of the backup repository is empty: specify a directory or s3://BUCKET[/PREFIX]")
	case isURL && strings.EqualFold(scheme, "s3"):
		return "s3://" + rest, nil
	case isURL && strings.EqualFold(scheme, "file") && strings.HasPrefix(rest, "/"):
		repo = rest
	case isURL:
		return "", status.Errorf(status.Invalid, "%s is not a valid backup repository: specify a directory, or s3://BUCKET[/PREFIX] with the endpoint in AWS_ENDPOINT_URL", repo)
	}
	if remotePath().MatchString(repo) {
		if _, err := os.Stat(repo); err != nil {
			return "", status.Errorf(status.Invalid, "%s looks like a directory on another machine: mount it and specify the mount point; for a local "+
				"directory of that name, use ./%[1]s", repo)
		}
	}
	return AtHome(repo), nil
}

// remotePath matches the HOST:PATH syntax of scp and rsync.
var remotePath = lazy.Regexp(`^[^/:]+:`)

// OpenRepo opens a backup repository, and creates it if create is set.
func OpenRepo(ctx context.Context, repo string, create bool, p *backup.Passphrase) (*backup.Repo, error) {
	b, err := openBucket(repo, create)
	if err != nil {
		return nil, err
	}
	return backup.Open(ctx, b, create, p)
}

// OpenRepoAsOf opens a repository as it was at a time, or as it is if the time is zero.
func OpenRepoAsOf(ctx context.Context, repo string, p *backup.Passphrase, t time.Time) (*backup.Repo, error) {
	if t.IsZero() {
		return OpenRepo(ctx, repo, false, p)
	}
	b, err := openBucket(repo, false)
	if err != nil {
		return nil, err
	}
	return backup.OpenAsOf(ctx, b, p, t)
}

// snapshotsLeftBy returns the snapshots, as VOLUME@SNAPSHOT, that no backup deletes once the named
// backups are removed. A volume keeps the snapshot of its latest backup and of an incomplete one, and
// the next backup finds them through their indexes.
func snapshotsLeftBy(ctx context.Context, repo *backup.Repo, names []string) (left []string) {
	listings := map[string]backup.Listing{}
	for _, n := range names {
		volume, id := ids.ParseName(n)
		l, ok := listings[volume]
		if !ok {
			l, _ = repo.Summaries(ctx, volume, nil) // Remove reports any error
			listings[volume] = l
		}
		latest := ""
		if len(l.Complete) > 0 {
			latest = l.Complete[len(l.Complete)-1].ID
		}
		newerDamaged := id > latest && slices.ContainsFunc(l.Damaged, func(d backup.Damaged) bool { return d.ID == id })
		incomplete := withID(l.Running, id) != nil
		if (id == latest) != incomplete || newerDamaged { // if both, only the leftover incomplete index is removed
			left = append(left, ids.SnapshotName(volume, backupSnapshot+id))
		}
	}
	return left
}

// AtHome expands a leading ~/ in path, which no shell does in --dir=~/x or in configuration files.
// If a directory named ~ exists, the path is left unchanged.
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

// Backup is the JSON form of a backup.
type Backup struct {
	_ struct{} `doc:"a backup of a volume"`

	Volume    string `json:"volume" doc:"name of the volume"`
	VolumeID  uint64 `json:"volumeId,omitempty" doc:"ID of the volume"`
	ID        string `json:"id" doc:"ID among the backups of its volume"`
	Complete  bool   `json:"complete" doc:"whether it was finished, even if it has been damaged since"`
	State     string `json:"state" doc:"only a complete one can be restored in full" enum:"complete,damaged,incomplete"`
	Created   string `json:"created" doc:"time of its snapshot"`
	SizeBytes uint64 `json:"sizeBytes" doc:"size in bytes"`
	Chunks    int    `json:"chunks" doc:"number of chunks of 64 MiB that are not all zeros"`
	Read      uint64 `json:"readBytes" doc:"bytes read from the volume"`
	Written   uint64 `json:"writtenBytes" doc:"bytes that were not in the repository already"`
	Base      string `json:"base,omitempty" doc:"ID of the backup on which this one builds"`
	Snapshot  string `json:"snapshot" doc:"name of the snapshot that it was made from"`
	ClusterID string `json:"clusterId,omitempty" doc:"random ID of the cluster, from state version 7 on"`
	// Settings are absent from the backups of earlier releases.
	Settings *backup.VolumeSettings `json:"settings,omitempty" doc:"the volume's settings at the time"`
	// Damaged says why the backup cannot be restored. If its index is unreadable, only its volume and ID are known.
	Damaged string `json:"damaged,omitempty" doc:"why it cannot be restored"`

	Policy      string   `json:"policy,omitempty" doc:"the policy that made it"`
	Tiers       []string `json:"tiers,omitempty" doc:"the retention tiers that keep it"`
	LockedUntil string   `json:"lockedUntil,omitempty" doc:"it cannot be deleted before this time"`
}

// Name returns VOLUME@ID.
func (b Backup) Name() string { return ids.SnapshotName(b.Volume, b.ID) }

// setState is also for the answers of hosts, which lack the state in release 1.2.0.
func (b *Backup) setState() { b.State = backupState(b.Complete, b.Damaged) }

func backupState(complete bool, damage string) string {
	switch {
	case damage != "":
		return "damaged"
	case complete:
		return "complete"
	}
	return "incomplete"
}

// ViewBackup converts a backup to its JSON form.
func ViewBackup(x *backup.Index, complete bool) Backup {
	b := Backup{Volume: x.Volume, VolumeID: x.VolumeID, ID: x.ID, Complete: complete, Created: x.Created().Format(time.RFC3339), SizeBytes: x.SizeBytes, Chunks: len(x.Chunks), Read: x.Read,
		Written: x.Written, Base: x.Base, Snapshot: x.Snapshot, ClusterID: x.ClusterUUID, Settings: x.Settings, Policy: x.Policy, Tiers: x.Tiers, Damaged: x.Damage}
	if b.setState(); x.LockedUntilUnix != 0 {
		b.LockedUntil = time.Unix(x.LockedUntilUnix, 0).UTC().Format(time.RFC3339)
	}
	return b
}

// checkLocation refuses to create a repository where the user most likely meant none: in a directory
// that is not mounted, or under a bare word, which may be a mistyped name.
func (s BackupService) checkLocation(ctx context.Context, repo string, o NewRepositoryOption) error {
	if !o.NewRepository {
		if err := s.CheckNotUnmounted(ctx, repo); err != nil {
			return err
		}
	}
	if !isBareWord(repo) {
		if err := o.checkLasting(repo); err != nil && !s.storesAreInMemory(ctx) {
			return err
		}
		return nil
	}
	if _, err := s.Meta.Volume(ctx, repo); err == nil {
		return status.Errorf(status.Invalid, "%s is a volume, and the last argument must be the backup repository: add it, or write ./%[1]s to create a directory of that name", repo)
	}
	return errBareWord(repo)
}

// storesAreInMemory reports whether the cluster is a temporary one on this machine, whose backups need not outlast it.
func (s BackupService) storesAreInMemory(ctx context.Context) (all bool) {
	if s.Meta == nil {
		return false
	}
	hosts, _ := s.Meta.Hosts(ctx) // without them, the refusal stands
	for _, h := range hosts {
		for _, st := range h.Stores {
			path := st.Store.GetDisk().GetPath()
			if _, err := os.Stat(path); err != nil || !linux.InMemory(path) {
				return false
			}
			all = true
		}
	}
	return all
}

func isBareWord(repo string) bool {
	return !strings.Contains(repo, "/") && repo != "." && repo != ".." && !holdsRepository(repo)
}

func errBareWord(repo string) error {
	return status.Errorf(status.NotFound, "there is no repository %s: `cairn repo ls` lists them; to create one in a directory of that name, write ./%[1]s", repo)
}

// VolatileOption is part of the requests that may create a repository that is not registered.
type VolatileOption struct {
	Volatile bool `json:"-" flag:"volatile" doc:"create a repository although its directory is in memory"`
}

func (o VolatileOption) checkLasting(repo string) error {
	dir, err := parseLocation(repo)
	if err == nil && !o.Volatile && !IsS3(dir) && !holdsRepository(dir) && linux.InMemory(dir) {
		err = status.Errorf(status.Conflict, "%s is on a file system in memory, so a reboot would destroy the backups: name another directory, or add --volatile for a test", dir)
	}
	return err
}

// registeredPrefix marks the name of a registered repository where a directory has the same name.
const registeredPrefix = "repo:"

// MayBeRegistered reports whether only the cluster can tell what a command's REPO argument means.
func MayBeRegistered(repo string) bool {
	return state.CheckName("repository", strings.TrimPrefix(repo, registeredPrefix)) == nil
}

// holdsRepository reports whether a directory has a repository's record or its copy, or may have one.
func holdsRepository(dir string) bool {
	entries, err := os.ReadDir(dir)
	return errors.Is(err, os.ErrPermission) || slices.ContainsFunc(entries, func(e os.DirEntry) bool { return strings.HasPrefix(e.Name(), "cairn-backup") })
}

// Resolve returns the registered repository that a command's REPO argument names, or "" if the
// argument is a location. It refuses one that may be either.
func (s RepositoryService) Resolve(ctx context.Context, repo string) (string, error) {
	name, marked := strings.CutPrefix(repo, registeredPrefix)
	if state.CheckName("repository", name) != nil {
		return "", nil
	}
	_, err := s.get(ctx, name)
	st, serr := os.Stat(repo)
	switch isDir := serr == nil && st.IsDir(); {
	case status.Of(err) == status.NotFound && (!marked || isDir):
		return "", nil
	case err != nil:
		return "", err
	case !isDir:
		return name, nil
	}
	return "", status.Errorf(status.Invalid, "%s is both a directory and a registered repository: write ./%[1]s or %s%s", repo, registeredPrefix, name)
}

// NewRepositoryOption is part of the requests for a backup to a directory that is not registered.
type NewRepositoryOption struct {
	NewRepository bool `json:"-" flag:"new-repository" doc:"create a repository although the directory had another one before"`
	VolatileOption
}

// CheckNotUnmounted refuses a directory without a repository if the cluster knows that it had one: it is
// most likely a mount point without its file system.
func (s BackupService) CheckNotUnmounted(ctx context.Context, repo string) error {
	dir, err := parseLocation(repo)
	if err != nil || IsS3(dir) || holdsRepository(dir) {
		return err
	}
	const missing = "but there is no repository now: check that its file system is mounted; to start another repository there, back up with --new-repository"
	all, err := s.Meta.Query(ctx, volumeops.AllVolumes())
	if err != nil {
		return err
	}
	owner := locationOwner(dir)
	for _, v := range all.Volumes {
		if slices.ContainsFunc(v.Layers, func(l *pb.Layer) bool { return isBase(l) && strings.HasPrefix(l.Owner, owner) }) {
			return status.Errorf(status.NotFound, "volume %s was backed up to %s before, "+missing, v.Name, dir)
		}
	}
	registered, err := s.Meta.Query(ctx, repositoryQuery(&pb.RepositoryQuery{}))
	for _, row := range registered.GetRepositories() {
		if locationOwner(row.Url) == owner {
			return status.Errorf(status.NotFound, "repository %s is registered at %s, "+missing, row.Name, dir)
		}
	}
	return err
}
