// This file defines the operations on registered repositories and their backups. A host of the
// repository does the work, so this node needs no access to it.

package api

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// repositoryAccess is how a repository is reached. The equivalent command takes it from the
// environment, so that it appears in no log.
type repositoryAccess struct {
	Endpoint     string `json:"endpoint,omitempty" doc:"endpoint of the S3 service; default: AWS"`
	Region       string `json:"region,omitempty" doc:"region of the S3 service"`
	AccessKey    string `json:"accessKey,omitempty" doc:"S3 access key"`
	SecretKey    string `json:"secretKey,omitempty" doc:"S3 secret key"`
	SessionToken string `json:"sessionToken,omitempty" doc:"S3 session token"`
	Passphrase   string `json:"passphrase,omitempty" doc:"opens an existing repository, or protects a new one; the recovery phrase also opens one"`
}

func (a repositoryAccess) at(url string) admin.RepoLocation {
	return admin.RepoLocation{URL: url, Endpoint: a.Endpoint, Region: a.Region, Passphrase: &backup.Passphrase{Text: a.Passphrase},
		S3Credentials: admin.S3Credentials{AccessKey: a.AccessKey, SecretKey: a.SecretKey, SessionToken: a.SessionToken}}
}

type addRepository struct {
	Name        string   `json:"name"`
	URL         string   `json:"url" doc:"an absolute path on the hosts, or s3://BUCKET[/PREFIX]"`
	Hosts       []string `json:"hosts" doc:"hosts that can reach it, or all"`
	Tenant      string   `json:"tenant,omitempty"`
	LockSeconds uint32   `json:"lockSeconds,omitempty" doc:"period for which S3 Object Lock makes each backup undeletable"`
	Key         string   `json:"credentialsKey,omitempty" doc:"the hosts' key that protects the stored credentials"`
	Rate        uint64   `json:"bytesPerSecond,omitempty" doc:"limit of volume data for all its tasks together; 0 for none"`
	Unencrypted bool     `json:"unencrypted,omitempty" doc:"do not encrypt a new repository"`
	ReadOnly    bool     `json:"readOnly,omitempty" doc:"never write to it"`
	repositoryAccess
}

type setRepository struct {
	named
	Hosts       []string `json:"hosts,omitempty" doc:"hosts that can reach it, or all"`
	Tenant      *string  `json:"tenant,omitempty" doc:"an empty string for none"`
	LockSeconds uint32   `json:"lockSeconds,omitempty" doc:"period for which S3 Object Lock makes each new backup undeletable"`
	Key         string   `json:"credentialsKey,omitempty" doc:"the hosts' key that protects the stored credentials"`
	Rate        *uint64  `json:"bytesPerSecond,omitempty" doc:"limit of volume data for all its tasks together; 0 for none"`
	URL         string   `json:"url,omitempty" doc:"new location of the same repository; needs its endpoint, credentials and passphrase again"`
	repositoryAccess
}

// inRepository names a repository to read.
type inRepository struct {
	named
	AsOf string `json:"-" query:"asOf" doc:"read a versioned S3 bucket as it was at this time, in RFC 3339"`
}

// ref returns the repository. The caller must check the error first.
func (in inRepository) ref(s *admin.Session) (ref admin.RepoRef, err error) {
	ref = admin.RepoRef{Session: s, Name: in.Name}
	ref.AsOf, err = admin.ParseAsOf(in.AsOf)
	return ref, err
}

func (in inRepository) line(verb string, words ...string) []string {
	return appendIf(append([]string{"backup", verb, in.Name}, words...), in.AsOf != "", "--as-of", in.AsOf)
}

type backupsIn struct {
	inRepository
	ofVolume
}

type backupIn struct {
	inRepository
	Backup string `json:"-" path:"backup" doc:"VOLUME@ID, or VOLUME for its latest backup"`
}

type removeBackup struct {
	named
	Force  bool   `json:"-" query:"force" doc:"also if a policy keeps it, unless it is the newest good one; needs the admin role"`
	Backup string `json:"-" path:"backup" doc:"VOLUME@ID"`
}

type verifyBackups struct {
	inRepository
	Backup string `json:"backup,omitempty" doc:"VOLUME@ID or VOLUME; default: all backups"`
}

type backUpTo struct {
	named
	Volumes []string `json:"volumes" doc:"they are snapshotted at the same instant"`
	Full    bool     `json:"full,omitempty" doc:"read the whole volumes, not only the changes"`
}

type restoreFrom struct {
	inRepository
	restoreSettings
	Replicas uint32 `json:"replicas,omitempty" doc:"default: as many as the original had"`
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
		func(ctx context.Context, s *admin.Session, _ none) ([]admin.Repository, error) {
			return s.Repositories().List(ctx)
		}),
	get("/repositories/{name}", "repository", "Show a registered repository", seeRepositories,
		func(in named) []string { return []string{"repo", "show", in.Name, "-o", "json"} },
		func(ctx context.Context, s *admin.Session, in named) (admin.Repository, error) {
			return s.Repositories().Show(ctx, in.Name)
		}),
	mutate(http.MethodPost, "/repositories", "addRepository", "Register a new or existing repository", setUpRepository, addRepository.command,
		func(ctx context.Context, s *admin.Session, in addRepository) (*admin.AddedRepository, error) {
			return s.Repositories().Add(ctx, admin.AddRepository{Name: in.Name, RepoLocation: in.at(in.URL), Hosts: in.Hosts, Tenant: in.Tenant,
				Lock: time.Duration(in.LockSeconds) * time.Second, Key: in.Key, Rate: in.Rate, Unencrypted: in.Unencrypted, ReadOnly: in.ReadOnly})
		}),
	mutate(http.MethodPost, "/repositories/{name}", "setRepository", "Change the given settings of a repository", setUpRepository, setRepository.command, changeRepository),
	mutate(http.MethodDelete, "/repositories/{name}", "removeRepository", "Remove a repository's registration; its backups stay",
		[]rpc{commandRPC(&pb.Command_DeleteRepository{DeleteRepository: &pb.DeleteRepository{}})},
		func(in named) []string { return []string{"repo", "rm", in.Name} },
		func(ctx context.Context, s *admin.Session, in named) (none, error) {
			return none{}, s.Repositories().Remove(ctx, in.Name)
		}),
	mutate(http.MethodPost, "/repositories/{name}/sweep", "sweepRepository", "Free the space of deleted backups", startsTask("sweep"),
		func(in named) []string { return []string{"repo", "sweep", in.Name} },
		func(ctx context.Context, s *admin.Session, in named) (admin.Swept, error) {
			return admin.RepoRef{Session: s, Name: in.Name}.Sweep(ctx, admin.SweepRepository{})
		}),
	get("/repositories/{name}/backups", "repositoryBackups", "List the backups in a repository, of all volumes or of one", listRepository,
		func(in backupsIn) []string {
			return appendIf(in.line("ls", "-o", "json"), in.Volume != "", in.Volume)
		},
		func(ctx context.Context, s *admin.Session, in backupsIn) ([]admin.Backup, error) {
			repo, err := in.ref(s)
			if err != nil {
				return nil, err
			}
			return repo.Backups(ctx, in.Volume)
		}),
	get("/repositories/{name}/backups/{backup}", "repositoryBackup", "Show a backup", listRepository,
		func(in backupIn) []string { return in.line("show", in.Backup, "-o", "json") },
		func(ctx context.Context, s *admin.Session, in backupIn) (admin.Backup, error) {
			repo, err := in.ref(s)
			if err != nil {
				return admin.Backup{}, err
			}
			return repo.Show(ctx, in.Backup)
		}),
	mutate(http.MethodPost, "/repositories/{name}/backups", "backUpToRepository", "Back up volumes incrementally", startsTask("backup"),
		func(in backUpTo) []string {
			return appendIf(slices.Concat([]string{"backup", "create"}, in.Volumes, []string{in.Name}), in.Full, "--full")
		},
		func(ctx context.Context, s *admin.Session, in backUpTo) ([]admin.Backup, error) {
			return s.Backups().CreateIn(ctx, in.Name, in.Volumes, in.Full, 0)
		}),
	mutate(http.MethodDelete, "/repositories/{name}/backups/{backup}", "removeBackup", "Delete a backup", useRepository,
		func(in removeBackup) []string {
			return appendIf([]string{"backup", "rm", in.Name, in.Backup}, in.Force, "--force")
		},
		func(ctx context.Context, s *admin.Session, in removeBackup) (none, error) {
			return none{}, admin.RepoRef{Session: s, Name: in.Name}.Remove(ctx, []string{in.Backup}, admin.RemoveBackups{Force: in.Force})
		}),
	mutate(http.MethodPost, "/repositories/{name}/verify", "verifyBackups", "Verify the checksums of backups", useRepository,
		func(in verifyBackups) []string { return appendIf(in.line("verify"), in.Backup != "", in.Backup) }, verifyRepository),
	mutate(http.MethodPost, "/repositories/{name}/restore", "restoreFromRepository", "Restore a backup to a new volume", startsTask("restore"),
		func(in restoreFrom) []string {
			return appendIf(in.withFlags(in.line("restore", in.Backup, in.New)), in.Replicas != 0, "--replicas", fmt.Sprint(in.Replicas))
		}, restoreFromRepository),
}

func (in addRepository) command() []string {
	cmd := settingFlags([]string{"repo", "add", in.Name, in.URL}, in.Hosts, in.LockSeconds, in.Key)
	cmd = appendIf(cmd, in.ReadOnly, "--read-only")
	cmd = appendIf(cmd, in.Rate != 0, "--bwlimit", fmt.Sprint(in.Rate))
	return appendIf(appendIf(cmd, in.Tenant != "", "--tenant", in.Tenant), in.Unencrypted, "--no-encrypt")
}

func (in setRepository) command() []string {
	cmd := settingFlags([]string{"repo", "set", in.Name}, in.Hosts, in.LockSeconds, in.Key)
	if in.Rate != nil {
		cmd = append(cmd, "--bwlimit", fmt.Sprint(*in.Rate))
	}
	if in.Tenant != nil {
		cmd = append(cmd, "--tenant", *in.Tenant)
	}
	return appendIf(appendIf(cmd, in.URL != "", "--url", in.URL), in.URL == "" && in.AccessKey != "", "--credentials")
}

func settingFlags(cmd, hosts []string, lockSeconds uint32, key string) []string {
	cmd = appendIf(cmd, len(hosts) > 0, "--hosts", strings.Join(hosts, ","))
	cmd = appendIf(cmd, lockSeconds != 0, "--lock", units.Span(time.Duration(lockSeconds)*time.Second))
	return appendIf(cmd, key != "", "--key", key)
}

func changeRepository(ctx context.Context, s *admin.Session, in setRepository) (admin.Repository, error) {
	r, location := admin.SetRepository{Name: in.Name, Hosts: in.Hosts, Tenant: in.Tenant, Key: in.Key, Rate: in.Rate}, in.at(in.URL)
	if in.LockSeconds != 0 {
		r.Lock = new(time.Duration(in.LockSeconds) * time.Second)
	}
	switch {
	case in.URL != "":
		r.Location = &location
	case in.Endpoint+in.Region+in.Passphrase != "":
		return admin.Repository{}, status.Errorf(status.Invalid, "the endpoint, the region and the passphrase can be given only together with the url")
	case location.S3Credentials != admin.S3Credentials{}:
		r.Credentials = &location.S3Credentials
	}
	return s.Repositories().Set(ctx, r)
}

func verifyRepository(ctx context.Context, s *admin.Session, in verifyBackups) (*admin.Verification, error) {
	repo, err := in.ref(s)
	if err != nil {
		return nil, err
	}
	v, err := repo.Verify(ctx, in.Backup)
	if v != nil {
		for _, b := range v.Bad { // an error has no result, but a log
			s.Say("%s at byte %d: %s", units.Dash(b.Backup), b.Offset, b.Why)
		}
	}
	return v, err
}

func restoreFromRepository(ctx context.Context, s *admin.Session, in restoreFrom) (*health.Volume, error) {
	r := in.request()
	r.Replicas = in.Replicas
	repo, err := in.ref(s)
	if err == nil {
		err = repo.Restore(ctx, r)
	}
	if err != nil {
		return nil, err
	}
	return s.Volumes().Show(ctx, in.New)
}
