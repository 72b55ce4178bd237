// Package backup implements `cairn backup`, its older spellings `cairn volume backup` and `cairn
// volume restore`, and `cairn repo`.
package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

// Command returns `cairn backup`.
func Command(c *command.Cluster) *cobra.Command {
	var pass command.Passphrase
	cmd := &cobra.Command{Use: "backup", Short: "Back up volumes to a repository, and restore them"}
	pass.Register(cmd.PersistentFlags())
	return command.Group(cmd, append(subcommands(c, &pass), Restore(c), backupAttach(c, &pass), command.Alias("repo", "cairn repo", Repo(c)))...)
}

// VolumeBackup returns `cairn volume backup`, which both creates a backup and has subcommands.
func VolumeBackup(c *command.Cluster) *cobra.Command {
	var pass command.Passphrase
	cmd := command.Alias("backup", "cairn backup create", backupCreate(c, &pass))
	cmd.Args = cobra.ArbitraryArgs
	pass.Register(cmd.PersistentFlags())
	for _, sub := range subcommands(c, &pass) {
		cmd.AddCommand(command.Alias(sub.Name(), "cairn backup "+sub.Name(), sub))
	}
	return cmd
}

// subcommands returns the commands that are below both spellings. A new verb must not be added here:
// below `cairn volume backup`, it would hide a volume of that name.
func subcommands(c *command.Cluster, pass *command.Passphrase) []*cobra.Command {
	arg := &command.RepoArg{Cluster: c, Passphrase: pass}
	return []*cobra.Command{backupCreate(c, pass), backupList(arg), backupShow(arg), backupVerify(arg), backupExport(arg), backupRemove(arg)}
}

func backupCreate(c *command.Cluster, pass *command.Passphrase) *cobra.Command {
	var r backupops.CreateBackup
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "create VOLUME… REPO", Short: "Back up volumes incrementally to a repository", Args: cobra.MinimumNArgs(2),
		Long: `Back up volumes to a repository. The volumes may be in use.

The command takes a snapshot and copies what has changed since the snapshot of the previous backup.
Data that is equal in that backup is not written again. The snapshot is kept until the next
backup. Several volumes are snapshotted at the same instant, and their backups get the same name.

With a registered repository, the cluster runs the backup as a task (see "cairn task"), which continues
if the terminal or a host is lost, and waits while the repository is full or unreachable. Ctrl-C
cancels it. --detach returns when the snapshot has been taken.

With a directory or s3://, the command does the work itself. If it was interrupted, even by kill -9,
the next one completes that backup and then backs up what has changed since. With --begin, it only
takes the snapshot, and with --finish, it only copies that snapshot. A new repository is
unencrypted. To create an encrypted one, run "cairn repo encrypt REPO" first.

An encrypted volume needs an encrypted repository, or --no-encrypt.` + command.RepoHelp,
		Example: "  cairn backup create db offsite\n  cairn backup create db-data db-log /mnt/backup\n  cairn backup create db s3://disks/cluster-1",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) < 2 {
				return command.Usagef("name a volume and a backup repository: see `%s --help`", cmd.CommandPath())
			}
			r.Volumes, r.Location = args[:len(args)-1], args[len(args)-1]
			made := []backupops.Backup{}
			done := func(b backupops.Backup) {
				if made = append(made, b); !out.JSON() {
					fmt.Println(b.Name())
				}
			}
			err := c.With(cmd.Context(), volumeops.ImageWait, func(ctx context.Context, s *admin.Session) error { return create(ctx, s, pass, r, done) })
			if err != nil && len(made) == 0 {
				return err
			}
			return errors.Join(err, out.Result(made, ""))
		},
	})
	command.Local(command.Bind(cmd, &r), command.OnlyUnregistered, "begin", "finish")
	cmd.MarkFlagsMutuallyExclusive("begin", "finish")
	pass.CreateFlag(cmd)
	command.BreakLockFlag(cmd, &r.BreakLock)
	return c.AsTask(cmd)
}

// create backs up to r.Location, which may be the name of a registered repository.
func create(ctx context.Context, s *admin.Session, pass *command.Passphrase, r backupops.CreateBackup, done func(backupops.Backup)) error {
	name, err := backupops.Repositories(s).Resolve(ctx, r.Location)
	switch {
	case err != nil:
		return err
	case name != "" && (r.BeginOnly || r.FinishOnly):
		return command.Usagef("--begin needs a directory or s3://, as does --finish: a backup to a registered repository freezes a VM's file systems through its guest agent")
	case name != "":
		r.Location = name
		made, err := backupops.Backups(s).CreateIn(ctx, r)
		for _, b := range made {
			done(b)
		}
		return err
	}
	r.Open = pass.ForBackup(ctx, s, r.Location)
	r.Done = func(x *backup.Index) { done(backupops.ViewBackup(x, true)) }
	return backupops.Backups(s).Create(ctx, r)
}

// Restore returns `cairn backup restore`.
func Restore(c *command.Cluster) *cobra.Command {
	var pass command.Passphrase
	arg := command.RepoArg{Cluster: c, Passphrase: &pass}
	var r backupops.RestoreNewVolume
	var into string
	var overwrite backupops.OverwriteOption
	var seen admin.Seen
	cmd := &cobra.Command{
		Use: "restore REPO VOLUME[@BACKUP] [NEW]", Short: "Restore a backup to a new volume, or into an existing one", Args: cobra.ExactArgs(3),
		Long: `Restore a backup to a new volume. Without @BACKUP, the latest backup is restored, unless several
volumes have been backed up under that name.

With --into instead of NEW, an existing, detached volume gets the backup's data. Only the differences are
downloaded, and a snapshot keeps the previous data. This needs a registered repository.

A new volume gets the settings that the original had: encryption key, tenant, replicas, failure domain,
thick provisioning, I/O limits and tags. The flags override them. If the cluster lacks the key, the
restore is refused. If it cannot place the replicas as before, the command warns and continues.

The volume is named NEW.part until the restore is complete. From a registered repository, the cluster
restores it as a task (see "cairn task"), which continues if the terminal or a host is lost; Ctrl-C
cancels it. Otherwise, run the same command again to resume an interrupted restore, even after kill -9.
Corrupt data is never restored: the command fails, names the damaged object, and leaves no volume.` + command.RepoHelp,
		Example: "  cairn backup restore offsite db db-restored\n  cairn backup restore s3://disks/cluster-1 db@20260102-030405-678 db-then",
		RunE: c.Run(volumeops.ImageWait, func(ctx context.Context, s *admin.Session, args []string) error {
			repo, err := arg.In(ctx, s, args[0])
			if err != nil {
				return err
			}
			if into != "" {
				_, err := repo.RestoreInto(ctx, backupops.RestoreIntoVolume{Backup: args[1], Into: into, Seen: seen, OverwriteOption: overwrite,
					Unencrypted: r.Unencrypted, CopyLimit: r.CopyLimit})
				return err
			}
			r.Backup, r.Name = args[1], args[2]
			return repo.Restore(ctx, r)
		}),
		ValidArgsFunction: noCompletion,
	}
	command.IntoFlag(command.Bind(cmd, &r), &into, &seen, "volume", "bwlimit", "no-encrypt")
	command.Bind(cmd, &overwrite)
	pass.Register(cmd.Flags())
	return c.AsTask(c.WithVolume(arg.AsOfFlag(cmd), func(args []string) string { return into + strings.Join(args[2:], "") }))
}

// noCompletion leaves the completion of arguments to the shell.
func noCompletion(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	return nil, cobra.ShellCompDirectiveDefault
}

// onRepo returns a RunE that calls f with the repository in the first argument, and the others.
func onRepo(arg *command.RepoArg, f func(ctx context.Context, repo backupops.RepoRef, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		return arg.With(cmd.Context(), args[0], func(ctx context.Context, repo backupops.RepoRef) error { return f(ctx, repo, args[1:]) })
	}
}

func backupList(arg *command.RepoArg) *cobra.Command {
	var out output.Flag
	return arg.AsOfFlag(out.On(&cobra.Command{
		Use: "ls REPO [VOLUME]", Aliases: []string{"list"}, Short: "List backups, oldest first", Args: cobra.RangeArgs(1, 2),
		Example: "  cairn backup ls offsite\n  cairn backup ls /mnt/backup db -o json",
		RunE: onRepo(arg, func(ctx context.Context, repo backupops.RepoRef, args []string) error {
			all, err := repo.Backups(ctx, strings.Join(args, ""))
			if err != nil {
				return err
			}
			columns := []string{"BACKUP", "TAKEN", "SIZE", "READ", "WRITTEN", "BASE", "STATE", "CLUSTER"}
			if !ofSeveralClusters(all) {
				columns = columns[:len(columns)-1]
			}
			l := out.List(columns...)
			for _, w := range all {
				l.Add(w, backupRow(w)[:len(columns)]...)
			}
			return l.End(nil)
		}),
	}))
}

func ofSeveralClusters(all []backupops.Backup) bool {
	clusters := map[string]bool{}
	for _, w := range all {
		if w.ClusterID != "" {
			clusters[w.ClusterID] = true
		}
	}
	return len(clusters) > 1
}

func backupRow(w backupops.Backup) []string {
	if w.Created == "" { // its index is unreadable
		return []string{w.Name(), "-", "-", "-", "-", "-", "damaged", "-"}
	}
	state := "complete"
	if w.Damaged != "" {
		state = "damaged"
	} else if !w.Complete {
		state = "cut short, or running"
	}
	return []string{w.Name(), w.Created, ids.FormatSize(w.SizeBytes), ids.FormatSize(w.Read), ids.FormatSize(w.Written), units.Dash(w.Base), state, units.Dash(w.ClusterID)}
}

func backupShow(arg *command.RepoArg) *cobra.Command {
	var out output.Flag
	return arg.AsOfFlag(out.On(&cobra.Command{
		Use: "show REPO VOLUME[@BACKUP]", Short: "Show a backup (default: the latest)", Args: cobra.ExactArgs(2),
		Example: "  cairn backup show offsite db",
		RunE: onRepo(arg, func(ctx context.Context, repo backupops.RepoRef, args []string) error {
			w, err := repo.Show(ctx, args[0])
			if err != nil {
				return err
			}
			rows := [][]string{{"backup", w.Name()}, {"taken", w.Created}, {"size", ids.FormatSize(w.SizeBytes)}, {"chunks", fmt.Sprint(w.Chunks)},
				{"read", ids.FormatSize(w.Read)}, {"written", ids.FormatSize(w.Written)}, {"base", units.Dash(w.Base)}, {"snapshot", w.Snapshot}, {"cluster id", units.Dash(w.ClusterID)}}
			if w.Policy != "" {
				rows = append(rows, []string{"policy", w.Policy}, []string{"tiers", units.Dash(strings.Join(w.Tiers, ", "))})
			}
			if w.Damaged != "" {
				rows = append(rows, []string{"damaged", w.Damaged})
			}
			if w.LockedUntil != "" {
				rows = append(rows, []string{"locked until", w.LockedUntil})
			}
			return out.Show(w, nil, append(rows, settingsRows(w.Settings)...))
		}),
	}))
}

// settingsRows returns the main settings that a restore applies. The JSON output has all of them.
func settingsRows(s *backup.VolumeSettings) [][]string {
	if s == nil {
		return nil
	}
	return [][]string{{"replicas", fmt.Sprintf("%d, one per %s", s.Replicas, s.Domain)}, {"tenant", units.Dash(s.Tenant)}, {"volume's key", units.Dash(s.Key)}}
}

func backupVerify(arg *command.RepoArg) *cobra.Command {
	var out output.Flag
	return arg.AsOfFlag(out.On(&cobra.Command{
		Use: "verify REPO [VOLUME[@BACKUP]]", Short: "Verify the checksums of backups", Args: cobra.RangeArgs(1, 2),
		Long:    "Read all backups, the backups of one volume, or a single backup, and verify every checksum. Each\nobject is read only once." + command.RepoHelp,
		Example: "  cairn backup verify offsite\n  cairn backup verify /mnt/backup db",
		RunE: onRepo(arg, func(ctx context.Context, repo backupops.RepoRef, args []string) error {
			v, damage := repo.Verify(ctx, strings.Join(args, ""))
			if v == nil {
				return damage
			}
			var header []string
			var rows [][]string
			for _, b := range v.Bad {
				header, rows = []string{"BACKUP", "OFFSET", "ERROR"}, append(rows, []string{units.Dash(b.Backup), fmt.Sprint(b.Offset), b.Why})
			}
			if err := cmp.Or(out.Show(v, header, rows), damage); err != nil {
				return err
			}
			verb := "are"
			if v.Objects == 1 {
				verb = "is"
			}
			command.Say("%s in %s %s intact", units.Count(v.Objects, "object"), units.Count(v.Backups, "backup"), verb)
			return nil
		}),
	}))
}

func backupExport(arg *command.RepoArg) *cobra.Command {
	var o backupops.SalvageOption
	var to volumeops.ExportImage
	cmd := command.Bind(command.WithFile(arg.AsOfFlag(&cobra.Command{
		Use: "export REPO VOLUME[@BACKUP] FILE", Short: "Export a backup to a raw image file", Args: cobra.ExactArgs(3),
		Long: `Export a backup to a new, sparse raw image file. Without @BACKUP, the latest backup is exported. With a
directory or s3://, this command needs no cluster. To restore a backup to a volume, use "cairn backup
restore".` + command.RepoHelp,
		Example: "  cairn backup export /mnt/backup db db.raw",
		RunE: onRepo(arg, func(ctx context.Context, repo backupops.RepoRef, args []string) error {
			to.Path = args[1]
			return repo.Export(ctx, args[0], to, o.Salvage)
		}),
	})), &o)
	return command.Bind(cmd, &to)
}

func backupRemove(arg *command.RepoArg) *cobra.Command {
	var o backupops.RemoveBackups
	cmd := &cobra.Command{
		Use: "rm REPO [VOLUME@BACKUP…]", Short: "Delete backups and unreferenced data", Args: cobra.MinimumNArgs(1),
		Long: `Delete backups, in any order. In a registered repository this works while other backups are running,
and the next sweep frees the space (see "cairn repo sweep"). A backup that a policy keeps needs --force.

With a directory or s3://, the command also deletes all objects that no remaining backup needs, and is
refused while a backup is running. If you name no backup, it only deletes unreferenced objects, such
as those left by interrupted backups.` + command.RepoHelp,
		Example: "  cairn backup rm offsite db@20260102-030405-678",
		PreRunE: func(_ *cobra.Command, args []string) error { return backupops.CheckBackupNames(args[1:]) },
		RunE: onRepo(arg, func(ctx context.Context, repo backupops.RepoRef, names []string) error {
			return repo.Remove(ctx, names, o)
		}),
	}
	command.BreakLockFlag(cmd, &o.BreakLock)
	return command.Bind(cmd, &o)
}
