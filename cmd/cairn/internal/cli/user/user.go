// Package user implements the commands for authentication: `cairn user`, `login`, `logout`, `api
// token` and `secure`.
package user

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

// Command returns `cairn user`.
func Command(c *command.Cluster) *cobra.Command {
	cmd := &cobra.Command{Use: "user", Short: "Manage users and their credentials"}
	var r userops.RemoveUser
	cmd.AddCommand(userAddCommand(c), command.Alias("create", "cairn user add", userAddCommand(c)), userListCommand(c), userSetCommand(c), userRevokeCommand(c), command.Bind(&cobra.Command{
		Use: "rm NAME", Short: "Remove a user and revoke their credentials", Args: cobra.ExactArgs(1),
		Example: "  cairn user rm ann\n  cairn user rm acme/bob",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return userops.Users(s).Remove(ctx, r)
		}),
	}, &r))
	return cmd
}

func userAddCommand(c *command.Cluster) *cobra.Command {
	var r userops.InviteUser
	var out output.Flag
	cmd := &cobra.Command{
		Use:   "add NAME",
		Short: "Add a user and print a one-time login token",
		Long: `Add a user and print a one-time login token to standard output. The user runs "cairn login TOKEN"
to create a credential on their own machine. The roles are:

  viewer     read everything except the contents of volumes
  operator   manage volumes, snapshots, backups and VMs, with access to all data
  admin      do everything, including managing machines, users and quotas
  metrics    only scrape /metrics
  attach     only attach and detach volumes with "cairn device"

A name has one role. For an existing user, the command prints a token for another machine, and
refuses a --role that differs: change the role with "cairn user set". Without --role, that login is
only a viewer's.

With --tenant, the user manages that tenant's volumes, snapshots, backups and VMs within its quotas,
and sees nothing else. The user's name is TENANT/NAME, and the names of the objects that the user
creates begin with the tenant's name and a dot.`,
		Example: "  cairn user add ann --role operator\n  cairn user add bob --tenant acme",
		Args:    cobra.ExactArgs(1),
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			token, err := userops.Users(s).Invite(ctx, r)
			if err != nil {
				return err
			}
			return out.Token(token)
		}),
	}
	command.Bind(cmd, &r)
	cmd.MarkFlagsMutuallyExclusive("role", "tenant")
	return out.On(cmd)
}
