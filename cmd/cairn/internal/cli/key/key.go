// Package key implements `cairn key`, which shows and selects the hosts' encryption keys.
package key

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

// Command returns `cairn key`.
func Command(c *command.Cluster) *cobra.Command {
	cmd := &cobra.Command{Use: "key", Short: "Manage the hosts' encryption keys"}
	cmd.AddCommand(keyListCommand(c), keyAdoptCommand(c))
	return cmd
}

func keyListCommand(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "ls", Short: "List the encryption keys, and the hosts that have each one", Args: cobra.NoArgs,
		Example: "  cairn key ls",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			keys, err := userops.Security(s).EncryptionKeys(ctx)
			if err != nil {
				return err
			}
			l := out.List("KEY", "FINGERPRINT", "STATE", "HOSTS")
			for _, k := range keys {
				l.Add(k, k.Name, cmp.Or(k.Fingerprint, "-"), k.State, cmp.Or(strings.Join(k.Hosts, " "), "-"))
			}
			return l.End(nil)
		}),
	})
}

func keyAdoptCommand(c *command.Cluster) *cobra.Command {
	var r userops.AdoptKey
	cmd := &cobra.Command{
		Use:   "adopt NAME --host HOST",
		Short: "Make one host's encryption key the cluster's key of that name",
		Long: `Make one host's encryption key the cluster's key of that name. Only hosts with the cluster's
key encrypt new volumes. Use this command when hosts disagree and none has a majority, or when
the cluster has recorded the wrong key.

No volume changes: existing volumes still need the key that wrapped them, so keep every key file.`,
		Example: "  cairn key adopt default --host host-1",
		Args:    cobra.ExactArgs(1),
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			err := userops.Security(s).AdoptKey(ctx, r)
			if err == nil {
				command.Say("the cluster's key %s is that of host %s; keep all other key files, because existing volumes may need them", r.Name, r.Host)
			}
			return err
		}),
	}
	return command.Bind(cmd, &r)
}
