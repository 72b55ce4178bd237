// This file defines the operations on the backup repository in a node's configuration.

package api

import (
	"context"
	"net/http"
	"sync"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/prompt"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// repository is the backup repository in this node's configuration. A request cannot name one,
// because the node would access that location with its own local privileges.
type repository struct {
	Where      string    `json:"-" sample:"REPO"`
	Passphrase string    `json:"-" flag:"passphrase-file" sample:"FILE"` // path of the passphrase file
	opened     *openRepo `json:"-"`

	read func(string) ([]byte, error) `json:"-"` // see config.MetaNode.ReadFile
}

// openRepo caches an open encrypted repository, because deriving its key takes 64 MiB of memory.
type openRepo struct {
	mu   sync.Mutex // guards repo
	repo *backup.Repo
}

// configured is an input that takes some of its fields from the node's configuration.
type configured interface{ configure(*Server) error }

func (r *repository) configure(s *Server) error {
	r.read = s.cfg.ReadFile
	if r.Where, r.Passphrase, r.opened = s.cfg.HTTPBackups, s.cfg.HTTPPhrase, &s.encrypted; r.Where == "" {
		return status.Errorf(status.Unsupported, "node %s has no backup repository: set http_backups in its configuration, or use `cairn backup create`", s.cfg.ID)
	}
	return nil
}

func (r repository) open(ctx context.Context, create bool) (*backup.Repo, error) {
	if r.Passphrase == "" {
		return backupops.OpenRepo(ctx, r.Where, create, &backup.Passphrase{})
	}
	r.opened.mu.Lock()
	defer r.opened.mu.Unlock()
	if r.opened.repo != nil {
		return r.opened.repo, nil
	}
	given, err := prompt.Passphrase(r.read, r.Passphrase)
	if err != nil {
		return nil, err
	}
	repo, err := backupops.OpenRepo(ctx, r.Where, create, given)
	if err == nil {
		r.opened.repo = repo
	}
	return repo, err
}

// checkBackupName validates VOLUME or VOLUME@ID. Both parts end up in a path.
func checkBackupName(name string) error {
	volume, id := ids.ParseName(name)
	if err := state.CheckName("volume", volume); err != nil || id == "" {
		return err
	}
	return state.CheckName("backup", id)
}

type backupsOf struct {
	repository
	ofVolume
}

type newBackup struct {
	repository
	named
	backupops.BackupOptions
	NewRepository bool `json:"newRepository,omitempty" flag:"new-repository" doc:"create a repository although the node's directory had another one before"`
	Volatile      bool `json:"volatile,omitempty" flag:"volatile" doc:"create a repository although the node's directory is in memory"`
}

type restore struct {
	repository
	backupops.RestoreNewVolume
}

// The repository holds every tenant's backups, so all these operations require cluster-wide access.
var backupOps = []op{
	get("/backups", "backups", "List the backups in this node's repository, of all volumes or of one", seeCluster,
		withFlags[backupsOf]("volume backup ls -o json {Where} {Volume}"), backups),
	mutate(http.MethodPost, "/volumes/{name}/backups", "backupVolume", "Back up a volume incrementally",
		append([]rpc{commandRPC(&pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{}}), hostRPC("BorrowVolume")}, seeCluster...),
		withFlags[newBackup]("volume backup create {Name} {Where}"), backUp),
	mutate(http.MethodPost, "/backups/restore", "restoreVolume", "Restore a backup to a new volume",
		append([]rpc{commandRPC(&pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{}}), hostRPC("BorrowVolume")}, seeCluster...),
		withFlags[restore]("volume restore {Where} {Backup} {Name}"), restoreVolume),
}

func backups(ctx context.Context, s *admin.Session, in backupsOf) ([]backupops.Backup, error) {
	if err := checkBackupName(in.Volume); err != nil && in.Volume != "" {
		return nil, err
	}
	repo, err := in.open(ctx, false)
	if status.Of(err) == status.NotFound { // the first backup creates it, unless there has been one
		return []backupops.Backup{}, backupops.Backups(s).CheckNotUnmounted(ctx, in.Where)
	}
	if err != nil {
		return nil, err
	}
	return backupops.RepoRef{Session: s, Repo: repo}.Backups(ctx, in.Volume)
}

func backUp(ctx context.Context, s *admin.Session, in newBackup) (made backupops.Backup, err error) {
	err = backupops.Backups(s).Create(ctx, backupops.CreateBackup{Volumes: []string{in.Name}, Location: in.Where, BackupOptions: in.BackupOptions,
		NewRepository: in.NewRepository, Volatile: in.Volatile,
		Open: func(create bool) (*backup.Repo, error) {
			if create && in.Passphrase == "" {
				return backupops.Backups(s).OpenOrCreate(ctx, in.Where, &backup.Passphrase{}, backupops.HTTPOption{})
			}
			return in.open(ctx, in.Passphrase != "")
		},
		Done: func(x *backup.Index) { made = backupops.ViewBackup(x, true) }})
	return made, err
}

func restoreVolume(ctx context.Context, s *admin.Session, in restore) (*health.Volume, error) {
	if err := checkBackupName(in.Backup); err != nil {
		return nil, err
	}
	repo, err := in.open(ctx, false)
	if err != nil {
		return nil, err
	}
	return restoreAndShow(ctx, backupops.RepoRef{Session: s, Repo: repo}, in.RestoreNewVolume)
}
