// This file interprets the REPO argument of commands: the name of a registered repository, a
// directory or an S3 address.

package command

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/proto/status"
)

// RepoHelp is appended to the help of every command that takes a REPO argument.
const RepoHelp = `

REPO is the name of a registered repository (see "cairn repo add"), a directory, or
s3://BUCKET[/PREFIX]. If a directory has the same name as a registered repository, write ./NAME or
repo:NAME. For s3://, set AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or
AWS_PROFILE, as for the AWS command line.`

// RepoArg opens the repository that a command's argument names.
type RepoArg struct {
	Cluster    *Cluster
	Passphrase *Passphrase

	options   backupops.InRepository
	onlyReads bool
}

// AsOfFlag adds --as-of to a command that only reads the repository.
func (a *RepoArg) AsOfFlag(cmd *cobra.Command) *cobra.Command {
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		a.onlyReads = true // only now, because several commands share one RepoArg
		return run(cmd, args)
	}
	return Bind(cmd, &a.options)
}

// In returns the repository for a command that has a session.
func (a *RepoArg) In(ctx context.Context, s *admin.Session, arg string) (ref backupops.RepoRef, err error) {
	if ref, err = a.options.Ref(s); err != nil {
		return ref, err
	}
	if s.Meta != nil {
		if ref.Name, err = backupops.Repositories(s).Resolve(ctx, arg); err != nil || ref.Name != "" {
			return ref, err
		}
	}
	ref.Repo, err = a.Passphrase.Open(ctx, arg, ref.AsOf)
	return ref, err
}

// With runs f with the repository. It contacts the cluster only if arg may be a registered name, and
// f gets a connected session only if it is.
func (a *RepoArg) With(ctx context.Context, arg string, f func(context.Context, backupops.RepoRef) error) error {
	run := func(ctx context.Context, s *admin.Session) error {
		ref, err := a.In(ctx, s, arg)
		if err != nil {
			return err
		}
		return f(ctx, ref)
	}
	name, lookup := a.Registered(ctx, arg)
	if name != "" {
		return a.Cluster.With(ctx, Long, run)
	}
	if status.Of(lookup) == status.Invalid {
		return lookup
	}
	offline := a.Cluster.Offline()
	offline.Repeat = RepeatOf(ctx)
	err := run(ctx, offline)
	if _, serr := os.Lstat(arg); lookup != nil && status.Of(lookup) != status.NotFound && err != nil && serr != nil {
		return fmt.Errorf("%w; the cluster could not be asked for a registered repository of that name: %s", err, status.Plain(lookup))
	}
	return err
}

// lookupWait limits the question whether a name is registered.
const lookupWait = 10 * time.Second

// Registered returns the registered repository that arg names, or "". An error of the kind Invalid
// means that arg is or may be ambiguous, NotFound that there is no cluster, and any other that the
// cluster cannot tell.
func (a *RepoArg) Registered(ctx context.Context, arg string) (name string, err error) {
	if backupops.MayBeRegistered(arg) {
		err = a.Cluster.With(ctx, lookupWait, func(ctx context.Context, s *admin.Session) (err error) {
			name, err = backupops.Repositories(s).Resolve(ctx, arg)
			return err
		})
	}
	if kind := status.Of(err); kind != status.OK && kind != status.NotFound && kind != status.Invalid {
		if st, serr := os.Stat(arg); serr == nil && st.IsDir() {
			if a.onlyReads { // as after a disaster, when no registered repository can be used
				Say("reading the directory ./%s: the cluster cannot be asked for a registered repository of that name", arg)
				return "", err
			}
			return "", status.Errorf(status.Invalid, "%s is a directory, and the cluster could not be asked for a registered repository of that name (%s): "+
				"write ./%[1]s for the directory", arg, status.Plain(err))
		}
	}
	return name, err
}

// Offline returns a session for operations that need no cluster.
func (c *Cluster) Offline() *admin.Session {
	return &admin.Session{Who: Who(), Say: Say, TaskOptions: admin.TaskOptions{Detach: c.detach},
		Progress: func(what string, total int64) admin.Progress { return NewBar(what, total) }}
}

// OnlyUnregistered is the reason for Local of the flags that have no meaning for a registered repository.
const OnlyUnregistered = "it concerns a repository that the command opens itself"

// BreakLockFlag adds --break-lock.
func BreakLockFlag(cmd *cobra.Command, to *bool) {
	cmd.Flags().BoolVar(to, "break-lock", false, "ignore the repository lock of another command; use only if that command is dead")
	Local(cmd, OnlyUnregistered, "break-lock")
}
