// This file registers repositories and changes their settings. A host of the repository does the
// part that needs its storage or the cluster's encryption key.

package backupops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// AllHosts in a list of hosts stands for the hosts that the cluster has now.
const AllHosts = "all"

// RepoConnection says how to reach and open a repository. It has no flags, so that no command line shows it.
type RepoConnection struct {
	Endpoint string `json:"endpoint,omitempty" doc:"endpoint of the S3 service (default: AWS)"`
	Region   string `json:"region,omitempty" doc:"region of the S3 service"`
	S3Credentials
	Passphrase string `json:"passphrase,omitempty" doc:"opens an existing repository, or protects a new one; the recovery phrase also opens one"`
	Saved      []byte `json:"-"` // the bytes of the file that holds Passphrase, or nil
	// Ask prompts for the passphrase of an existing repository. It may be nil.
	Ask func(ctx context.Context, repo string) (string, error) `json:"-"`
}

func (a RepoConnection) passphrase() *backup.Passphrase {
	return &backup.Passphrase{Text: a.Passphrase, Saved: a.Saved, Ask: a.Ask}
}

// AddRepository describes a repository to register.
type AddRepository struct {
	request.Creates

	Name        string   `json:"name" doc:"name of the repository"`
	URL         string   `json:"url" doc:"an absolute path on the hosts, or s3://BUCKET[/PREFIX]"`
	Hosts       []string `json:"hosts" flag:"hosts,list" doc:"hosts that can reach the repository and run its tasks, separated by commas, or \"all\" for the current ones"`
	Tenant      string   `json:"tenant,omitempty" flag:"tenant" doc:"tenant whose users may use the repository; it then takes only that tenant's volumes"`
	LockSeconds uint32   `json:"lockSeconds,omitempty" flag:"lock,seconds" doc:"period for which S3 Object Lock makes each backup undeletable, such as 30d"`
	Key         string   `json:"credentialsKey,omitempty" flag:"key" doc:"the hosts' [[key]] that protects the stored credentials (default \"default\")"`
	Rate        uint64   `json:"bytesPerSecond,omitempty" flag:"bwlimit,rate" doc:"bytes of volume data per second for all the repository's tasks together, such as 50M; 0 for no limit"`
	Unencrypted bool     `json:"unencrypted,omitempty" flag:"no-encrypt" doc:"create, or accept, an unencrypted repository"`
	ReadOnly    bool     `json:"readOnly,omitempty" flag:"read-only" doc:"never write to the repository, which another cluster fills"`
	Volatile    bool     `json:"volatile,omitempty" flag:"volatile" doc:"accept a directory in memory, or on a file system that should be mounted and is not"`
	HTTPOption
	PassphraseOption
	RepoConnection
	// Confirm shows the recovery phrase of a new repository that gets no passphrase, and returns nil
	// once the user has proved to have a copy. It may be nil.
	Confirm func(ctx context.Context, phrase string) error `json:"-"`
}

var errLockReadOnly = status.Errorf(status.Invalid, "a read-only repository takes no --lock: set it in the cluster that writes to the repository")

// AddedRepository is the JSON form of a repository that has just been registered.
type AddedRepository struct {
	_ struct{} `doc:"a repository that has just been registered"`

	Repository
	New            bool   `json:"new" doc:"whether the location was empty"`
	RecoveryPhrase string `json:"recoveryPhrase,omitempty" doc:"opens a new repository without the cluster; it is shown only once"`
}

// Add registers the repository at a location, and first creates it if the location is empty. By the
// time that a repository is created, the user has a way to open it without the cluster.
func (s RepositoryService) Add(ctx context.Context, r AddRepository) (*AddedRepository, error) {
	lock := time.Duration(r.LockSeconds) * time.Second
	row := &pb.Repository{Name: r.Name, Tenant: r.Tenant, LockSeconds: int64(r.LockSeconds), WrappedBy: cmp.Or(r.Key, vault.Default), Encrypted: !r.Unencrypted, BytesPerSecond: r.Rate}
	if row.ReadOnly = r.ReadOnly; r.ReadOnly && lock != 0 {
		return nil, errLockReadOnly
	}
	if lock != 0 && (lock < backup.MinLock || lock > backup.MaxLock) { // before a recovery phrase is typed in vain
		return nil, status.Errorf(status.Invalid, "the lock period must be between %s and %s", units.Span(backup.MinLock), units.Span(backup.MaxLock))
	}
	if err := s.checkAdministrator(ctx, "register a repository"); err != nil {
		return nil, err
	}
	if err := cmp.Or(r.applyTo(row, r.URL), s.setHosts(ctx, row, r.Hosts)); err != nil {
		return nil, err
	}
	if s.IfNotExists() {
		return s.ensureAdded(ctx, r, row)
	}
	if err := cmp.Or(state.CheckRepository(row), s.checkNameFree(ctx, r.Name)); err != nil {
		return nil, err
	}
	host, err := s.hostForSetup(ctx, row)
	if err != nil {
		return nil, err
	}
	setup := repoSetup{Credentials: &r.S3Credentials, Volatile: r.Volatile}
	var found locationState
	if err := s.setUp(ctx, host, "inspect", row, setup, &found); err != nil {
		return nil, err
	}
	if !found.Exists {
		if err := s.checkNotNested(ctx, row); err != nil {
			return nil, err
		}
	}
	if err := r.chooseSecrets(ctx, row, found, &setup); err != nil {
		return nil, err
	}
	if row, err = s.prepare(ctx, host, row, setup); err == nil {
		err = s.register(ctx, row)
	}
	if err != nil && !found.Exists && !r.Unencrypted {
		err = fmt.Errorf("%w; if the repository was created, the next try needs its passphrase or recovery phrase", err)
	}
	if err != nil {
		return nil, err
	}
	view, err := s.Show(ctx, r.Name)
	if err != nil { // the phrase must reach the user all the same
		view = viewRepository(row)
	}
	return &AddedRepository{Repository: view, New: !found.Exists, RecoveryPhrase: setup.NewPhrase}, nil
}

// checkAdministrator refuses other callers before the steps that come first mislead them: a tenant's
// user sees neither the hosts' names nor their features. It only explains; the servers enforce the right.
func (s RepositoryService) checkAdministrator(ctx context.Context, to string) error {
	_, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tokens{Tokens: true}}) // needs the same role
	if status.Of(err) != status.Permission {
		return err
	}
	if _, err := s.Meta.Hosts(ctx); err != nil { // the cluster may not know the caller at all
		return err
	}
	return status.Errorf(status.Permission, "only an administrator may %s: ask one to run this command", to)
}

// applyTo records the location in row.
func (a RepoConnection) applyTo(row *pb.Repository, location string) (err error) {
	if row.Url, err = parseLocation(location); err != nil {
		return err
	}
	if row.Endpoint, row.Region = "", ""; IsS3(row.Url) {
		row.Endpoint, row.Region = a.Endpoint, a.Region
		return a.S3Credentials.check()
	}
	return nil
}

func (c S3Credentials) check() error {
	if c.AccessKey == "" || c.SecretKey == "" {
		return status.Errorf(status.Invalid, "an S3 repository needs an access key and a secret key")
	}
	return nil
}

// setHosts records the named hosts in row.
func (s RepositoryService) setHosts(ctx context.Context, row *pb.Repository, names []string) error {
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return err
	}
	var all []string
	for _, h := range hosts {
		all = append(all, h.Host.Name)
	}
	if row.Hosts = names; slices.Equal(names, []string{AllHosts}) && !slices.Contains(all, AllHosts) {
		row.Hosts = all
	}
	for _, name := range row.Hosts {
		if !slices.Contains(all, name) {
			return status.Errorf(status.NotFound, "there is no host %q: `cairn host ls` lists them", name)
		}
	}
	return nil
}

// checkNotNested refuses a location inside a registered repository, which may delete the files in it.
func (s RepositoryService) checkNotNested(ctx context.Context, row *pb.Repository) error {
	all, err := s.List(ctx)
	for _, o := range all {
		if o.Endpoint == row.Endpoint && strings.HasPrefix(row.Url, strings.TrimSuffix(o.URL, "/")+"/") {
			return status.Errorf(status.Invalid, "%s is inside repository %s: choose a location outside %s", row.Url, o.Name, o.URL)
		}
	}
	return err
}

func (s RepositoryService) checkNameFree(ctx context.Context, name string) error {
	_, err := s.get(ctx, name)
	switch status.Of(err) {
	case status.OK:
		return status.Errorf(status.Exists, "repository %s already exists: change it with `cairn repo set %[1]s`, or choose another name", name)
	case status.NotFound:
		return nil
	}
	return err
}

// hostForSetup returns a host of the repository that is up, and may encrypt its secrets.
func (s RepositoryService) hostForSetup(ctx context.Context, row *pb.Repository) (*pb.Host, error) {
	hosts, err := s.hostsUp(ctx, row)
	if err != nil {
		return nil, err
	}
	for _, h := range hosts {
		if !row.Encrypted && !IsS3(row.Url) || h.Wraps[row.WrappedBy] != "" && !slices.Contains(h.WrongKeys, row.WrappedBy) {
			return h, nil
		}
	}
	return nil, status.Errorf(status.NotFound, "the credentials of repository %s are stored encrypted, and none of its hosts has the cluster's key %q: create a key file with "+
		"`cairn config key`, add it to the hosts' configuration as a [[key]] and restart them, or choose another key with --key", row.Name, row.WrappedBy)
}

// chooseSecrets decides with what the repository is opened or created.
func (r AddRepository) chooseSecrets(ctx context.Context, row *pb.Repository, found locationState, setup *repoSetup) (err error) {
	given := r.Passphrase
	setup.Create = !found.Exists
	switch {
	case r.ReadOnly && !found.Exists:
		return status.Errorf(status.NotFound, "there is no repository in %s, and --read-only creates none: check the location, and that its file system is mounted", row.Url)
	case found.Exists && found.Encrypted && r.Unencrypted:
		return status.Errorf(status.Conflict, "the repository in %s is encrypted: omit --no-encrypt", row.Url)
	case found.Exists && !found.Encrypted && !r.Unencrypted:
		return status.Errorf(status.Conflict, "the repository in %s is not encrypted: encrypt it with `cairn repo encrypt %s`, or accept that with --no-encrypt", row.Url, ids.ShellWord(row.Url))
	case r.Unencrypted && !found.Exists:
		err = r.checkEndpoint(row.Endpoint)
	case r.Unencrypted:
	case found.Exists:
		err = setup.setPassphrase(ctx, row.Url, r.passphrase())
	case r.passphrase().IsRecovery():
		return status.Errorf(status.NotFound, "there is no repository in %s that the recovery phrase could open: check the location, and that its file system is mounted", row.Url)
	case given != "":
		setup.Passphrase, setup.Saved, setup.NewPhrase, err = given, r.Saved, backup.NewRecoveryPhrase(), r.CheckPassphrase(given)
	case r.Confirm == nil:
		return status.Errorf(status.Invalid, "there is no repository in %s yet, and no terminal to confirm the recovery phrase of a new one: give it a passphrase with --passphrase-file", row.Url)
	default:
		setup.NewPhrase = backup.NewRecoveryPhrase()
		err = r.Confirm(ctx, setup.NewPhrase)
	}
	return err
}

// register stores a new row, and removes it again unless all its hosts that are up can open the
// repository.
func (s RepositoryService) register(ctx context.Context, row *pb.Repository) error {
	if err := s.put(ctx, row); err != nil {
		return err
	}
	err := s.checkHosts(ctx, row)
	if err == nil {
		return nil
	}
	ctx, cancel := admin.Uninterruptible(ctx)
	defer cancel()
	return errors.Join(fmt.Errorf("repository %s is not registered, because %w; name only hosts that can open it with --hosts", row.Name, err),
		s.Do(ctx, &pb.Command{Op: &pb.Command_DeleteRepository{DeleteRepository: &pb.DeleteRepository{Name: row.Name}}}))
}

func (s RepositoryService) put(ctx context.Context, row *pb.Repository) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_PutRepository{PutRepository: &pb.PutRepository{Repository: row}}})
}

// checkHosts opens a registered repository on each of its hosts that is up.
func (s RepositoryService) checkHosts(ctx context.Context, row *pb.Repository) error {
	hosts, err := s.hostsUp(ctx, row)
	if err != nil {
		return err
	}
	for _, name := range row.Hosts {
		i := slices.IndexFunc(hosts, func(h *pb.Host) bool { return h.Name == name })
		if i < 0 {
			s.Say("warning: host %s is down, so its access to the repository was not checked", name)
			continue
		}
		if err := (RepoRef{Session: s.Session, Name: row.Name}).askThrough(ctx, hosts[i], "check", nil, nil, new(bool)); err != nil {
			return fmt.Errorf("host %s cannot open it: %w", name, err)
		}
	}
	return nil
}

// SetRepository describes changes to a registered repository. Nil or empty fields stay as they are.
type SetRepository struct {
	request.Sets `kind:"repository" unless:"credentials url key"`

	Name        string   `json:"-" path:"name" doc:"name of the repository"`
	Hosts       []string `json:"hosts,omitempty" flag:"hosts,list" doc:"hosts that can reach the repository and run its tasks, separated by commas, or \"all\" for the current ones"`
	Tenant      *string  `json:"tenant,omitempty" flag:"tenant" doc:"tenant whose users may use the repository; it then takes only that tenant's volumes; '' for none"`
	LockSeconds *uint32  `json:"lockSeconds,omitempty" flag:"lock,seconds" doc:"period for which S3 Object Lock makes each backup undeletable, such as 30d; existing locks stay"`
	Key         string   `json:"credentialsKey,omitempty" flag:"key" doc:"the hosts' [[key]] that protects the stored credentials"`
	Rate        *uint64  `json:"bytesPerSecond,omitempty" flag:"bwlimit,rate,clears" doc:"bytes of volume data per second for all the repository's tasks together, such as 50M; 0 for no limit"`
	// With URL, the stored credentials and key are not used, so they are never sent to another place.
	URL            string `json:"url,omitempty" flag:"url" doc:"new location of the same repository; needs its endpoint, credentials and passphrase again"`
	NewCredentials bool   `json:"-" flag:"credentials" doc:"replace the S3 credentials with those in the environment"`
	Volatile       bool   `json:"volatile,omitempty" flag:"volatile" doc:"accept a directory in memory, or on a file system that should be mounted and is not"`
	RepoConnection
}

// Set changes a registered repository. New credentials are stored only if they open it.
func (s RepositoryService) Set(ctx context.Context, r SetRepository) (Repository, error) {
	if r.URL == "" && r.Endpoint+r.Region+r.Passphrase != "" {
		return Repository{}, status.Errorf(status.Invalid, "the endpoint, the region and the passphrase can be given only together with the url")
	}
	row, err := s.get(ctx, r.Name)
	if err == nil {
		err = s.checkAdministrator(ctx, "change a repository")
	}
	if err != nil {
		return Repository{}, err
	}
	if len(r.Hosts) > 0 || r.Tenant != nil || r.Rate != nil { // first, because only the repository's hosts are given its secrets
		row.BytesPerSecond = admin.ValueOr(r.Rate, row.BytesPerSecond)
		if row.Tenant = admin.ValueOr(r.Tenant, row.Tenant); len(r.Hosts) > 0 {
			err = s.setHosts(ctx, row, r.Hosts)
		}
		if err == nil {
			err = s.put(ctx, row)
		}
		row.Revision++
	}
	if err == nil && (r.LockSeconds != nil || r.Key != "" || r.NewCredentials || r.URL != "") {
		err = s.setSecrets(ctx, row, r)
	}
	if err != nil {
		return Repository{}, err
	}
	if err := s.checkHosts(ctx, row); err != nil {
		s.Say("warning: repository %s is saved, but %v", row.Name, err)
	}
	return s.Show(ctx, r.Name)
}

// setSecrets makes the changes that need the repository's storage or its secrets.
func (s RepositoryService) setSecrets(ctx context.Context, row *pb.Repository, r SetRepository) (err error) {
	setup := repoSetup{Stored: r.URL == "", Volatile: r.Volatile}
	row.WrappedBy = cmp.Or(r.Key, row.WrappedBy, vault.Default)
	if r.LockSeconds != nil {
		if err := s.changeLock(ctx, row, time.Duration(*r.LockSeconds)*time.Second); err != nil {
			return err
		}
	}
	if r.URL != "" || r.NewCredentials {
		setup.Credentials = &r.S3Credentials
	}
	switch {
	case r.URL != "":
		err = r.applyTo(row, r.URL)
	case r.NewCredentials && !IsS3(row.Url):
		err = status.Errorf(status.Invalid, "repository %s is a directory, and has no credentials", row.Name)
	case r.NewCredentials:
		err = r.S3Credentials.check()
	}
	if err = cmp.Or(err, state.CheckRepository(row)); err != nil {
		return err
	}
	host, err := s.hostForSetup(ctx, row)
	if err == nil && r.URL != "" {
		err = s.checkMoved(ctx, host, row, r.passphrase(), &setup)
	}
	if err == nil {
		row, err = s.prepare(ctx, host, row, setup)
	}
	if err != nil {
		return err
	}
	return s.put(ctx, row)
}

// checkMoved checks that the new location in row has a repository, and only then asks for its passphrase.
func (s RepositoryService) checkMoved(ctx context.Context, host *pb.Host, row *pb.Repository, p *backup.Passphrase, setup *repoSetup) error {
	var found locationState
	err := s.setUp(ctx, host, "inspect", row, *setup, &found)
	switch {
	case err != nil && (!p.IsRecovery() || status.Of(err) == status.Conflict):
		return err
	case err != nil: // the recovery phrase also opens a repository whose record is damaged
	case !found.Exists:
		return status.Errorf(status.NotFound, "there is no repository in %s: check the location and that its file system is mounted, or move the files of repository %s there first", row.Url, row.Name)
	case found.Encrypted != row.Encrypted:
		return errOtherRepository(row)
	}
	if !row.Encrypted {
		return nil
	}
	return setup.setPassphrase(ctx, row.Url, p)
}

// changeLock gives row a new lock period, unless the metadata would refuse it after a host has
// written it to the repository.
func (s RepositoryService) changeLock(ctx context.Context, row *pb.Repository, period time.Duration) error {
	if row.ReadOnly {
		return errLockReadOnly
	}
	if units.Seconds(period) == 0 && row.LockSeconds > 0 {
		return status.Errorf(status.Invalid, "repository %s is immutable, and its lock cannot be removed: choose a shorter period, of at least %s", row.Name, units.Span(backup.MinLock))
	}
	row.LockSeconds = units.Seconds(period)
	rep, err := Policies(s.Session).query(ctx, "", false)
	if err != nil {
		return err
	}
	return state.CheckLockFits(row, rep.GetPolicies().GetPolicies()...)
}

// prepare makes a host open or create the repository, and returns row with its id and secrets.
func (s RepositoryService) prepare(ctx context.Context, host *pb.Host, row *pb.Repository, setup repoSetup) (_ *pb.Repository, err error) {
	setup.Format = backup.CurrentFormat
	var encoded []byte
	if err := s.setUp(ctx, host, "register", row, setup, &encoded); err != nil {
		return nil, err
	}
	WarnOfPlainHTTP(s.Say, row.Endpoint, row.Encrypted)
	done := &pb.Repository{}
	return done, proto.Unmarshal(encoded, done)
}

func (s RepositoryService) setUp(ctx context.Context, host *pb.Host, op string, row *pb.Repository, setup repoSetup, result any) (err error) {
	if setup.Row, err = proto.Marshal(row); err != nil {
		return err
	}
	if setup.Stored {
		return RepoRef{Session: s.Session, Name: row.Name}.askThrough(ctx, host, op, setup, nil, result)
	}
	return RepoRef{Session: s.Session}.askHost(ctx, host, op, setup, nil, result)
}

// ensureAdded compares neither credentials nor the passphrase, which only the hosts can read.
func (s RepositoryService) ensureAdded(ctx context.Context, r AddRepository, want *pb.Repository) (*AddedRepository, error) {
	what := "repository " + r.Name
	return admin.Ensure(s.Session, what, func() (*AddedRepository, error) {
		row, err := admin.LookedUp(s.get(ctx, r.Name))
		if err != nil {
			return nil, err
		}
		var d admin.Differences
		d.Fields("", row, admin.WithoutFields(want, "wrapped_by encrypted read_only"))
		d.Compare("encrypted", row.Encrypted, !r.Unencrypted)
		d.Compare("read-only", row.ReadOnly, r.ReadOnly)
		d.Given("credentials key", cmp.Or(row.WrappedBy, r.Key), r.Key)
		d.Tenant(s.Session, row.Tenant, r.Tenant)
		return &AddedRepository{Repository: viewRepository(row)}, d.Err(what)
	}, func() (*AddedRepository, error) { return s.Add(ctx, r) })
}
