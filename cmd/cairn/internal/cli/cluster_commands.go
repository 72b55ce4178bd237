// This file refuses the commands about the cluster's machines to users who cannot see them.

package cli

import (
	"context"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// guardMachineCommands makes those commands fail at once for such a user's login.
func guardMachineCommands(c *command.Cluster, root *cobra.Command) {
	command.Walk(root, func(cmd *cobra.Command) {
		group, verb, _ := strings.Cut(strings.TrimPrefix(command.Canonical(cmd), "cairn "), " ")
		run := cmd.RunE
		if run == nil || !propertiesOf(cmd).machines {
			return
		}
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			if group == "store" && (verb == "verify" || verb == "grow") && isFile(args[0]) { // needs no cluster
				return run(cmd, args)
			}
			if err := checkSeesMachines(*c, cmd); err != nil {
				return err
			}
			return run(cmd, args)
		}
	})
}

// checkSeesMachines takes a copy of the cluster's flags, because SavedLogin may select a cluster.
func checkSeesMachines(c command.Cluster, cmd *cobra.Command) error {
	l, err := c.SavedLogin()
	switch {
	case err != nil || l == nil:
		return nil
	case l.Tenant() != "":
		return status.Errorf(status.Permission, "tenant users cannot run `%s`, which concerns the cluster's machines: ask a cluster administrator", cmd.CommandPath())
	case access.RoleOf(l.Keys.Holder(l.Keys.Key()))&(access.Attach|access.Metrics) == 0:
		return nil
	}
	// The role may have changed since the login was saved, so the cluster decides.
	return c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
		_, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Cluster{Cluster: true}})
		return err
	})(cmd, nil)
}

func isFile(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
