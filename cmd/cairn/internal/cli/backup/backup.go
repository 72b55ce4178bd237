// Package backup implements `cairn backup`, its older spellings `cairn volume backup` and `cairn
// volume restore`, and `cairn repo`.
package backup

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// repoHelp is appended to the help of every command that takes a REPO argument.
const repoHelp = `

REPO is a directory or s3://BUCKET[/PREFIX]. For S3, set AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and
AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, as for the AWS command line.`

// Command returns `cairn backup`.
func Command(c *command.Cluster) *cobra.Command {
	var pass command.Passphrase
	cmd := &cobra.Command{Use: "backup", Short: "Back up volumes to a directory or S3, and restore them"}
	pass.Register(cmd.PersistentFlags())
	return command.Group(cmd, append(subcommands(c, &pass), Restore(c), command.Alias("repo", "cairn repo", Repo()))...)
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
	return []*cobra.Command{backupCreate(c, pass), backupList(pass), backupShow(pass), backupVerify(pass), backupExport(pass), backupRemove(pass)}
}

func backupCreate(c *command.Cluster, pass *command.Passphrase) *cobra.Command {
	var begin, full, breakLock bool
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "create VOLUME… REPO", Short: "Back up volumes incrementally to a directory or S3", Args: cobra.MinimumNArgs(2),
		Long: `Back up volumes to a directory or to S3-compatible storage. The volumes may be in use.

The command takes a snapshot and copies what has changed since the snapshot of the previous backup.
Data that the repository already has is not written again. The snapshot is kept until the next
backup. Several volumes are snapshotted at the same instant, and their backups get the same name.

If a backup was interrupted, even by kill -9, the command completes it and then backs up what has
changed since. With --begin, the command only takes the snapshot; run it again without --begin to
copy the data of that instant.

A new repository is unencrypted. To create an encrypted one, run "cairn backup repo encrypt REPO" first.` + repoHelp,
		Example: "  cairn backup create db /mnt/backup\n  cairn backup create db-data db-log /mnt/backup\n  cairn backup create db s3://disks/cluster-1",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) < 2 {
				return command.Usagef("name a volume and a backup repository: see `%s --help`", cmd.CommandPath())
			}
			names, where := args[:len(args)-1], args[len(args)-1]
			return c.With(cmd.Context(), admin.ImageWait, func(ctx context.Context, s *admin.Session) error {
				if err := s.Backups().CheckRepoArgument(ctx, where); err != nil {
					return err
				}
				open := func() (*backup.Repo, error) {
					repo, err := pass.Open(ctx, where, true)
					if err == nil && repo.Overheard() {
						command.Say("%s is not encrypted and its endpoint uses plain http: anyone on the network path can read the volume's data", where)
					}
					return repo, err
				}
				made := []admin.Backup{}
				done := func(x *backup.Index) {
					if made = append(made, admin.ViewBackup(x, true)); !out.JSON() {
						fmt.Println(x.Name())
					}
				}
				err := s.Backups().Create(ctx, admin.CreateBackup{Volumes: names, Open: open, BeginOnly: begin, Full: full, BreakLock: breakLock, Done: done})
				if err != nil && len(made) == 0 {
					return err
				}
				return errors.Join(err, out.Result(made, ""))
			})
		},
	})
	cmd.Flags().BoolVar(&begin, "begin", false, "only take the snapshot, for programs that freeze the guest's file systems meanwhile")
	cmd.Flags().BoolVar(&full, "full", false, "read the whole volume, not only the changes")
	breakLockFlag(cmd, &breakLock)
	return cmd
}

func breakLockFlag(cmd *cobra.Command, to *bool) {
	cmd.Flags().BoolVar(to, "break-lock", false, "ignore the repository lock of another command; use only if that command is dead")
}

// Restore returns `cairn backup restore`.
func Restore(c *command.Cluster) *cobra.Command {
	var pass command.Passphrase
	var r admin.RestoreBackup
	var tenant string
	var cmd *cobra.Command
	cmd = &cobra.Command{
		Use: "restore REPO VOLUME[@BACKUP] NEW", Short: "Restore a backup to a new volume", Args: cobra.ExactArgs(3),
		Long: `Restore a backup to a new volume. Without @BACKUP, the latest backup is restored.

The volume gets the settings that the original had: encryption key, tenant, replicas, failure domain,
thick provisioning, I/O limits and tags. The flags override them. If the cluster lacks the key, the
restore is refused. If it cannot place the replicas as before, the command warns and continues.

The volume is named NEW.part until the restore is complete. To resume an interrupted restore, even
after kill -9, run the same command again. Corrupt data is never restored: the command fails, names
the damaged object, and leaves no volume.` + repoHelp,
		Example: "  cairn backup restore /mnt/backup db db-restored\n  cairn backup restore s3://disks/cluster-1 db@20260102-030405-678 db-then",
		RunE: c.Run(admin.ImageWait, func(ctx context.Context, s *admin.Session, args []string) error {
			repo, err := pass.Open(ctx, args[0], false)
			if err != nil {
				return err
			}
			if r.Backup, r.Name = args[1], args[2]; cmd.Flags().Changed("tenant") {
				r.Tenant = &tenant
			}
			return s.Backups().Restore(ctx, repo, r)
		}),
		ValidArgsFunction: noCompletion,
	}
	cmd.Flags().Uint32Var(&r.Replicas, "replicas", 0, "number of replicas, 1 to 5 (default: as many as the original had)")
	cmd.Flags().StringVar(&tenant, "tenant", "", "tenant that owns the volume, or '' for none (default: the original's)")
	cmd.Flags().BoolVar(&r.Unencrypted, "no-encrypt", false, "do not encrypt the volume, although the original was; a tenant's own key still applies")
	command.EncryptFlag(cmd, &r.Key, command.EncryptUsage)
	pass.Register(cmd.Flags())
	return c.WithVolume(cmd, command.Arg(2))
}

// noCompletion leaves the completion of arguments to the shell.
func noCompletion(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	return nil, cobra.ShellCompDirectiveDefault
}

func backupList(pass *command.Passphrase) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "ls REPO [VOLUME]", Aliases: []string{"list"}, Short: "List backups, oldest first", Args: cobra.RangeArgs(1, 2),
		Example: "  cairn backup ls /mnt/backup\n  cairn backup ls /mnt/backup db -o json",
		RunE: func(cmd *cobra.Command, args []string) error {
			repo, err := pass.Open(cmd.Context(), args[0], false)
			if err != nil {
				return err
			}
			all, err := admin.Backups(cmd.Context(), repo, strings.Join(args[1:], ""))
			if err != nil {
				return err
			}
			l := out.List("BACKUP", "TAKEN", "SIZE", "READ", "WRITTEN", "BASE", "STATE")
			for _, w := range all {
				if w.Damaged != "" {
					l.Add(w, ids.SnapshotName(w.Volume, w.ID), "-", "-", "-", "-", "-", "damaged")
					continue
				}
				state := "complete"
				if !w.Complete {
					state = "cut short, or running"
				}
				l.Add(w, ids.SnapshotName(w.Volume, w.ID), w.Created, ids.FormatSize(w.SizeBytes), ids.FormatSize(w.Read), ids.FormatSize(w.Written), units.Dash(w.Base), state)
			}
			return l.End(nil)
		},
	})
}

func backupShow(pass *command.Passphrase) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "show REPO VOLUME[@BACKUP]", Short: "Show a backup (default: the latest)", Args: cobra.ExactArgs(2),
		Example: "  cairn backup show /mnt/backup db",
		RunE: func(cmd *cobra.Command, args []string) error {
			repo, err := pass.Open(cmd.Context(), args[0], false)
			if err != nil {
				return err
			}
			x, err := repo.Find(cmd.Context(), args[1])
			if err != nil {
				return err
			}
			w := admin.ViewBackup(x, true)
			return out.Show(w, nil, append([][]string{{"backup", x.Name()}, {"taken", w.Created}, {"size", ids.FormatSize(w.SizeBytes)}, {"chunks", fmt.Sprint(w.Chunks)},
				{"read", ids.FormatSize(w.Read)}, {"written", ids.FormatSize(w.Written)}, {"base", units.Dash(w.Base)}, {"snapshot", w.Snapshot}, {"cluster id", units.Dash(w.ClusterID)}},
				settingsRows(x.Settings)...))
		},
	})
}

// settingsRows returns the main settings that a restore applies. The JSON output has all of them.
func settingsRows(s *backup.VolumeSettings) [][]string {
	if s == nil {
		return nil
	}
	return [][]string{{"replicas", fmt.Sprintf("%d, one per %s", s.Replicas, s.Domain)}, {"tenant", units.Dash(s.Tenant)}, {"volume's key", units.Dash(s.Key)}}
}

// verifyView is the JSON output of `cairn backup verify`.
type verifyView struct {
	Backups int           `json:"backups"`
	Objects int           `json:"objects"`
	Bad     []damagedView `json:"bad"`
}

type damagedView struct {
	Backup string `json:"backup"`
	Offset uint64 `json:"offset"`
	Why    string `json:"why"`
}

func backupVerify(pass *command.Passphrase) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "verify REPO [VOLUME[@BACKUP]]", Short: "Verify the checksums of backups", Args: cobra.RangeArgs(1, 2),
		Long:    "Read all backups, the backups of one volume, or a single backup, and verify every checksum. Each\nobject is read only once." + repoHelp,
		Example: "  cairn backup verify /mnt/backup\n  cairn backup verify /mnt/backup db",
		RunE: func(cmd *cobra.Command, args []string) error {
			repo, err := pass.Open(cmd.Context(), args[0], false)
			if err != nil {
				return err
			}
			l, err := toVerify(cmd.Context(), repo, strings.Join(args[1:], ""))
			if err != nil {
				return err
			}
			return verifyBackups(cmd.Context(), repo, l, &out)
		},
	})
}

// toVerify returns the backup VOLUME@ID, the backups of VOLUME, or all backups.
func toVerify(ctx context.Context, repo *backup.Repo, name string) (backup.Listing, error) {
	if !ids.IsSnapshot(name) {
		if l, err := repo.List(ctx, name); err != nil || name == "" || len(l.Complete)+len(l.Damaged) > 0 {
			return l, err
		}
	}
	x, err := repo.Find(ctx, name) // for a volume without backups, the error says so
	return backup.Listing{Complete: []*backup.Index{x}}, err
}

func verifyBackups(ctx context.Context, repo *backup.Repo, l backup.Listing, out *output.Flag) error {
	xs := l.Complete
	total := int64(0)
	for _, x := range xs {
		total += x.Bytes()
	}
	bar := command.NewBar("verifying", total)
	bad, objects, err := repo.Verify(ctx, xs, bar.Add)
	bar.Finish(err)
	if err != nil {
		return err
	}
	ranges := len(bad)
	for _, d := range l.Damaged {
		bad = append(bad, backup.Bad{Backup: d.Name(), Why: d.Err.Error()})
	}
	v, rows := verifyView{len(xs) + len(l.Damaged), objects, []damagedView{}}, [][]string{}
	for _, b := range bad {
		v.Bad = append(v.Bad, damagedView{b.Backup, b.Offset, b.Why})
		rows = append(rows, []string{b.Backup, fmt.Sprint(b.Offset), b.Why})
	}
	var header []string
	if len(rows) > 0 {
		header = []string{"BACKUP", "OFFSET", "ERROR"}
	}
	if err := out.Show(v, header, rows); err != nil {
		return err
	}
	if ranges > 0 {
		return status.Errorf(status.Corrupt, "%s in %s cannot be restored; if the volume still exists, delete the damaged objects and back it up with --full", units.Count(ranges, "range"), units.Count(len(xs), "backup"))
	}
	if len(l.Damaged) > 0 {
		return status.Errorf(status.Corrupt, "%s cannot be restored because of a damaged index; the others are intact. Delete a damaged backup with `cairn backup rm %s %s`",
			units.Count(len(l.Damaged), "backup"), ids.ShellWord(repo.String()), l.Damaged[0].Name())
	}
	verb := "are"
	if objects == 1 {
		verb = "is"
	}
	command.Say("%s in %s %s intact", units.Count(objects, "object"), units.Count(len(xs), "backup"), verb)
	return nil
}

func backupExport(pass *command.Passphrase) *cobra.Command {
	cmd := &cobra.Command{
		Use: "export REPO VOLUME[@BACKUP] FILE", Short: "Export a backup to a raw image file, without a cluster", Args: cobra.ExactArgs(3),
		Long: `Export a backup to a new, sparse raw image file. Without @BACKUP, the latest backup is exported. This
command needs no cluster. To restore a backup to a volume, use "cairn backup restore".` + repoHelp,
		Example: "  cairn backup export /mnt/backup db db.raw",
		RunE: func(cmd *cobra.Command, args []string) error {
			repo, err := pass.Open(cmd.Context(), args[0], false)
			if err != nil {
				return err
			}
			x, err := repo.Find(cmd.Context(), args[1])
			if err != nil {
				return err
			}
			bar := command.NewBar("writing "+x.Name(), x.Bytes())
			err = admin.ExportBackup(cmd.Context(), repo, x, args[2], bar.Add)
			bar.Finish(err)
			return err
		},
	}
	return command.WithFile(cmd)
}

func backupRemove(pass *command.Passphrase) *cobra.Command {
	var breakLock bool
	cmd := &cobra.Command{
		Use: "rm REPO [VOLUME@BACKUP…]", Short: "Delete backups and unreferenced data", Args: cobra.MinimumNArgs(1),
		Long: `Delete backups, in any order, and all objects that no remaining backup needs. If you name no backup,
the command only deletes unreferenced objects, such as those left by interrupted backups. It is
refused while a backup is running.` + repoHelp,
		Example: "  cairn backup rm /mnt/backup db@20260102-030405-678",
		RunE: func(cmd *cobra.Command, args []string) error {
			for _, a := range args[1:] {
				if v, id := ids.ParseName(a); v == "" || id == "" {
					return command.Usagef("%q is not a valid backup name: write VOLUME@BACKUP", a)
				}
			}
			repo, err := pass.Open(cmd.Context(), args[0], false)
			if err != nil {
				return err
			}
			return admin.WithLock(cmd.Context(), repo, "", command.Who(), command.Say, breakLock, func(ctx context.Context) error {
				left := admin.SnapshotsLeftBy(ctx, repo, args[1:])
				freed, err := repo.Remove(ctx, args[1:])
				if err != nil {
					return err
				}
				command.Say("%s removed", units.Count(freed, "object"))
				for _, snapshot := range left {
					command.Say("snapshot %s is no longer the base of a backup; if it still exists, free the space with `cairn snapshot rm %[1]s`", snapshot)
				}
				return nil
			})
		},
	}
	breakLockFlag(cmd, &breakLock)
	return cmd
}
