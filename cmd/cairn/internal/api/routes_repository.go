// This file defines the operations on registered repositories and their backups. A host of the
// repository does the work, so this node needs no access to it.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
)

type backupsIn struct {
	backupops.InRepository
	ofVolume
}

type backupIn struct {
	backupops.InRepository
	Backup string `json:"-" path:"backup" doc:"VOLUME@ID, or VOLUME for its latest backup"`
}

type removeBackup struct {
	named
	backupops.RemoveBackups
	Backup string `json:"-" path:"backup" doc:"name of the backup, as NAME@ID"`
}

type verifyBackups struct {
	backupops.InRepository
	Backup string `json:"backup,omitempty" doc:"VOLUME@ID or VOLUME; default: all backups"`
}

type sweepRepository struct {
	named
	backupops.SweepRepository
}

type restoreFrom struct {
	backupops.InRepository
	backupops.RestoreNewVolume
}

var (
	seeRepositories = []rpc{queryRPC(&pb.QueryRequest_Repositories{Repositories: &pb.RepositoryQuery{}})}
	setUpRepository = []rpc{commandRPC(&pb.Command_PutRepository{PutRepository: &pb.PutRepository{}}), hostRPC("SetUpRepository")}
	listRepository  = []rpc{hostRPC("ListRepository")}
	useRepository   = []rpc{hostRPC("UseRepository")}
)

func startsTask(kind string) []rpc {
	return []rpc{commandRPC(&pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: &pb.Task{Kind: kind}}})}
}

var repositoryOps = []op{
	get("/repositories", "repositories", "List the registered backup repositories", seeRepositories, fixedCommand[none]("repo", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]backupops.Repository, error) {
			return backupops.Repositories(s).List(ctx)
		}),
	get("/repositories/{name}", "repository", "Show a registered repository", seeRepositories,
		func(in named) []string { return []string{"repo", "show", in.Name, "-o", "json"} },
		func(ctx context.Context, s *admin.Session, in named) (backupops.Repository, error) {
			return backupops.Repositories(s).Show(ctx, in.Name)
		}),
	mutate(http.MethodPost, "/repositories", "addRepository", "Register a new or existing repository", setUpRepository,
		withFlags[backupops.AddRepository]("repo add {Name} {URL}"), call(backupops.Repositories, backupops.RepositoryService.Add)),
	mutate(http.MethodPost, "/repositories/{name}", "setRepository", "Change the given settings of a repository", setUpRepository,
		func(in backupops.SetRepository) []string {
			return request.Words("repo set {Name}", new(normalizeRepository(in)))
		},
		func(ctx context.Context, s *admin.Session, in backupops.SetRepository) (backupops.Repository, error) {
			return backupops.Repositories(s).Set(ctx, normalizeRepository(in))
		}),
	mutate(http.MethodDelete, "/repositories/{name}", "removeRepository", "Remove a repository's registration; its backups stay",
		[]rpc{commandRPC(&pb.Command_DeleteRepository{DeleteRepository: &pb.DeleteRepository{}})},
		withFlags[backupops.RemoveRepository]("repo rm {Name}"), do(backupops.Repositories, backupops.RepositoryService.Remove)),
	mutate(http.MethodPost, "/repositories/{name}/sweep", "sweepRepository", "Free the space of deleted backups", startsTask("sweep"),
		withFlags[sweepRepository]("repo sweep {Name}"),
		func(ctx context.Context, s *admin.Session, in sweepRepository) (backupops.Swept, error) {
			return backupops.RepoRef{Session: s, Name: in.Name}.Sweep(ctx, in.SweepRepository)
		}),
	get("/repositories/{name}/backups", "repositoryBackups", "List the backups in a repository, of all volumes or of one", listRepository,
		withFlags[backupsIn]("backup ls {Repository} -o json {Volume}"),
		inRepository(func(ctx context.Context, repo backupops.RepoRef, in backupsIn) ([]backupops.Backup, error) {
			return repo.Backups(ctx, in.Volume)
		})),
	get("/repositories/{name}/backups/{backup}", "repositoryBackup", "Show a backup", listRepository,
		withFlags[backupIn]("backup show {Repository} {Backup} -o json"),
		inRepository(func(ctx context.Context, repo backupops.RepoRef, in backupIn) (backupops.Backup, error) {
			return repo.Show(ctx, in.Backup)
		})),
	mutate(http.MethodPost, "/repositories/{name}/backups", "backUpToRepository", "Back up volumes incrementally", startsTask("backup"),
		withFlags[backupops.CreateBackup]("backup create {Volumes} {Location}"), call(backupops.Backups, backupops.BackupService.CreateIn)),
	mutate(http.MethodDelete, "/repositories/{name}/backups/{backup}", "removeBackup", "Delete a backup", useRepository,
		withFlags[removeBackup]("backup rm {Name} {Backup}"),
		func(ctx context.Context, s *admin.Session, in removeBackup) (none, error) {
			return none{}, backupops.RepoRef{Session: s, Name: in.Name}.Remove(ctx, []string{in.Backup}, in.RemoveBackups)
		}),
	mutate(http.MethodPost, "/repositories/{name}/verify", "verifyBackups", "Verify the checksums of backups", useRepository,
		withFlags[verifyBackups]("backup verify {Repository} {Backup}"), inRepository(verifyRepository)),
	mutate(http.MethodPost, "/repositories/{name}/restore", "restoreFromRepository", "Restore a backup to a new volume", startsTask("restore"),
		withFlags[restoreFrom]("backup restore {Repository} {Backup} {Name}"),
		inRepository(func(ctx context.Context, repo backupops.RepoRef, in restoreFrom) (*health.Volume, error) {
			return restoreAndShow(ctx, repo, in.RestoreNewVolume)
		})),
}

func verifyRepository(ctx context.Context, repo backupops.RepoRef, in verifyBackups) (*backupops.Verification, error) {
	v, err := repo.Verify(ctx, in.Backup)
	if v != nil {
		for _, b := range v.Bad { // an error has no result, but a log
			repo.Say("%s at byte %d: %s", units.Dash(b.Backup), b.Offset, b.Why)
		}
	}
	return v, err
}

func restoreAndShow(ctx context.Context, repo backupops.RepoRef, r backupops.RestoreNewVolume) (*health.Volume, error) {
	if err := repo.Restore(ctx, r); err != nil {
		return nil, err
	}
	return volumeops.Volumes(repo.Session).Show(ctx, r.Name)
}

// normalizeRepository applies two rules that only the API has: a lock period of 0 changes nothing, and
// credentials need no flag.
func normalizeRepository(in backupops.SetRepository) backupops.SetRepository {
	if in.LockSeconds != nil && *in.LockSeconds == 0 {
		in.LockSeconds = nil
	}
	in.NewCredentials = in.URL == "" && in.S3Credentials != backupops.S3Credentials{}
	return in
}

// repositoryInput is an input that embeds backupops.InRepository.
type repositoryInput interface {
	Ref(*admin.Session) (backupops.RepoRef, error)
}

// inRepository adapts a function that reads the repository which the request names.
func inRepository[In repositoryInput, Out any](run func(context.Context, backupops.RepoRef, In) (Out, error)) func(context.Context, *admin.Session, In) (Out, error) {
	return func(ctx context.Context, s *admin.Session, in In) (out Out, err error) {
		repo, err := in.Ref(s)
		if err != nil {
			return out, err
		}
		return run(ctx, repo, in)
	}
}
