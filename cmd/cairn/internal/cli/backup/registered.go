// This file implements the commands that manage registered repositories.

package backup

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/prompt"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// setupWait is the timeout of a command that may wait for a recovery phrase to be written down.
const setupWait = time.Hour

// accessTo returns the passphrase and, for S3, the credentials of this process.
func accessTo(url string, pass *command.Passphrase) (l backupops.RepoConnection, err error) {
	given, err := pass.Get()
	if err != nil {
		return l, err
	}
	if l.Passphrase, l.Saved, l.Ask = given.Text, given.Saved, given.Ask; !strings.HasPrefix(strings.ToLower(url), "s3://") {
		return l, nil
	}
	cfg, err := configToStore()
	l.Endpoint, l.Region, l.S3Credentials = cfg.Endpoint, cfg.Region, credentialsOf(cfg)
	return l, err
}

// configToStore returns the S3 configuration of this process, unless its credentials expire: the
// cluster could not renew them.
func configToStore() (backup.S3Config, error) {
	cfg, err := backup.S3ConfigFromEnv()
	if err == nil && !cfg.Expires.IsZero() {
		return backup.S3Config{}, status.Errorf(status.Invalid, "these S3 credentials expire at %s, and the cluster cannot renew them: set AWS_ACCESS_KEY_ID and "+
			"AWS_SECRET_ACCESS_KEY to a permanent access key", cfg.Expires.UTC().Format(time.RFC3339))
	}
	return cfg, err
}

func credentialsOf(cfg backup.S3Config) backupops.S3Credentials {
	return backupops.S3Credentials{AccessKey: cfg.AccessKey, SecretKey: cfg.SecretKey, SessionToken: cfg.SessionToken}
}

func repoAdd(c *command.Cluster, pass *command.Passphrase) *cobra.Command {
	var r backupops.AddRepository
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "add NAME LOCATION --hosts HOST,…", Aliases: []string{"create"}, Short: "Register a new or existing repository, so that the cluster can back up to it", Args: cobra.ExactArgs(2),
		Long: `Register a backup repository under a name. Backups and restores that use the name run as tasks on the
repository's hosts, and policies can use it.

LOCATION is an absolute path that is the same directory on all those hosts, or s3://BUCKET[/PREFIX].
For S3, the command takes the endpoint and the credentials from AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and
AWS_SECRET_ACCESS_KEY, or AWS_PROFILE. The cluster stores them, and the repository's key, encrypted.

An empty location becomes a new, encrypted repository. The command shows its recovery phrase and has
you type it back, because after a disaster nothing else opens the backups. A script passes a
passphrase of its own instead, and gets the phrase on standard output.

For an existing repository, the command asks for its recovery phrase or passphrase.`,
		Example: `  cairn repo add nas /mnt/backup --hosts host-1,host-2
  cairn repo add offsite s3://disks/cluster-1 --hosts all --lock 30d
  cairn repo add acme s3://disks/acme --hosts all --tenant acme --passphrase-file passphrase`,
		RunE: c.Run(setupWait, func(ctx context.Context, s *admin.Session, args []string) (err error) {
			r.Name, r.URL = args[0], args[1]
			if r.RepoConnection, err = accessTo(r.URL, pass); err != nil {
				return err
			}
			if r.Ask != nil { // there is a terminal
				r.Confirm = func(ctx context.Context, phrase string) error { return confirmPhrase(ctx, phrase, prompt.Ask) }
			}
			added, err := backupops.Repositories(s).Add(ctx, r)
			if err != nil {
				return err
			}
			what := "existing"
			if added.New {
				what = "new"
			}
			command.Say("repository %s: %s, %s, on %s", added.Name, what, protection(added.Repository), units.Some(added.Hosts))
			if r.Passphrase == "" { // the user has typed it, and it must not end up in a log
				added.RecoveryPhrase = ""
			}
			if added.RecoveryPhrase != "" {
				command.Say("keep the passphrase, or this recovery phrase, outside the cluster:")
			}
			return out.Result(added, added.RecoveryPhrase)
		}),
	})
	return command.Bind(cmd, &r)
}

// confirmTries is how often the recovery phrase may be mistyped.
const confirmTries = 3

// confirmPhrase shows a new recovery phrase on the terminal, and has the user type it back.
func confirmPhrase(ctx context.Context, phrase string, ask func(ctx context.Context, what string) (string, error)) error {
	question := fmt.Sprintf("The repository's recovery phrase is\n\n    %s\n\nWrite it down and keep it outside the cluster: after a disaster, only it opens the backups.\nType it back", phrase)
	groups := strings.Split(phrase, "-")
	for range confirmTries {
		typed, err := ask(ctx, question)
		if err != nil {
			return err
		}
		rest, wrong := strings.NewReplacer("-", "", " ", "").Replace(typed), 0
		for i, group := range groups {
			var ok bool
			if rest, ok = strings.CutPrefix(rest, group); !ok && wrong == 0 {
				wrong = i + 1
			}
		}
		if wrong == 0 && rest == "" {
			return nil
		}
		question = fmt.Sprintf("Group %d differs. Type the phrase again", cmp.Or(wrong, len(groups)))
	}
	return status.Errorf(status.Invalid, "the recovery phrase was not typed back, so no repository was created: run the command again")
}

// protection describes a repository's encryption, lock and bandwidth limit.
func protection(r backupops.Repository) string {
	text := "not encrypted"
	if r.Encrypted {
		text = "encrypted"
	}
	if r.ReadOnly {
		text += ", read-only"
	}
	if r.LockSeconds > 0 {
		text += ", locked for " + lockPeriod(r)
	}
	if r.Rate > 0 {
		text += ", limited to " + bandwidth(r)
	}
	return text
}

func bandwidth(r backupops.Repository) string {
	if r.Rate == 0 {
		return "-"
	}
	return ids.FormatSize(r.Rate) + "/s"
}

func lockPeriod(r backupops.Repository) string {
	if r.LockSeconds == 0 {
		return "-"
	}
	return units.Span(time.Duration(r.LockSeconds) * time.Second)
}

func accessMode(r backupops.Repository) string {
	if r.Problem != "" {
		return "unreachable"
	}
	if r.ReadOnly {
		return "read-only"
	}
	return "read-write"
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

func repoList(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "ls", Short: "List the registered repositories", Args: cobra.NoArgs, Example: "  cairn repo ls",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			all, err := backupops.Repositories(s).List(ctx)
			l := out.List("NAME", "LOCATION", "HOSTS", "TENANT", "ENCRYPTED", "LOCK", "ACCESS")
			for _, r := range all {
				l.Add(r, r.Name, r.URL, units.Dash(strings.Join(r.Hosts, ",")), units.Dash(r.Tenant), yesNo(r.Encrypted), lockPeriod(r), accessMode(r))
			}
			return l.End(err)
		}),
	})
}

func repoShow(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "show NAME", Short: "Show a registered repository", Args: cobra.ExactArgs(1), Example: "  cairn repo show offsite",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r, err := backupops.Repositories(s).Show(ctx, args[0])
			if err != nil {
				return err
			}
			rows := [][]string{{"name", r.Name}, {"location", r.URL}}
			if r.Endpoint != "" {
				rows = append(rows, []string{"endpoint", r.Endpoint}, []string{"region", units.Dash(r.Region)})
			}
			if r.Problem != "" {
				rows = append(rows, []string{"problem", r.Problem})
			}
			return out.Show(r, nil, append(rows, [][]string{{"id", r.ID}, {"hosts", units.Dash(strings.Join(r.Hosts, ", "))}, {"tenant", units.Dash(r.Tenant)},
				{"encrypted", yesNo(r.Encrypted)}, {"lock", lockPeriod(r)}, {"access", accessMode(r)}, {"bandwidth limit", bandwidth(r)},
				{"credentials key", units.Dash(r.Key)}, {"registered", r.Created}, {"last scheduled sweep", units.Dash(r.Swept)}}...))
		}),
	})
}

func repoSet(c *command.Cluster, pass *command.Passphrase) *cobra.Command {
	var r backupops.SetRepository
	var out output.Flag
	var cmd *cobra.Command
	cmd = out.On(&cobra.Command{
		Use: "set NAME", Short: "Change a repository's hosts, tenant, lock period, bandwidth limit, credentials or location", Args: cobra.ExactArgs(1),
		Long: `Change a registered repository. Tasks that are waiting use the new settings at their next attempt.
--bwlimit also applies to running tasks.

--credentials stores the S3 credentials from the AWS_ variables or AWS_PROFILE, if they open the
repository. --url is for a repository that has moved, and for stored credentials whose key is lost. It
needs the credentials and the recovery phrase or passphrase again.`,
		Example: "  cairn repo set nas --hosts host-1,host-2,host-4\n  AWS_PROFILE=backup cairn repo set offsite --credentials",
		RunE: c.Run(setupWait, func(ctx context.Context, s *admin.Session, args []string) (err error) {
			switch r.Name = args[0]; {
			case r.URL != "":
				if r.RepoConnection, err = accessTo(r.URL, pass); err != nil {
					return err
				}
			case r.NewCredentials:
				cfg, err := configToStore()
				if r.S3Credentials = credentialsOf(cfg); err != nil {
					return err
				}
			case len(r.Hosts) == 0 && r.Tenant == nil && r.LockSeconds == nil && r.Rate == nil && r.Key == "":
				return command.Usagef("nothing to change: see `%s --help`", cmd.CommandPath())
			}
			saved, err := backupops.Repositories(s).Set(ctx, r)
			if err != nil {
				return err
			}
			command.Say("repository %s: %s, on %s", saved.Name, protection(saved), units.Some(saved.Hosts))
			return out.Result(saved, "")
		}),
	})
	return command.Local(command.Bind(cmd, &r), "the API takes the credentials themselves", "credentials")
}

func repoRemove(c *command.Cluster) *cobra.Command {
	var r backupops.RemoveRepository
	return command.Bind(&cobra.Command{
		Use: "rm NAME", Short: "Remove a repository's registration; its backups stay", Args: cobra.ExactArgs(1),
		Long: `Remove a repository from the cluster, together with the cluster's copy of its key and credentials. The
backups stay where they are. To read them, or to register the repository again, you need its recovery
phrase or passphrase, so an encrypted repository takes --forget-key.`,
		Example: "  cairn repo rm nas",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return backupops.Repositories(s).Remove(ctx, r)
		}),
	}, &r)
}
