// This file implements `cairn vm backup` and `restore`.

package vm

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// backUp returns `cairn vm backup`, which both creates a backup and has subcommands.
func backUp(c *command.Cluster) *cobra.Command {
	arg := &command.RepoArg{Cluster: c, Passphrase: &command.Passphrase{}}
	cmd := backupCreate(arg)
	cmd.Use, cmd.Short, cmd.Args = "backup VM REPO", "Create, list and delete backups of whole VMs", cobra.ArbitraryArgs
	arg.Passphrase.Register(cmd.PersistentFlags())
	cmd.AddCommand(backupCreate(arg), backupList(arg), backupRemove(arg))
	return cmd
}

func backupCreate(arg *command.RepoArg) *cobra.Command {
	var r backupops.BackUpVM
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "create VM REPO", Short: "Back up a VM's definition and all its volumes", Args: cobra.ExactArgs(2),
		Long: `Back up a VM's definition, disks, cloud-init seed, UEFI variables and TPM state, from a snapshot of one
instant. The VM may be running. Only what has changed since the previous backup is copied. The backup
exists once all volumes are copied.

With a registered repository, the cluster runs the backup as a task (see "cairn task"). With a directory
or s3://, the command does the work itself.` + command.RepoHelp,
		Example: "  cairn vm backup create web offsite\n  cairn vm backup ls offsite\n  cairn vm restore offsite web web-restored",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) != 2 {
				return command.Usagef("name a VM and a backup repository, or use create, ls or rm: see `%s --help`", cmd.CommandPath())
			}
			r.VM = args[0]
			return arg.Cluster.With(cmd.Context(), command.Long, func(ctx context.Context, s *admin.Session) error {
				registered, err := backupops.Repositories(s).Resolve(ctx, args[1])
				if err != nil {
					return err
				}
				r.Repository = registered
				made, err := backupops.VMBackups(s).BackUp(ctx, r, func(volumes []*pb.Volume) (*backup.Repo, error) {
					return backupops.Backups(s).OpenForBackup(ctx, args[1], arg.Passphrase.ForBackup(ctx, s, args[1]), r.DecryptOption, r.NewRepositoryOption, volumes)
				})
				if err != nil {
					return err
				}
				return out.Result(made, made.Name())
			})
		},
	})
	command.Local(command.Bind(cmd, &r), command.OnlyUnregistered, "new-repository", "volatile")
	command.BreakLockFlag(cmd, &r.BreakLock)
	arg.Passphrase.CreateFlag(cmd)
	return arg.Cluster.AsTask(cmd)
}

func backupList(arg *command.RepoArg) *cobra.Command {
	var out output.Flag
	return arg.AsOfFlag(out.On(&cobra.Command{
		Use: "ls REPO [VM]", Aliases: []string{"list"}, Short: "List backups of VMs, oldest first", Args: cobra.RangeArgs(1, 2),
		Example: "  cairn vm backup ls offsite\n  cairn vm backup ls /mnt/backup web -o json",
		RunE: func(cmd *cobra.Command, args []string) error {
			return arg.With(cmd.Context(), args[0], func(ctx context.Context, repo backupops.RepoRef) error {
				all, err := repo.VMBackups(ctx, strings.Join(args[1:], ""))
				if err != nil {
					return err
				}
				l := out.List("BACKUP", "TAKEN", "VOLUMES", "SIZE", "WRITTEN", "STATE")
				for _, b := range all {
					l.Add(b, b.Name(), units.Dash(b.Created), fmt.Sprint(len(b.Volumes)), ids.FormatSize(b.SizeBytes), ids.FormatSize(b.Written), backupState(b))
				}
				return l.End(nil)
			})
		},
	}))
}

func backupState(b backupops.VMBackup) string {
	switch {
	case b.Complete:
		return "complete"
	case b.Damaged != "":
		return "damaged"
	case b.Manifest:
		return "lacks " + strings.Join(b.Missing, ", ")
	}
	return "cut short, or running"
}

func backupRemove(arg *command.RepoArg) *cobra.Command {
	var o backupops.RemoveBackups
	cmd := &cobra.Command{
		Use: "rm REPO VM@BACKUP…", Short: "Delete backups of VMs, with those of their volumes", Args: cobra.MinimumNArgs(2),
		Example: "  cairn vm backup rm offsite web@20260102-030405-678",
		RunE: func(cmd *cobra.Command, args []string) error {
			return arg.With(cmd.Context(), args[0], func(ctx context.Context, repo backupops.RepoRef) error {
				return repo.RemoveVMBackups(ctx, args[1:], o)
			})
		},
	}
	command.BreakLockFlag(command.Bind(cmd, &o), &o.BreakLock)
	return command.WithResult(cmd, func(_ context.Context, args []string) (any, error) {
		return map[string][]string{"removed": args[1:]}, nil
	})
}

func restore(c *command.Cluster) *cobra.Command {
	arg := &command.RepoArg{Cluster: c, Passphrase: &command.Passphrase{}}
	var r backupops.RestoreNewVM
	var into string
	var seen admin.Seen
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "restore REPO VM[@BACKUP] [NEW]", Short: "Restore a backup to a new, stopped VM, or into an existing one", Args: cobra.RangeArgs(2, 3),
		Long: `Restore a VM with all its volumes, in this cluster or another. Without @BACKUP, the latest backup is
restored. Without NEW, the VM and its volumes get their old names.

The VM gets its old MAC and IP addresses. If the original still exists, the VM gets new addresses and a
new cloud-init identity instead, as a clone does. Encrypted volumes are encrypted with this cluster's
key of the same name.

With --into, an existing, stopped VM gets the backup's definition and data, and keeps its NICs. Only the
differences are downloaded, and a snapshot keeps the previous state. This needs a registered repository.

From a registered repository, the cluster restores the VM as a task (see "cairn task"). Otherwise, run
the same command again to resume an interrupted restore.` + command.RepoHelp,
		Example: "  cairn vm restore offsite web\n  cairn vm restore offsite web@20260102-030405-678 web-then --no-nics\n  cairn vm restore offsite web --into web",
		RunE: func(cmd *cobra.Command, args []string) error {
			r.Backup, r.Name = args[1], strings.Join(args[2:], "")
			return c.With(cmd.Context(), command.Long, func(ctx context.Context, s *admin.Session) error {
				repo, err := arg.In(ctx, s, args[0])
				if err != nil {
					return err
				}
				if into != "" {
					if _, err := repo.RestoreVMInto(ctx, backupops.RestoreInPlace{Backup: r.Backup, Into: into, Seen: seen, Without: r.Without, OverwriteOption: backupops.OverwriteOption(r.Crossing),
						Unencrypted: r.Unencrypted, CopyLimit: r.CopyLimit}); err != nil {
						return err
					}
					return showResult(ctx, s, &out, into)
				}
				vm, err := repo.RestoreVM(ctx, r)
				if err != nil {
					return err
				}
				return showResult(ctx, s, &out, vm.Name)
			})
		},
	})
	command.Local(command.Bind(cmd, &r), command.OnlyUnregistered, "trust-definition").MarkFlagsMutuallyExclusive("nic", "no-nics")
	command.IntoFlag(cmd, &into, &seen, "VM", "across-tenants", "bwlimit", "no-encrypt", "without", "output")
	arg.Passphrase.Register(cmd.Flags())
	return c.AsTask(arg.AsOfFlag(cmd))
}
