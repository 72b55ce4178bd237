// This file implements `cairn repo`.

package backup

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/prompt"
	"github.com/cairnstore/cairn/proto/status"
)

// Repo returns `cairn repo`. It cannot be mounted below `volume backup`, where "repo" could
// be a volume's name.
func Repo(c *command.Cluster) *cobra.Command {
	var pass command.Passphrase
	cmd := &cobra.Command{Use: "repo", Short: "Register, encrypt and maintain backup repositories"}
	pass.Register(cmd.PersistentFlags())
	cmd.AddCommand(repoAdd(c, &pass), repoList(c), repoShow(c), repoSet(c, &pass), repoRemove(c), repoSweep(c, &pass), repoUpgrade(c, &pass))
	for _, sub := range []*cobra.Command{repoEncrypt(c, &pass), repoPassphrase(&pass), repoRecovery(&pass)} {
		cmd.AddCommand(onlyByLocation(c, sub))
	}
	return cmd
}

// locationHelp is appended to the help of the commands that need a repository's location.
const locationHelp = `

REPO is a directory or s3://BUCKET[/PREFIX], not a registered name. For S3, set AWS_ENDPOINT_URL,
AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, as for the AWS command line.`

// onlyByLocation makes a command refuse the name of a registered repository, instead of taking it for
// a directory. The cluster never hands out a repository's key.
func onlyByLocation(c *command.Cluster, cmd *cobra.Command) *cobra.Command {
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		switch name, err := (&command.RepoArg{Cluster: c}).Registered(cmd.Context(), args[0]); {
		case status.Of(err) == status.Invalid: // apart from that, these commands need no cluster
			return err
		case name != "":
			return command.Usagef("%s is a registered repository, and this command needs its location: `cairn repo show %[1]s` shows it", name)
		}
		return nil
	}
	return cmd
}

func repoSweep(c *command.Cluster, pass *command.Passphrase) *cobra.Command {
	arg := command.RepoArg{Cluster: c, Passphrase: pass}
	var out output.Flag
	var o backupops.SweepRepository
	cmd := out.On(&cobra.Command{
		Use: "sweep REPO", Short: "Free the space of deleted backups", Args: cobra.ExactArgs(1),
		Long: `Delete the objects that no backup needs. The cluster sweeps each registered repository once a week, as
a task that runs alongside backups and restores. This command starts a sweep now.

A sweep keeps the data of backups that are missing, but not known to be deleted, and at first all data
from before the upgrade to 1.3. A lost cluster keeps the data of the backups that it was restoring.
--abandon ends all three. Use it only if the repository is complete, and no earlier release writes to it.` + command.RepoHelp,
		Example: "  cairn repo sweep offsite",
		RunE: func(cmd *cobra.Command, args []string) error {
			return arg.With(cmd.Context(), args[0], func(ctx context.Context, repo backupops.RepoRef) error {
				swept, err := repo.Sweep(ctx, o)
				if err != nil {
					return err
				}
				return out.Result(swept, "")
			})
		},
	})
	command.BreakLockFlag(cmd, &o.BreakLock)
	return c.AsTask(command.Bind(cmd, &o))
}

func repoUpgrade(c *command.Cluster, pass *command.Passphrase) *cobra.Command {
	arg := command.RepoArg{Cluster: c, Passphrase: pass}
	var breakLock bool
	cmd := &cobra.Command{
		Use: "upgrade REPO", Short: "Upgrade a repository to the newest format", Args: cobra.ExactArgs(1),
		Annotations: command.Acts(),
		Long: `Upgrade a repository to format 4, the only one that takes new backups. Existing backups stay restorable.
The next backup of each volume writes all its data, so the repository needs room for that. Releases
before 1.2.0 refuse the repository afterwards, and the upgrade cannot be undone.` + command.RepoHelp,
		Example: "  cairn repo upgrade /mnt/backup",
		RunE: func(cmd *cobra.Command, args []string) error {
			return arg.With(cmd.Context(), args[0], func(ctx context.Context, repo backupops.RepoRef) error { return repo.Upgrade(ctx, breakLock) })
		},
	}
	command.BreakLockFlag(cmd, &breakLock)
	return cmd
}

func repoEncrypt(c *command.Cluster, pass *command.Passphrase) *cobra.Command {
	var out output.Flag
	var breakLock, cancel bool
	var o backupops.EncryptOptions
	cmd := &cobra.Command{
		Use: "encrypt REPO", Short: "Create an encrypted repository, or encrypt an existing one", Args: cobra.ExactArgs(1),
		Annotations: command.Acts(),
		Long: `Create an encrypted backup repository and print its recovery phrase. Someone with access to the
storage can then read neither the data nor the names of volumes. If you lose both the passphrase and
the recovery phrase, the backups are lost, so print the phrase and keep it in a safe place.

An existing unencrypted repository keeps all its backups, and they stay incremental. Each is
rewritten encrypted and verified before the unencrypted data is removed, so the storage needs room for
a second copy. That copy is larger than the first if an old format has stored repeated data only once.
If the storage fills up, the copy is removed. A repository of an old format is upgraded.

Tasks cannot back up to the repository meanwhile. After an interruption, even kill -9, run the same
command again to resume, or add --cancel to keep the repository unencrypted.` + locationHelp,
		Example: "  cairn repo encrypt /mnt/backup\n  cairn repo encrypt s3://disks/cluster-1 --passphrase-file /etc/cairn/passphrase",
		RunE: func(cmd *cobra.Command, args []string) error {
			if cancel {
				return backupops.Backups(c.Offline()).CancelEncryption(cmd.Context(), args[0], breakLock)
			}
			given, err := pass.Get()
			if err != nil {
				return err
			}
			if given.Text == "" {
				if given.Text, err = prompt.AskNew(cmd.Context(), "passphrase for "+args[0]); err != nil {
					return err
				}
			}
			repo, err := backupops.Backups(c.Offline()).EncryptRepo(cmd.Context(), args[0], given, breakLock, o)
			if err != nil {
				return err
			}
			backupops.WarnOfPlainHTTP(command.Say, repo.Endpoint(), true)
			command.Say("%s is encrypted; this recovery phrase opens it if the passphrase is lost:", args[0])
			return printRecovery(&out, repo)
		},
	}
	cmd.Flags().BoolVar(&cancel, "cancel", false, "remove the copy that an unfinished encryption has written")
	command.BreakLockFlag(cmd, &breakLock)
	return out.On(command.Bind(cmd, &o))
}

func repoPassphrase(pass *command.Passphrase) *cobra.Command {
	var file string
	var o backupops.PassphraseOption
	cmd := &cobra.Command{
		Use: "passphrase REPO", Short: "Change the passphrase of an encrypted repository", Args: cobra.ExactArgs(1),
		Annotations: command.Acts(),
		Long: `Change the passphrase of an encrypted repository. You need the old passphrase or the recovery phrase.
The recovery phrase does not change.

The backups are not re-encrypted. Anyone who has a copy of the repository and knows the old
passphrase can still read it.` + locationHelp,
		Example: "  cairn repo passphrase /mnt/backup\n  cairn repo passphrase /mnt/backup --passphrase-file old --new-passphrase-file new",
		RunE: func(cmd *cobra.Command, args []string) error {
			repo, err := pass.Open(cmd.Context(), args[0], time.Time{})
			if err != nil {
				return err
			}
			next := &backup.Passphrase{}
			if file != "" {
				next, err = prompt.Passphrase(nil, backupops.AtHome(file))
			} else {
				next.Text, err = prompt.AskNew(cmd.Context(), "new passphrase for "+args[0])
			}
			if err == nil {
				err = o.CheckPassphrase(next.Text)
			}
			if err != nil {
				return err
			}
			return repo.SetPassphrase(cmd.Context(), next.Text)
		},
	}
	cmd.Flags().StringVar(&file, "new-passphrase-file", "", "file with the new passphrase (default: a prompt)")
	return command.Bind(cmd, &o)
}

func repoRecovery(pass *command.Passphrase) *cobra.Command {
	var out output.Flag
	cmd := &cobra.Command{
		Use: "recovery REPO", Short: "Print the recovery phrase of an encrypted repository", Args: cobra.ExactArgs(1),
		Long: `Print the recovery phrase of an encrypted repository. The phrase has 48 digits, never changes, and is
accepted wherever a passphrase is required. If you mistype a group of digits, the error names it.` + locationHelp,
		Example: "  cairn repo recovery /mnt/backup | lpr",
		RunE: func(cmd *cobra.Command, args []string) error {
			repo, err := pass.Open(cmd.Context(), args[0], time.Time{})
			if err != nil {
				return err
			}
			return printRecovery(&out, repo)
		},
	}
	return out.On(cmd)
}

func printRecovery(out *output.Flag, repo *backup.Repo) error {
	phrase, err := repo.Recovery()
	if err != nil {
		return err
	}
	return out.Result(map[string]string{"recoveryPhrase": phrase}, phrase)
}
