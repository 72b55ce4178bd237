// This file implements `cairn user ls`, `set` and `revoke`.

package user

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

func userListCommand(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var pending bool
	cmd := &cobra.Command{
		Use: "ls", Short: "List users and their credentials", Args: cobra.NoArgs,
		Long: `List the credentials of all users, one per line. Tenant users and the roles attach and metrics see
only their own. The kinds are:

  login      created by "cairn login"
  token      an API token
  narrowed   an API token or login that was given a weaker role than its user's
  local      of a member of the group cairn on a metadata node

The time of last use may be up to an hour behind.`,
		Example: "  cairn user ls\n  cairn user ls --pending",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			list := userops.Users(s).List
			if pending {
				list = userops.Users(s).Pending
			}
			users, err := list(ctx)
			if err != nil {
				return err
			}
			l := out.List("NAME", "ROLE", "EXPIRES", "ID", "KIND", "LAST USED")
			for _, u := range users {
				l.Add(u, u.Name, u.Role, units.Dash(u.Until), u.ID, units.Dash(u.Kind), units.Dash(u.LastUsed))
			}
			return l.End(nil)
		}),
	}
	cmd.Flags().BoolVar(&pending, "pending", false, "list the login tokens that have not been used yet instead")
	return out.On(cmd)
}

func userSetCommand(c *command.Cluster) *cobra.Command {
	var r userops.SetRole
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change a user's role", Args: cobra.ExactArgs(1),
		Long: `Change the role of all of a user's credentials, API tokens and unused login tokens. The user's open
connections are closed, and programs reconnect with the new role.

A narrowed credential never gains rights. It keeps its role, is reduced to the new one, or is revoked
if neither role includes the other.`,
		Example: "  cairn user set ann --role viewer",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return userops.Users(s).SetRole(ctx, r)
		}),
	}
	return command.Bind(cmd, &r)
}

func userRevokeCommand(c *command.Cluster) *cobra.Command {
	var r userops.RevokeCredential
	return command.Bind(&cobra.Command{
		Use: "revoke ID", Short: "Revoke one credential or token", Args: cobra.ExactArgs(1),
		Long: `Permanently revoke one credential, API token or unused login token, and close its connections. The
API tokens that the user created with that credential are revoked too. "cairn user ls" shows the ids.

Administrators can revoke anyone's credentials, and other users their own.`,
		Example: "  cairn user revoke 5f0c2a91be47",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.ID = args[0]
			return userops.Users(s).Revoke(ctx, r)
		}),
	}, &r)
}
