package backupops

import (
	"cmp"
	"context"
	"fmt"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// EncryptOptions are those of EncryptRepo.
type EncryptOptions struct {
	PassphraseOption
	VolatileOption
}

// EncryptRepo creates an encrypted repository, converts an unencrypted one, or resumes an
// interrupted conversion. No other process may write to the repository meanwhile. It does not
// contact the cluster.
func (s BackupService) EncryptRepo(ctx context.Context, repo string, passphrase *backup.Passphrase, force bool, o EncryptOptions) (*backup.Repo, error) {
	if repo != "" && isBareWord(repo) {
		return nil, errBareWord(repo)
	}
	if err := o.checkLasting(repo); err != nil {
		return nil, err
	}
	b, err := openBucket(repo, true)
	if err != nil {
		return nil, err
	}
	if refusal := o.CheckPassphrase(passphrase.Text); refusal != nil {
		if _, encrypted, err := backup.Inspect(ctx, b); !encrypted { // otherwise it is not a new one
			return nil, cmp.Or(err, refusal)
		}
	}
	c, err := backup.Convert(ctx, b, passphrase)
	if err != nil {
		return nil, err
	}
	run := func(ctx context.Context) error {
		total, err := c.Bytes(ctx)
		if err != nil {
			return err
		}
		bar := s.Progress("encrypting "+repo, total)
		err = c.Run(ctx, bar.Add)
		bar.Finish(err)
		return err
	}
	for _, r := range []*backup.Repo{c.Encrypted, c.Plain} {
		if inner := run; r != nil {
			run = func(ctx context.Context) error { return WithLock(ctx, r, "", s.Who, s.Say, force, inner) }
		}
	}
	return c.Encrypted, run(ctx)
}

// CancelEncryption ends an unfinished conversion, and leaves the repository unencrypted. It does not contact the cluster.
func (s BackupService) CancelEncryption(ctx context.Context, repo string, force bool) error {
	b, err := openBucket(repo, false)
	if err != nil {
		return err
	}
	r, err := backup.OpenToCancel(ctx, b)
	if err == nil {
		err = WithLock(ctx, r, "", s.Who, s.Say, force, r.CancelConversion)
	}
	if err == nil {
		s.Say("%s is unencrypted, and no encryption is in progress", repo)
	}
	return err
}

// OpenForBackup opens or creates the repository at location for a backup of the volumes. location is as
// the user wrote it, and may be empty.
func (s BackupService) OpenForBackup(ctx context.Context, location string, open volumeops.OpenFunc, o volumeops.DecryptOption, n NewRepositoryOption, volumes []*pb.Volume) (*backup.Repo, error) {
	if location != "" {
		if err := s.checkLocation(ctx, location, n); err != nil {
			return nil, err
		}
	}
	refusal := o.CheckVolumes("the repository "+location, fmt.Sprintf("run `cairn repo encrypt %s` first", ids.ShellWord(location)), volumes...)
	repo, err := open(refusal == nil)
	if refusal != nil && (status.Of(err) == status.NotFound || err == nil && !repo.Encrypted()) {
		return nil, refusal
	}
	return repo, err
}
