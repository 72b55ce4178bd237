// This file is the part of registering a repository that runs on one of its hosts.

package backupops

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// repoSetup is the argument of the operations that need RepoSetUp.
type repoSetup struct {
	Row         []byte         `json:"row"`    // the encoded pb.Repository that is wanted
	Stored      bool           `json:"stored"` // start from the secrets of the registered row
	Credentials *S3Credentials `json:"credentials,omitempty"`
	Passphrase  string         `json:"passphrase,omitempty"`
	Saved       []byte         `json:"saved,omitempty"`  // backup.Passphrase.Saved, which need not be UTF-8; a host of 1.2.0 ignores it
	Format      int            `json:"format,omitempty"` // a host of 1.2.0 creates format 3 without it
	Create      bool           `json:"create"`
	NewPhrase   string         `json:"newPhrase,omitempty"` // the recovery phrase to create it with; "" for an unencrypted one
	Volatile    bool           `json:"volatile,omitempty"`  // accept a directory that linux.CheckPersistent refuses
}

func (s *repoSetup) passphrase() *backup.Passphrase {
	if s.Saved != nil {
		return backup.PassphraseIn(s.Saved)
	}
	return &backup.Passphrase{Text: s.Passphrase}
}

// setPassphrase asks for the passphrase of the repository at url, unless it was given.
func (s *repoSetup) setPassphrase(ctx context.Context, url string, p *backup.Passphrase) error {
	p, err := p.Get(ctx, url)
	if err == nil {
		s.Passphrase, s.Saved = p.Text, p.Saved
	}
	return err
}

// locationState is the result of inspectLocation.
type locationState struct {
	Exists    bool `json:"exists"`
	Encrypted bool `json:"encrypted"`
}

// setup decodes the arguments, and returns the secrets that are known so far.
func (c *repoCall) setup(ctx context.Context) (setup repoSetup, row *pb.Repository, secrets repoSecrets, err error) {
	row = &pb.Repository{}
	if err = c.Arguments(&setup); err == nil {
		err = proto.Unmarshal(setup.Row, row)
	}
	switch {
	case err != nil || !setup.Stored:
	case string(boundTo(row)) != string(boundTo(c.row)):
		err = status.Errorf(status.Conflict, "repository %s was changed meanwhile: run the command again", row.Name)
	default:
		secrets, err = openSecrets(ctx, c.Vault, c.row)
	}
	if setup.Credentials != nil && IsS3(row.Url) {
		secrets.S3Credentials = *setup.Credentials
	}
	return setup, row, secrets, err
}

// inspectLocation finds out whether there is a repository at a location. It changes nothing.
func inspectLocation(ctx context.Context, c *repoCall) (any, error) {
	setup, row, secrets, err := c.setup(ctx)
	if err != nil {
		return nil, err
	}
	if !IsS3(row.Url) && !row.ReadOnly && !setup.Volatile {
		if err := linux.CheckPersistent(row.Url, c.hostDir); err != nil {
			return nil, fmt.Errorf("cannot keep backups in %s: %w; mount a disk or share there, name another directory, or add --volatile for a test", row.Url, err)
		}
	}
	var found locationState
	b, err := bucketOf(row, secrets, false)
	if status.Of(err) == status.NotFound { // a directory that is yet to be created
		return found, checkParentExists(row.Url)
	}
	if err == nil {
		found.Exists, found.Encrypted, err = backup.Inspect(ctx, b)
	}
	return found, err
}

// prepareRepository opens or creates a repository, sets its lock period, and returns its encoded row.
func prepareRepository(ctx context.Context, c *repoCall) (any, error) {
	setup, row, secrets, err := c.setup(ctx)
	if err != nil {
		return nil, err
	}
	repo, err := c.openForSetup(ctx, setup, row, secrets)
	switch {
	case err != nil:
		return nil, err
	case repo.Identity().ID == "":
		return nil, status.Errorf(status.Unsupported, "the repository in %s has format %d, which tasks cannot use: run `cairn repo upgrade %s` on a machine that can reach it",
			row.Url, repo.Format(), ids.ShellWord(row.Url))
	case row.Id != "" && row.Id != repo.Identity().ID || row.Encrypted != repo.Encrypted():
		return nil, errOtherRepository(row)
	case row.ReadOnly: // the lock period is the writer's concern
	case row.LockSeconds == 0 && repo.FormerLock() != 0:
		return nil, status.Errorf(status.Conflict, "the lock period in %s was changed from %s to %s, which anybody with its credentials can do: name the right one with --lock",
			row.Url, units.Span(repo.FormerLock()), units.Span(repo.Identity().Lock))
	case row.LockSeconds == 0 && row.Id != "" && repo.Immutable():
		return nil, status.Errorf(status.Conflict, "repository %s was registered without a lock, but %s has a lock period of %s, which anybody with its credentials can set: "+
			"name the right one with --lock", row.Name, row.Url, units.Span(repo.Identity().Lock))
	}
	if want := time.Duration(row.LockSeconds) * time.Second; !row.ReadOnly && want != repo.Identity().Lock && (want > 0 || setup.Stored) {
		if err := repo.SetLock(ctx, want); err != nil {
			return nil, err
		}
	}
	if why := repo.Hidden(); why != nil {
		c.Say("warning: %v", why)
	}
	if !row.ReadOnly && repo.Format() < backup.CurrentFormat {
		c.Say("warning: the repository has format %d, and takes no backups until you run `cairn repo upgrade %s`", repo.Format(), row.Name)
	}
	is := repo.Identity()
	row.Id, row.LockSeconds, secrets.Key = is.ID, units.Seconds(is.Lock), is.Key
	if err := sealSecrets(ctx, c.Vault, row, secrets); err != nil {
		return nil, err
	}
	return proto.Marshal(row)
}

func errOtherRepository(row *pb.Repository) error {
	return status.Errorf(status.Conflict, "%s holds another repository than %s: register it under a new name", row.Url, row.Name)
}

func (c *repoCall) openForSetup(ctx context.Context, setup repoSetup, row *pb.Repository, secrets repoSecrets) (*backup.Repo, error) {
	b, err := bucketOf(row, secrets, setup.Create)
	switch {
	case err != nil:
		return nil, err
	case setup.Create:
		return backup.Init(ctx, b, backup.InitOptions{Recovery: setup.NewPhrase, Passphrase: setup.passphrase().Text, Lock: identityOf(row, secrets).Lock})
	case setup.Stored:
		return openKnown(ctx, b, c.row, secrets)
	}
	return backup.Open(ctx, b, false, setup.passphrase())
}

// bucketOf opens the storage of a registered repository. It reads nothing from the environment.
func bucketOf(row *pb.Repository, secrets repoSecrets, create bool) (backup.Bucket, error) {
	if !IsS3(row.Url) {
		if create {
			if err := checkParentExists(row.Url); err != nil {
				return nil, err
			}
		}
		return backup.OpenDir(row.Url, create)
	}
	return backup.OpenS3With(row.Url, backup.S3Config{Endpoint: row.Endpoint, Region: row.Region,
		AccessKey: secrets.AccessKey, SecretKey: secrets.SecretKey, SessionToken: secrets.SessionToken})
}

// checkParentExists keeps a mistyped path from becoming a repository on the host's own disk.
func checkParentExists(dir string) error {
	parent := filepath.Dir(filepath.Clean(dir))
	if _, err := os.Stat(parent); errors.Is(err, fs.ErrNotExist) {
		return status.Errorf(status.NotFound, "there is no repository in %s, and the host has no directory %s: check the path and that its file system is mounted, or create that directory first", dir, parent)
	}
	return nil // opening the directory reports other errors
}

func openKnown(ctx context.Context, b backup.Bucket, row *pb.Repository, secrets repoSecrets) (*backup.Repo, error) {
	if row.ReadOnly {
		return backup.OpenReadOnly(ctx, b, identityOf(row, secrets))
	}
	return backup.OpenKnown(ctx, b, identityOf(row, secrets))
}

func identityOf(row *pb.Repository, secrets repoSecrets) backup.Identity {
	return backup.Identity{ID: row.Id, Key: secrets.Key, Lock: time.Duration(row.LockSeconds) * time.Second}
}
