// Package meta implements `cairn meta`.
package meta

import (
	"context"
	"errors"
	"os"
	"runtime"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metanode"
	"github.com/cairnstore/cairn/proto/status"
)

// Command returns `cairn meta`.
func Command(c *command.Cluster) *cobra.Command {
	cmd := &cobra.Command{Use: "meta", Short: "Manage metadata nodes"}
	var file, user string
	run := &cobra.Command{
		Use:     "run --config FILE",
		Short:   "Run a metadata node",
		Example: "  cairn meta run --config /etc/cairn/meta.toml",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, err := config.LoadMetaNode(file)
			if err != nil {
				return err
			}
			// A thread that blocks on the Raft log's disk keeps its P from the Go scheduler for up
			// to 10 ms. Spare Ps keep reads from waiting for that.
			if os.Getenv("GOMAXPROCS") == "" {
				runtime.GOMAXPROCS(2 * runtime.GOMAXPROCS(0))
			}
			log := command.Log(cfg.LogFormat)
			command.WarnUnreachable(log, cfg.OnLoopback())
			if err := metanode.CoarseTimers(); err != nil {
				log.Info("cannot set the timer slack; commands will use more CPU time", "err", err)
			}
			startup := command.Starting(log)
			m, err := metanode.StartAs(cmd.Context(), user, cfg, log, api.Serve)
			if err != nil {
				return startup.Result(cmd.Context(), err)
			}
			startup.Ready()
			return waitMeta(cmd.Context(), m, startup)
		},
	}
	run.Flags().StringVar(&file, "config", "", "configuration file")
	run.Flags().StringVar(&user, "user", "", "if started as root, give the node's directories to this user and the group USER-meta, and run as them")
	command.Must(run.MarkFlagRequired("config"))
	cmd.AddCommand(run, metaListCommand(c), metaJoinCommand(), metaAddCommand(c), metaRemoveCommand(c), metaTokenCommand(c), metaAuditCommand(c), metaBackupCommand(c), metaRestoreCommand())
	return cmd
}

// waitMeta waits until ctx ends or the node stops on its own, and closes the node.
func waitMeta(ctx context.Context, m *metanode.Node, startup *command.Startup) error {
	select {
	case <-ctx.Done():
		startup.Stopping(m)
		return m.Close()
	case <-m.Done:
		return errors.Join(status.Errorf(status.Internal, "the metadata node stopped unexpectedly; see its log for the reason"), m.Close())
	}
}

func metaListCommand(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Example: "  cairn meta ls",
		Use:     "ls", Short: "List the metadata nodes and show the leader", Args: cobra.NoArgs,
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			ms := clusterops.MetaNodes(s).List(ctx)
			header, rows := command.MetaTable(ms)
			return out.Show(ms, header, rows)
		}),
	})
}
