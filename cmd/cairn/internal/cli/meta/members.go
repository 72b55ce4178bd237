// This file implements the commands that add and remove metadata nodes.

package meta

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

// backupWait is the timeout for writing and verifying a backup of the metadata.
const backupWait = 30 * time.Minute

func metaAddCommand(c *command.Cluster) *cobra.Command {
	var r clusterops.AddNode
	cmd := &cobra.Command{
		Use:   "add --api HOST:PORT",
		Short: "Add a metadata node to the cluster",
		Long: `Add a metadata node to the cluster. First start the node with an empty directory, and with
"join = true" and a join_token from "cairn meta token" in its configuration. The node becomes a voter
once it has caught up. Use an odd number of nodes: 1, 3 or 5. On the new machine, "cairn meta join"
does all of this.

With --replace, the named dead node is removed once the new node has caught up. If the command is
interrupted, run it again to resume.

For a node that is already a member, the command records its new address.`,
		Example: "  cairn meta add --api 10.0.0.4:7100\n  cairn meta add --api 10.0.0.4:7100 --replace meta-2   # meta-2 is dead",
		Args:    cobra.NoArgs,
		RunE: c.Run(command.Long, func(ctx context.Context, s *admin.Session, _ []string) error {
			return clusterops.MetaNodes(s).Add(ctx, r)
		}),
	}
	command.Bind(cmd, &r)
	return c.WithObject(cmd, func(ctx context.Context, s *admin.Session, _ []string) (any, error) {
		return clusterops.MetaNodes(s).List(ctx), nil
	})
}

func metaRemoveCommand(c *command.Cluster) *cobra.Command {
	var r clusterops.RemoveNode
	return command.Bind(&cobra.Command{
		Use:   "remove NAME",
		Short: "Permanently remove a metadata node from the cluster",
		Long: `Permanently remove a metadata node, whether it is running or dead. The command is refused if too few
of the other nodes are reachable. The node's directory cannot be used again.`,
		Example: "  cairn meta remove meta-2",
		Args:    cobra.ExactArgs(1),
		RunE: c.Run(clusterops.MembershipWait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return clusterops.MetaNodes(s).Remove(ctx, r)
		}),
	}, &r)
}

func metaTokenCommand(c *command.Cluster) *cobra.Command {
	var r clusterops.CreateNodeToken
	var out output.Flag
	cmd := &cobra.Command{
		Use:   "token",
		Short: "Create a join token for a new metadata node",
		Long: `Create a join token for a new metadata node and print it to standard output. Run
"cairn meta join TOKEN" on the new machine, or set "join_token" in its configuration.
Use --for if the new node reuses the name of a dead one.`,
		Example: "  cairn meta token\n  cairn meta token --for meta-2",
		Args:    cobra.NoArgs,
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			token, err := clusterops.MetaNodes(s).CreateToken(ctx, r)
			if err != nil {
				return err
			}
			return out.Token(token)
		}),
	}
	command.Bind(cmd, &r)
	return out.On(cmd)
}
