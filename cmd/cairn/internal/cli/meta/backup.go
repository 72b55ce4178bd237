// This file implements `cairn meta backup` and `restore`.

package meta

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metanode"
	"github.com/cairnstore/cairn/meta/server"
)

func metaBackupCommand(c *command.Cluster) *cobra.Command {
	var pass command.Passphrase
	var keyOf, node string
	var rescue bool
	cmd := &cobra.Command{
		Use:   "backup FILE",
		Short: "Back up the cluster's metadata to a file",
		Long: `Back up the cluster's metadata to a file, and verify the file. If FILE is -, the backup is written to
standard output.

With --key-of, the file is encrypted with the key of a backup repository. To restore it, you need
only that repository's passphrase or recovery phrase.

If the quorum is lost, --without-quorum saves what the most recent of the remaining nodes has.
FILE must then be a new file. With --from-node, it reads the directory of a stopped node instead.
Use either with "cairn meta restore" when the other nodes' directories are permanently lost.`,
		Example: "  cairn meta backup /backup/cairn-$(date +%F).meta\n  cairn meta backup - --key-of /mnt/backup | ssh backup 'cat > cairn.meta'",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			save := func(ctx context.Context, s *admin.Session) (err error) {
				var repo *backup.Repo
				if keyOf != "" {
					if repo, err = pass.Open(ctx, keyOf, time.Time{}); err != nil {
						return err
					}
				}
				return command.ToPipe(args[0], os.Stdout, func(file string) error {
					if node != "" {
						return backupops.MetaBackups(s).BackupDirectory(ctx, node, file, args[0], repo)
					}
					return backupops.MetaBackups(s).BackupOrRescue(ctx, file, args[0], repo, rescue)
				})
			}
			if node != "" {
				return save(cmd.Context(), &admin.Session{Say: command.Say})
			}
			return c.With(cmd.Context(), backupWait, save)
		},
	}
	cmd.Flags().StringVar(&node, "from-node", "", "directory of a stopped metadata node to read instead of the cluster")
	command.Must(cmd.MarkFlagDirname("from-node"))
	cmd.Flags().BoolVar(&rescue, "without-quorum", false, "if there is no quorum, save a remaining node's state, which may be outdated")
	cmd.Flags().StringVar(&keyOf, "key-of", "", "encrypted backup repository whose key encrypts the file (see \"cairn repo encrypt\")")
	pass.Register(cmd.Flags())
	return command.WithFile(cmd)
}

func metaRestoreCommand() *cobra.Command {
	var out output.Flag
	var pass command.Passphrase
	var conf string
	from := command.RepoArg{Passphrase: &pass}
	var repo string
	var check, fromConfig, alone bool
	cmd := &cobra.Command{
		Use:         "restore FILE --config FILE",
		Short:       "Restore a metadata node from a backup",
		Annotations: command.Acts(),
		Long: `Restore a metadata node's directory from a backup. This is the last resort, for when a majority of
the nodes' directories is lost.

Stop all metadata nodes and move their directories away. Run this command on every node, with the
same backup and the node's own configuration, and then start the nodes. The members are those in the
backup, and they elect a leader once a majority has been restored. If the other machines are lost,
restore one node with --only-member, and add new ones afterwards.

After a restore, all volumes are closed. Run "cairn volume trust --all" to recover the changes since
the backup from the stores and open the volumes.

With --from, the backup is one that a policy has made, and FILE is its id or "latest".`,
		Example: "  cairn meta restore /backup/cairn.meta --config /etc/cairn/meta.toml\n  cairn meta restore /backup/cairn.meta --check\n" +
			"  cairn meta restore latest --from s3://backups/cairn --config /etc/cairn/meta.toml",
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			use := func(file, name string) error {
				if check {
					return checkBackup(&out, file, name)
				}
				return restoreMeta(&out, conf, file, fromConfig, alone)
			}
			if repo != "" {
				ref, err := from.In(cmd.Context(), &admin.Session{}, repo)
				if err != nil {
					return err
				}
				return backupops.WithMetaBackup(cmd.Context(), ref.Repo, args[0], use)
			}
			if strings.HasPrefix(args[0], "s3://") {
				return command.Usagef("%s is not a local file: to restore from a repository, use `cairn meta restore latest --from REPO`", args[0])
			}
			if cmd.Flags().Changed("as-of") {
				return command.Usagef("--as-of needs --from")
			}
			return command.FromPipe(cmd.Context(), args[0], os.Stdin, func(file string) error {
				given, err := pass.Get()
				if err != nil {
					return err
				}
				return admin.Decrypted(cmd.Context(), given, file, args[0], func(file string) error { return use(file, args[0]) })
			})
		},
	}
	cmd.Flags().StringVar(&conf, "config", "", "configuration file of the node")
	cmd.Flags().BoolVar(&check, "check", false, "only verify the backup and describe it")
	cmd.Flags().BoolVar(&fromConfig, "members-from-config", false, "take the members from the [[peer]] list of --config instead of from the backup")
	cmd.Flags().StringVar(&repo, "from", "", "directory or s3:// address of a repository to which a policy has backed up the metadata")
	cmd.Flags().BoolVar(&alone, "only-member", false, "make this node the only member of the restored cluster")
	cmd.MarkFlagsMutuallyExclusive("only-member", "members-from-config")
	cmd.MarkFlagsOneRequired("config", "check")
	pass.Register(cmd.Flags())
	return out.On(from.AsOfFlag(cmd))
}

func restoreMeta(out *output.Flag, conf, file string, membersFromConfig, alone bool) error {
	cfg, err := config.LoadMetaNode(conf)
	if err != nil {
		return err
	}
	sc := metanode.ServerConfig(cfg)
	sc.Log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	sc.MembersFromPeers = membersFromConfig
	sc.OnlyMember = alone
	h, err := server.Restore(sc, file)
	if err != nil {
		return err
	}
	command.Say("%s holds the metadata of cluster %s as of %s", sc.Dir, h.Cluster, h.Time.Format(time.RFC3339))
	if alone {
		command.Say("%s is its only metadata node: start it, and do not restore any other", sc.ID)
	} else {
		command.Say("its metadata nodes are %s: restore the same backup on each, then start them", memberNames(h))
	}
	return out.Result(viewBackup(h), "")
}

// memberNames lists the metadata nodes of a backup.
func memberNames(h server.BackupHeader) string { return strings.Join(viewBackup(h).Members, ", ") }

func checkBackup(out *output.Flag, file, name string) (err error) {
	f, err := os.Open(filepath.Clean(file))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	h, err := server.CheckBackup(f)
	if err != nil {
		return err
	}
	if out.JSON() {
		return out.Show(viewBackup(h), nil, nil)
	}
	fmt.Printf("%s: intact; cluster %s, %s, command %d, state hash %s\n", name, h.Cluster, h.Time.Format(time.RFC3339), h.Index, h.Hash)
	if h.ClusterUUID != "" {
		command.Say("cluster id: %s", h.ClusterUUID)
	}
	if len(h.Members) > 0 {
		command.Say("metadata nodes: %s", memberNames(h))
	}
	return nil
}

// backupView is the JSON output of `cairn meta restore`.
type backupView struct {
	Cluster   string   `json:"cluster"`
	ClusterID string   `json:"clusterId,omitempty"`
	Created   string   `json:"created"`
	Index     uint64   `json:"index"` // of the last command in the backup
	StateHash string   `json:"stateHash"`
	Members   []string `json:"members"`
}

func viewBackup(h server.BackupHeader) backupView {
	v := backupView{h.Cluster, h.ClusterUUID, h.Time.Format(time.RFC3339), h.Index, h.Hash, []string{}}
	for _, p := range h.Members {
		v.Members = append(v.Members, p.Name())
	}
	return v
}
