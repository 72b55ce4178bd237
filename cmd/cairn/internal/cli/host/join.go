// This file implements `cairn host token` and `join`, which add a host.

package host

import (
	"context"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/join"
	"github.com/cairnstore/cairn/cmd/cairn/internal/prompt"
)

func hostTokenCommand(c *command.Cluster) *cobra.Command {
	var r clusterops.CreateHostToken
	var out output.Flag
	var revoke string
	cmd := &cobra.Command{
		Use:   "token",
		Short: "Create a join token for new hosts",
		Long: `Create a join token for new hosts and print it to standard output. A host cannot join without one.
Run "cairn host join TOKEN" on the new machine, or set "join_token" in its configuration.

The cluster stores only the token's hash. The new host verifies the cluster's identity before it
sends the secret, and then gets its own key.

The token also lets the host fetch encryption keys: the key "default" and those that all hosts have,
or with --for those that the host had. Keep it secret.

With --for, a host that has lost its key can rejoin under its old name, with its stores. Its old key
is then revoked.`,
		Example: "  cairn host token --uses 3 --valid 24h\n  cairn host token --revoke all",
		Args:    cobra.NoArgs,
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			if revoke != "" {
				return clusterops.Hosts(s).RevokeToken(ctx, revoke)
			}
			token, err := clusterops.Hosts(s).CreateToken(ctx, r)
			if err != nil {
				return err
			}
			return out.Token(token)
		}),
	}
	command.Bind(cmd, &r)
	cmd.Flags().StringVar(&revoke, "revoke", "", "token to revoke instead: its ID from \"cairn events\", all, or - to read it from standard input "+
		"(other users can see command lines)")
	cmd.MarkFlagsMutuallyExclusive("keys", "no-keys")
	return out.On(cmd)
}

func hostJoinCommand() *cobra.Command {
	var h config.NewHost
	var noStart, erase bool
	cmd := &cobra.Command{
		Use:         "join TOKEN",
		Short:       "Add this machine to an existing cluster as a host",
		Annotations: command.Creates(),
		Long: `Add this machine to an existing cluster as a host. Run the command as root on the new machine, with a
token from "cairn host token". If TOKEN is -, it is read from standard input.

The command writes /etc/cairn/host.toml and starts the host. It first disables the single-machine
cluster that the package configured, by renaming its files to NAME.before-join; nothing is deleted.
It refuses if that cluster has volumes. On a host of the token's cluster, it changes nothing.

A disk that contains any data requires --erase. A mounted device and a store that the cluster uses
are never erased. A reinstalled host keeps its store with a token from "cairn host token --for".

The command fetches the encryption keys that the token permits, and names those that you have to
copy. It never overwrites a key file. If the command is interrupted, run it again.`,
		Example: "  cairn host join cairn-join-2-…\n  cairn host join - --name host-4 --store /dev/disk/by-id/nvme-X --label rack=r2 <token",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if h.Token, err = prompt.Arg(args[0], cmd.InOrStdin()); err != nil {
				return err
			}
			m, err := join.ThisMachine(command.Say)
			if err != nil {
				return err
			}
			h.Token, m.NoStart, m.Erase = strings.TrimSpace(h.Token), noStart, erase
			err = m.Join(cmd.Context(), h)
			command.RepeatOf(cmd.Context()).Unchanged = m.WasMember
			return err
		},
	}
	f := cmd.Flags()
	f.StringVar(&h.Name, "name", "", "the host's permanent name (default: this machine's host name)")
	f.StringVar(&h.Address, "address", "", "this machine's address for the other hosts (default: the one that reaches the metadata nodes)")
	f.StringVar(&h.Store, "store", "", "file or device for the store (default: /var/lib/cairn/host/store-1)")
	f.StringVar(&h.Size, "size", "", "size of a new store file (default: thin, up to 90% of the free space)")
	f.StringToStringVar(&h.Labels, "label", nil, "failure domain of the host, such as rack=r2")
	f.BoolVar(&erase, "erase", false, "destroy the data on the disk that --store names")
	f.BoolVar(&noStart, "no-start", false, "write the configuration, but do not start the host")
	return command.WithResult(cmd, func(context.Context, []string) (any, error) {
		cfg, err := config.LoadHost(filepath.Join(config.SystemDir, "host.toml"))
		if err != nil {
			return nil, err
		}
		return hereView{cfg.Name, cfg.Cluster, cfg.Meta, cfg.NBD}, nil
	})
}
