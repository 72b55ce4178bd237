// This file lists and removes registered repositories, opens them in a worker, and starts tasks for
// them.

package backupops

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// RepositoryService manages the backup repositories that are registered in the cluster.
type RepositoryService struct{ *admin.Session }

// Repositories returns the session's RepositoryService.
func Repositories(s *admin.Session) RepositoryService { return RepositoryService{s} }

// Repository is the JSON form of a registered repository.
type Repository struct {
	_ struct{} `doc:"a registered backup repository"`

	Name        string   `json:"name" doc:"name"`
	URL         string   `json:"url" doc:"path on the hosts, or s3://BUCKET/PREFIX"`
	Endpoint    string   `json:"endpoint,omitempty" doc:"endpoint of the S3 service"`
	Region      string   `json:"region,omitempty" doc:"region of the S3 service"`
	ID          string   `json:"id" doc:"ID that is stored in the repository"`
	Hosts       []string `json:"hosts" doc:"hosts that can reach it"`
	Tenant      string   `json:"tenant,omitempty" doc:"tenant that it belongs to"`
	Encrypted   bool     `json:"encrypted" doc:"whether its backups are encrypted"`
	LockSeconds int64    `json:"lockSeconds" doc:"period for which a backup cannot be deleted; 0 for none"`
	Key         string   `json:"credentialsKey,omitempty" doc:"the hosts' key that protects its credentials"`
	Rate        uint64   `json:"bytesPerSecond,omitempty" doc:"bandwidth limit of all its tasks together; absent for none"`
	ReadOnly    bool     `json:"readOnly,omitempty" doc:"whether the cluster never writes to it"`
	Problem     string   `json:"problem,omitempty" doc:"why a task could not open it, unless one has used it since"`
	Created     string   `json:"created" doc:"when it was created, in RFC 3339"`
	Swept       string   `json:"swept,omitempty" doc:"when the last scheduled sweep was started"`

	ETag string `json:"etag,omitempty" doc:"identifies the object and its settings, for If-Match"`
}

func viewRepository(r *pb.Repository) Repository {
	view := Repository{Name: r.Name, URL: r.Url, Endpoint: r.Endpoint, Region: r.Region, ID: r.Id, Hosts: append([]string{}, r.Hosts...), Tenant: r.Tenant,
		Encrypted: r.Encrypted, LockSeconds: r.LockSeconds, Key: r.WrappedBy, Rate: r.BytesPerSecond, ReadOnly: r.ReadOnly, Created: units.Time(r.CreatedUnixNs), ETag: etag.Of(r)}
	if r.SweptUnixNs != 0 {
		view.Swept = units.Time(r.SweptUnixNs)
	}
	return view
}

func repositoryQuery(q *pb.RepositoryQuery) *pb.QueryRequest {
	return &pb.QueryRequest{Q: &pb.QueryRequest_Repositories{Repositories: q}}
}

// List returns the repositories that the caller may use, ordered by name.
func (s RepositoryService) List(ctx context.Context) ([]Repository, error) {
	rep, err := s.Meta.Query(ctx, repositoryQuery(&pb.RepositoryQuery{}))
	if err != nil {
		return nil, err
	}
	out := []Repository{}
	for _, r := range rep.GetRepositories() {
		out = append(out, viewRepository(r))
	}
	return out, s.addProblems(ctx, out)
}

func (s RepositoryService) addProblems(ctx context.Context, views []Repository) error {
	if len(views) == 0 {
		return nil
	}
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Policies{Policies: &pb.PolicyQuery{OnlyConditions: true}}})
	for _, c := range rep.GetPolicies().GetDamaged() {
		if i := slices.IndexFunc(views, func(r Repository) bool { return r.Name == c.Repository }); i >= 0 {
			views[i].Problem = c.Problem
		}
	}
	return err
}

// Show returns one repository.
func (s RepositoryService) Show(ctx context.Context, name string) (Repository, error) {
	row, err := s.get(ctx, name)
	if err != nil {
		return Repository{}, err
	}
	views := []Repository{viewRepository(row)}
	err = s.addProblems(ctx, views)
	return views[0], err
}

// get returns a repository's row, without its secrets.
func (s RepositoryService) get(ctx context.Context, name string) (*pb.Repository, error) {
	return s.query(ctx, &pb.RepositoryQuery{Name: name})
}

func (s RepositoryService) query(ctx context.Context, q *pb.RepositoryQuery) (*pb.Repository, error) {
	if state.CheckName("repository", q.Name) != nil {
		return nil, state.NoRepository(q.Name)
	}
	rep, err := s.Meta.Query(ctx, repositoryQuery(q))
	if err == nil && len(rep.Repositories) != 1 {
		err = state.NoRepository(q.Name)
	}
	if err != nil {
		return nil, err
	}
	return rep.Repositories[0], nil
}

// RemoveRepository names a repository whose registration ends.
type RemoveRepository struct {
	request.Removes `kind:"repository"`

	Name      string `json:"-" path:"name" doc:"name"`
	ForgetKey bool   `json:"-" query:"forgetKey" flag:"forget-key" doc:"delete the cluster's copy of an encrypted repository's key; only its recovery phrase or passphrase then opens it"`
}

// Remove removes a repository's registration, and with it the cluster's copy of its key. The backups
// stay.
func (s RepositoryService) Remove(ctx context.Context, r RemoveRepository) error {
	name := r.Name
	row, err := s.get(ctx, name)
	if err == nil && row.Encrypted && !r.ForgetKey {
		err = status.Errorf(status.Held, "the cluster may have the only copy of the key of repository %s: make sure that you have its recovery phrase "+
			"or passphrase, and add --forget-key", name)
	}
	if err == nil {
		err = s.Do(ctx, &pb.Command{Op: &pb.Command_DeleteRepository{DeleteRepository: &pb.DeleteRepository{Name: name}}})
	}
	if err != nil {
		return err
	}
	s.Say("repository %s is removed; its backups stay in %s", name, row.Url)
	if row.Encrypted {
		s.Say("from now on you need its recovery phrase or passphrase to read them")
	}
	return nil
}

// Run runs a task on one of the hosts of the named repository, as TaskService.Run does.
func (s RepositoryService) Run(ctx context.Context, name string, spec admin.TaskSpec, result any) error {
	spec.Scope = cmp.Or(spec.Scope, &pb.TaskScope{})
	spec.Scope.Repository = name
	t, err := admin.Tasks(s.Session).Start(ctx, spec)
	if err != nil {
		return err
	}
	return admin.Tasks(s.Session).Follow(ctx, t, result)
}

// Open opens the repository of the task that the session runs. If the repository cannot be reached,
// the error makes the task wait.
func (s RepositoryService) Open(ctx context.Context, name string) (*backup.Repo, error) {
	return s.OpenAsOf(ctx, name, time.Time{})
}

// OpenAsOf is like Open. Unless asOf is zero, the repository is read as it was at that time.
func (s RepositoryService) OpenAsOf(ctx context.Context, name string, asOf time.Time) (*backup.Repo, error) {
	if s.TaskRun == nil {
		return nil, status.Errorf(status.Unsupported, "only a task can open the registered repository %s", name)
	}
	row, err := s.query(ctx, &pb.RepositoryQuery{Name: name, WithSecrets: true})
	if err == nil {
		err = learnShare(ctx, s.TaskRun)
	}
	if err != nil {
		return nil, err
	}
	repo, err := openRegistered(ctx, s.Vault, row, asOf)
	if asOf.IsZero() {
		attemptOf(s.TaskRun).opened = repo
	}
	if err != nil {
		return nil, s.outsideCause(err)
	}
	return repo.LimitedBy(&attemptOf(s.TaskRun).bandwidth), nil
}

// outsideCause makes a task wait after an error that the repository's surroundings have caused, such
// as a full disk or expired credentials. The reason says what to do, once however many steps pass
// the error on.
func (s RepositoryService) outsideCause(err error) error {
	cause := backup.Outside(err)
	if s.TaskRun == nil || cause == "" || admin.IsPostponed(err) {
		return err
	}
	name := s.TaskRun.Task().Scope.GetRepository()
	switch cause {
	case backup.Full:
		err = status.Errorf(status.NoSpace, "repository %s is full: if the automatic sweep frees too little, add space, or delete older backups with "+
			"`cairn backup rm %[1]s VOLUME@BACKUP --force` and run `cairn repo sweep %[1]s` (%w)", name, err)
	case backup.Denied:
		err = fmt.Errorf("%w; check the permissions of repository %s, or replace its credentials with `cairn repo set %[2]s --credentials`", err, name)
	}
	return admin.Postpone(err)
}

// openRegistered opens a repository by its row, which must have its secrets. It never creates one,
// and refuses any other repository at that location.
func openRegistered(ctx context.Context, keys *vault.Vault, row *pb.Repository, asOf time.Time) (*backup.Repo, error) {
	secrets, err := openSecrets(ctx, keys, row)
	if err != nil {
		return nil, err
	}
	var repo *backup.Repo
	b, err := bucketOf(row, secrets, false)
	if err == nil {
		repo, err = openKnown(ctx, b, row, secrets)
	}
	switch {
	case status.Of(err) == status.NotFound:
		return nil, status.Errorf(status.Unavailable, "cannot open repository %s: %w; check that its file system is mounted", row.Name, err)
	case backup.Outside(err) == backup.Missing: // another host may have it
		return nil, status.Errorf(status.Unavailable, "cannot open repository %s: %w", row.Name, err)
	case err != nil:
		return nil, fmt.Errorf("cannot open repository %s: %w", row.Name, err)
	case asOf.IsZero():
		return repo, nil
	}
	return repo.AsOf(asOf)
}

func init() { admin.ObjectKinds["repository"] = admin.ObjectKind{Read: readRepository} }

func readRepository(ctx context.Context, s *admin.Session, name string) (any, error) {
	row, err := admin.LookedUp(Repositories(s).get(ctx, name))
	return etag.Settings(row), err
}
