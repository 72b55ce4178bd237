// Package tenant implements `cairn tenant`.
package tenant

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

// Command returns `cairn tenant`.
func Command(c *command.Cluster) *cobra.Command {
	var r userops.RemoveTenant
	cmd := &cobra.Command{Use: "tenant", Short: "Manage tenants and their quotas"}
	var out output.Flag
	ls := &cobra.Command{
		Example: "  cairn tenant ls",
		Use:     "ls", Short: "List tenants with their usage and quotas", Args: cobra.NoArgs,
		Long: `List tenants with their usage and quotas. VOLUMES, SNAPSHOTS, VMS and LOGICAL include what is deleted
but not yet purged. PHYSICAL counts allocated chunks, once for each replica. STORED is the data on the
stores, which includes what only snapshots hold; it is measured every 10 seconds while any tenant has a
physical quota. That quota limits both. IOPS and BANDWIDTH are the limits for each volume.`,
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			views, err := userops.Tenants(s).List(ctx)
			if err != nil {
				return err
			}
			l := out.List("TENANT", "VOLUMES", "LOGICAL", "PHYSICAL", "DELETED", "VCPU QUOTA", "MEMORY QUOTA", "STORED", "SNAPSHOTS", "VMS", "IOPS", "BANDWIDTH")
			for _, w := range views {
				l.Add(w, row(w)...)
			}
			return l.End(nil)
		}),
	}
	out.On(ls)
	rm := command.Bind(&cobra.Command{
		Use: "rm NAME", Short: "Remove a tenant that has no volumes", Args: cobra.ExactArgs(1),
		Example: "  cairn tenant rm acme",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return userops.Tenants(s).Remove(ctx, r)
		}),
	}, &r)
	cmd.AddCommand(ls, tenantSet(c, false), tenantCreate(c), rm)
	return cmd
}

// row returns a tenant's cells in `cairn tenant ls`.
func row(w health.Tenant) []string {
	count := func(n, quota uint64) string {
		if quota == 0 {
			return fmt.Sprint(n)
		}
		return fmt.Sprintf("%d of %d", n, quota)
	}
	stored, iops, bandwidth := "-", "-", "-"
	if w.Stored != nil {
		stored = health.OfQuota(*w.Stored, w.PhysicalQuota)
	}
	if w.MaxIOPS > 0 {
		iops = fmt.Sprint(w.MaxIOPS)
	}
	if w.MaxBandwidth > 0 {
		bandwidth = ids.FormatSize(w.MaxBandwidth) + "/s"
	}
	return []string{units.Dash(w.Name), count(w.Volumes, w.VolumeQuota), health.OfQuota(w.Logical, w.LogicalQuota), health.OfQuota(w.Physical, w.PhysicalQuota),
		ids.FormatSize(w.Deleted), w.VMQuota()[0], w.VMQuota()[1], stored, count(w.Snapshots, w.SnapshotQuota), count(w.VMs, w.VMCountQuota), iops, bandwidth}
}

func tenantCreate(c *command.Cluster) *cobra.Command {
	cmd := command.Alias("create", "cairn tenant set", tenantSet(c, true))
	cmd.Short, cmd.Long = "Create a tenant, optionally with quotas; fails if the tenant exists", ""
	cmd.Example = "  cairn tenant create acme --logical 10T"
	return cmd
}

// tenantSet returns `cairn tenant set`. With mustBeNew, it needs no flag and refuses an existing
// tenant.
func tenantSet(c *command.Cluster, mustBeNew bool) *cobra.Command {
	var r userops.SetTenant
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Set a tenant's quotas, limits and encryption key", Args: cobra.ExactArgs(1),
		Long: "Set a tenant's quotas, limits and encryption key. The tenant is created if it does not exist.\n" +
			"\nOnce any tenant has a quota or a key, --tenant accepts only existing tenants.",
		Example: "  cairn tenant set acme --logical 10T --physical 12T\n" +
			"  cairn tenant set acme --physical 0   # remove the quota\n" +
			"  cairn tenant set acme --cpus 64 --memory 256G\n" +
			"  cairn tenant set acme --volumes 100 --snapshots 2000 --vms 20\n" +
			"  cairn tenant set acme --iops 5000 --bandwidth 200M   # for each volume\n" +
			"  cairn tenant set acme --encrypt      # encrypt new volumes; --no-encrypt turns it off",
		RunE: func(cmd *cobra.Command, args []string) error {
			if r.Name = args[0]; !mustBeNew && !request.AnyFlag(&r) {
				return command.Usagef("tenant set: nothing to change: give --logical, --physical, --cpus, --memory, --volumes, --snapshots, " +
					"--vms, --iops or --bandwidth (0 for no limit), --encrypt or --no-encrypt")
			}
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				if mustBeNew {
					return userops.Tenants(s).Create(ctx, userops.CreateTenant(r))
				}
				return userops.Tenants(s).Set(ctx, r)
			})
		},
	}
	command.Bind(cmd, &r)
	return c.WithObject(cmd, func(ctx context.Context, s *admin.Session, args []string) (any, error) {
		return findTenant(ctx, s, args[0])
	})
}

// findTenant returns the tenant with a name, or nil if there is none.
func findTenant(ctx context.Context, s *admin.Session, name string) (*health.Tenant, error) {
	all, err := userops.Tenants(s).List(ctx)
	if i := slices.IndexFunc(all, func(t health.Tenant) bool { return t.Name == name }); i >= 0 {
		return &all[i], nil
	}
	return nil, err
}
