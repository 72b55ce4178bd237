// This file implements `cairn meta join`.

package meta

import (
	"context"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/join"
	"github.com/cairnstore/cairn/cmd/cairn/internal/prompt"
)

func metaJoinCommand() *cobra.Command {
	var n config.NewNode
	var replace string
	var noStart bool
	cmd := &cobra.Command{
		Use:         "join TOKEN",
		Short:       "Add this machine to an existing cluster as a metadata node",
		Annotations: command.Acts(),
		Long: `Add this machine to an existing cluster as a metadata node. Run the command as root on the new
machine, with a token from "cairn meta token". If TOKEN is -, it is read from standard input.

The command writes /etc/cairn/meta.toml, starts the node and waits until it is a voter. Like
"cairn host join", it first sets the package's single-machine cluster aside, unless that has volumes.

With --replace, or a token that was created with --for, the node takes the place of a dead one. If
the command is interrupted, run it again.`,
		Example: "  cairn meta join cairn-join-2-…\n  cairn meta join - --name meta-4 --replace meta-2 <token",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			token, err := prompt.Arg(args[0], cmd.InOrStdin())
			if err != nil {
				return err
			}
			m, err := join.ThisMachine(command.Say)
			if err != nil {
				return err
			}
			n.Token, m.NoStart = strings.TrimSpace(token), noStart
			return m.JoinMeta(cmd.Context(), n, replace)
		},
	}
	f := cmd.Flags()
	f.StringVar(&n.Name, "name", "", "the node's permanent name (default: meta- and this machine's host name)")
	f.StringVar(&n.Address, "address", "", "this machine's address for the other machines (default: the one that reaches the metadata nodes)")
	f.StringVar(&replace, "replace", "", "dead node that the new node replaces")
	f.BoolVar(&n.Tiebreaker, "tiebreaker", false, "make the node the tiebreaker of a cluster with two hosts")
	f.BoolVar(&noStart, "no-start", false, "only write the configuration; run the command again to continue")
	return command.WithResult(cmd, func(context.Context, []string) (any, error) {
		cfg, err := config.LoadMetaNode(filepath.Join(config.SystemDir, "meta.toml"))
		if err != nil {
			return nil, err
		}
		return map[string]string{"name": cfg.ID, "cluster": cfg.Cluster, "address": cfg.API}, nil
	})
}
