// This file implements `cairn secure`.

package user

import (
	"context"
	"encoding/hex"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/netplane/keyring"
)

// secureWait is the timeout of `cairn secure`. Machines reconnect one at a time, a second apart.
const secureWait = time.Hour

// Secure returns `cairn secure`.
func Secure(c *command.Cluster) *cobra.Command {
	var r userops.SetAuthentication
	var out output.Flag
	var require, accept bool
	cmd := &cobra.Command{
		Use:   "secure",
		Short: "Enable authentication on an existing cluster",
		Long: `Enable authentication. New clusters have it from the start. A cluster that was created by an earlier
release enables it online, in two steps:

  cairn secure              register the key of every machine; connections without
                            a credential are still accepted
  cairn secure --require    reject connections without a credential

The first step trusts the network one last time. It prints a prefix of each machine's key; compare
it with the output of "cairn host show" on that machine.

The second step reconnects the cluster's machines with their keys, one at a time, and waits until
they are done. It is refused while any user or program is connected without a credential, and the
error names them.`,
		Example: "  cairn secure\n  cairn secure --require",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			r.Mode = keyring.Accept
			if require {
				r.Mode = keyring.Require
			}
			return c.With(cmd.Context(), secureWait, func(ctx context.Context, s *admin.Session) error {
				t, err := userops.Security(s).SetMode(ctx, r)
				if err != nil {
					return err
				}
				var rows [][]string
				keys := []map[string]string{}
				for _, id := range t.Keys {
					if id.RemovedUnixNs == 0 {
						prefix := hex.EncodeToString(id.Key[:8])
						rows = append(rows, []string{id.Name, prefix})
						keys = append(keys, map[string]string{"name": id.Name, "keyPrefix": prefix})
					}
				}
				if t.Mode == keyring.Require {
					command.Say("authentication is required for all connections")
				} else {
					command.Say("machines now authenticate each other; connections without a credential are accepted until you run `cairn secure --require`")
				}
				return out.Show(map[string]any{"mode": t.Mode, "keys": keys}, []string{"NAME", "KEY"}, rows)
			})
		},
	}
	cmd.Flags().BoolVar(&require, "require", false, "reject connections without a credential")
	cmd.Flags().BoolVar(&accept, "accept", false, "accept connections without a credential again")
	command.Bind(cmd, &r)
	cmd.MarkFlagsMutuallyExclusive("require", "accept")
	return out.On(command.Local(cmd, "they are the values of mode", "require", "accept"))
}
