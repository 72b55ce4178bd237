package command

import (
	"context"
	"os"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/prompt"
)

// Passphrase supplies the passphrase of an encrypted repository: from a file if one is named, else
// from CAIRN_PASSPHRASE, else from the terminal.
type Passphrase struct {
	file   string
	create backupops.HTTPOption
}

// Register adds --passphrase-file to f.
func (p *Passphrase) Register(f *pflag.FlagSet) {
	f.StringVar(&p.file, "passphrase-file", "", "file with the repository's passphrase or recovery phrase (default: CAIRN_PASSPHRASE, or a prompt)")
	Must(f.SetAnnotation("passphrase-file", LocalKey, []string{"it names a local file"}))
}

// Get returns the passphrase, or a way to prompt for it when it is needed.
func (p *Passphrase) Get() (*backup.Passphrase, error) {
	given := backup.PassphraseIn([]byte(os.Getenv("CAIRN_PASSPHRASE")))
	if p.file != "" {
		var err error
		if given, err = prompt.Passphrase(nil, backupops.AtHome(p.file)); err != nil {
			return nil, err
		}
	}
	if tty, err := os.OpenFile("/dev/tty", os.O_RDWR, 0); err == nil { // a terminal is available for a prompt
		given.Ask = func(ctx context.Context, repo string) (string, error) { return prompt.Ask(ctx, "passphrase of "+repo) }
		return given, tty.Close()
	}
	return given, nil
}

// Open opens a repository, as of a time unless that is zero.
func (p *Passphrase) Open(ctx context.Context, repo string, asOf time.Time) (*backup.Repo, error) {
	return p.open(func(given *backup.Passphrase) (*backup.Repo, error) {
		return backupops.OpenRepoAsOf(ctx, repo, given, asOf)
	})
}

// CreateFlag adds --allow-http to a command that calls ForBackup.
func (p *Passphrase) CreateFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&p.create.AllowHTTP, "allow-http", false, "allow a new, unencrypted repository at an http:// endpoint on another machine")
	Local(cmd, OnlyUnregistered, "allow-http")
}

// ForBackup returns the function that opens the repository for a backup.
func (p *Passphrase) ForBackup(ctx context.Context, s *admin.Session, repo string) volumeops.OpenFunc {
	return func(create bool) (*backup.Repo, error) {
		if !create {
			return p.Open(ctx, repo, time.Time{})
		}
		return p.open(func(given *backup.Passphrase) (*backup.Repo, error) {
			return backupops.Backups(s).OpenOrCreate(ctx, repo, given, p.create)
		})
	}
}

func (p *Passphrase) open(with func(*backup.Passphrase) (*backup.Repo, error)) (*backup.Repo, error) {
	given, err := p.Get()
	if err != nil {
		return nil, err
	}
	r, err := with(given)
	if err == nil {
		backupops.WarnOfPlainHTTP(Say, r.Endpoint(), r.Encrypted())
	}
	return r, err
}
