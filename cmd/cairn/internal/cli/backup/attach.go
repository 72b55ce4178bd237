package backup

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

func backupAttach(c *command.Cluster, pass *command.Passphrase) *cobra.Command {
	arg := &command.RepoArg{Cluster: c, Passphrase: pass}
	var out output.Flag
	var socket string
	var salvage bool
	cmd := out.On(&cobra.Command{
		Use: "attach REPO VOLUME[@BACKUP]", Short: "Serve a backup read-only over NBD, to get single files out", Args: cobra.ExactArgs(2),
		Long: `Print an NBD URI, and serve a backup there until Ctrl-C. Without @BACKUP, the latest backup is served.
It is read-only, and only you can open its Unix socket. Data is downloaded as it is read. With a
directory or s3://, this command needs no cluster.

A read of damaged data fails with an I/O error, and the rest of the backup stays readable. If any read
has failed, the command ends with an error.` + command.RepoHelp,
		Example: "  cairn backup attach offsite db\n  cairn backup attach /mnt/backup db@20260102-030405-678 --socket db.sock",
		RunE: onRepo(arg, func(ctx context.Context, repo backupops.RepoRef, args []string) error {
			return repo.Attach(ctx, args[0], backupops.AtHome(socket), salvage, func(b backupops.AttachedBackup) error {
				command.Say("serving %s read-only until Ctrl-C", b.Backup)
				return out.Result(b, b.URI)
			})
		}),
	})
	cmd.Flags().StringVar(&socket, "socket", "", "path of the Unix socket (default: in a new temporary directory)")
	cmd.Flags().BoolVar(&salvage, "salvage", false, "serve a backup that a restore drill has found wrong")
	return arg.AsOfFlag(cmd)
}
