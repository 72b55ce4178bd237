// This file implements `cairn api token`.

package user

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

// API returns `cairn api`.
func API(c *command.Cluster) *cobra.Command {
	return command.Group(&cobra.Command{Use: "api", Short: "Manage tokens for the HTTP API and the web console"}, apiToken(c))
}

func apiToken(c *command.Cluster) *cobra.Command {
	var r userops.NewCredential
	var out output.Flag
	cmd := &cobra.Command{
		Use: "token [NAME]", Short: "Create an API token", Args: cobra.MaximumNArgs(1),
		Long: `Create an API token and print it to standard output. Programs send it as "Authorization: Bearer
TOKEN", and the web console accepts it as a login.

The token authenticates its holder as the user NAME, with the given role, until it expires or you
revoke it with "cairn user revoke". If NAME exists, the role must be that user's or a weaker one.
A token with a weaker role never gains rights through "cairn user set".

Without NAME, the command creates a token for yourself. This requires "cairn login". The token has
your permissions and is valid for as long as your credential, or for --key-valid if that is shorter.`,
		Example: "  cairn api token dashboard\n  cairn api token ci --role operator --key-valid 7d\n  cairn api token bob --tenant acme\n  cairn api token",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 && command.RepeatOf(cmd.Context()).IfNotExists {
				return command.Usagef("--if-not-exists needs the name of the token's user")
			}
			if len(args) == 0 {
				return ownToken(c, cmd, &out, time.Duration(r.KeySeconds)*time.Second)
			}
			r.Name = args[0]
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				token, err := userops.Users(s).APIToken(ctx, r)
				if err != nil {
					return err
				}
				return out.Token(token)
			})
		},
	}
	command.Bind(cmd, &r)
	cmd.MarkFlagsMutuallyExclusive("role", "tenant")
	return out.On(cmd)
}

// ownToken prints an API token for the user who is logged in.
func ownToken(c *command.Cluster, cmd *cobra.Command, out *output.Flag, valid time.Duration) error {
	for _, f := range []string{"role", "tenant"} {
		if cmd.Flags().Changed(f) {
			return command.Usagef("--%s needs NAME: your own token always has your permissions", f)
		}
	}
	if !cmd.Flags().Changed("key-valid") {
		valid = 0
	}
	l, err := c.Login()
	if err != nil {
		return err
	}
	return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
		token, err := userops.Users(s).OwnToken(ctx, l, valid)
		if err != nil {
			return err
		}
		return out.Token(token)
	})
}
