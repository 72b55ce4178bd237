// This file implements `cairn login` and `cairn logout`.

package user

import (
	"cmp"
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/prompt"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/status"
)

// Login returns `cairn login`.
func Login() *cobra.Command {
	var out output.Flag
	var to string
	cmd := &cobra.Command{
		Use: "login TOKEN", Short: "Log in to a cluster with a login token", Args: cobra.ExactArgs(1),
		Annotations: command.Acts(),
		Long: `Create a credential for a cluster on this machine, using a token from "cairn user add". If TOKEN is
-, it is read from standard input. The token contains the cluster's addresses, so later commands do
not need --meta.

With --to, the credential is saved in a directory for another program, such as Prometheus. The file
key.pem in that directory holds both the private key and the certificate.`,
		Example: "  cairn login cairn-join-2-…\n  cairn login - <token",
		RunE: func(cmd *cobra.Command, args []string) error {
			token, err := prompt.Arg(args[0], cmd.InOrStdin())
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), command.Wait)
			defer cancel()
			l, err := userops.NewLogin(ctx, token, to)
			if err != nil {
				return err
			}
			shows := "run `cairn status` to see the cluster"
			if l.Tenant() != "" {
				shows = "run `cairn volume ls` to see the volumes of " + l.Tenant()
			} else if state.ValidKey(l.Keys.Trust(), l.Keys.Key()).GetRole() == state.AttachRole {
				shows = "run `cairn device attach VOLUME` to use a volume"
			}
			command.Say("%s is logged in to cluster %s; %s", l.Name, l.Cluster, shows)
			return out.Result(map[string]any{"name": l.Name, "cluster": l.Cluster, "meta": l.Meta}, "")
		},
	}
	cmd.Flags().StringVar(&to, "to", "", "new directory in which to save the credential for another program")
	return out.On(cmd)
}

// Logout returns `cairn logout`.
func Logout(c *command.Cluster) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "logout", Short: "Revoke and delete your credential on this machine", Args: cobra.NoArgs,
		Annotations: command.Acts(),
		Long: `Revoke and delete your credential on this machine. Your credentials on other machines and your API
tokens stay valid.`,
		Example: "  cairn logout",
		RunE: func(cmd *cobra.Command, _ []string) error {
			l, err := c.SavedLogin()
			if err != nil {
				return err
			}
			if l == nil {
				return command.Usagef("you are not logged in on this machine; if you have logins for several clusters, select one with --meta")
			}
			err = c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				return userops.Users(s).Logout(ctx, cmp.Or(c.UsedLogin(), l), force)
			})
			if errors.Is(err, status.Held) {
				return err
			}
			if err != nil {
				command.Say("cannot revoke the credential, so it stays valid until an administrator runs `cairn user revoke %s`: %v", state.KeyID(l.Keys.Key()), err)
			}
			return l.Forget()
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "even if no administrator remains")
	return cmd
}
