// Package volume implements `cairn volume`. The spellings `volume snapshot`, `volume backup`,
// `volume restore` and `volume xml` are implemented by the packages snapshot, backup and libvirt.
package volume

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// Command returns `cairn volume`.
func Command(c *command.Cluster) *cobra.Command {
	return command.Group(&cobra.Command{Use: "volume", Aliases: []string{"vol"}, Short: "Manage volumes"},
		volumeCreate(c), volumeList(c), volumeShow(c), volumeRename(c), volumeResize(c), volumeRemove(c), volumeUndelete(c), volumePurge(c), volumeRetention(c), volumeUndoShrink(c), volumeSet(c), volumeTrust(c), volumeRecover(c),
		volumeAttach(c), volumeDetach(c), volumeStats(c), volumeImport(c), Export(c), Rollback(c), Clone(c), volumeFlatten(c), volumeRekey(c),
		Diff(c), volumeMap(c))
}

func volumeCreate(c *command.Cluster) *cobra.Command {
	var r volumeops.CreateVolume
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use:     "create NAME... --size SIZE",
		Short:   "Create thin-provisioned volumes",
		Long:    "Create a thin-provisioned volume for each name, all with the same settings. If one of them cannot be\ncreated, none is.",
		Example: "  cairn volume create db --size 100G\n  cairn volume create scratch --size 1T --replicas 2\n  cairn volume create web-{1..40} --size 20G",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) (err error) {
				made, err := volumeops.Volumes(s).CreateMany(ctx, args, r)
				if err != nil {
					return err
				}
				if out.JSON() {
					views := []health.Volume{}
					for _, v := range made {
						views = append(views, volumeops.ViewVolume(v))
					}
					return out.Show(views, nil, nil)
				}
				for _, v := range made {
					command.Say("volume %s: %s, %s", v.Name, ids.FormatSize(r.SizeBytes), replicaSummary(units.Count(int(v.Replicas), "replica"), v.ReplicasWanted, v.Domain))
				}
				return nil
			})
		},
	})
	return command.Bind(cmd, &r)
}

func volumeList(c *command.Cluster) *cobra.Command {
	var r volumeops.ListVolumes
	var out output.Flag
	var all bool
	cmd := out.On(&cobra.Command{
		Example: "  cairn volume ls\n  cairn volume ls db web\n  cairn volume ls --deleted -o json",
		Use:     "ls [NAME…]", Aliases: []string{"list"}, Short: "List volumes", Args: cobra.ArbitraryArgs,
		Long: "List all volumes, or those of the named volumes that exist. HEALTH is healthy, degraded or\n" +
			"unavailable; \"cairn volume show\" and -o json give the reason.\n" +
			"\nThis command queries only the metadata, while \"cairn volume show\" also queries the hosts.",
		RunE: c.Run(command.Long, func(ctx context.Context, s *admin.Session, names []string) error {
			if r.Deleted && len(names) > 0 {
				return command.Usagef("--deleted lists all deleted volumes; omit the names")
			}
			if r.Deleted {
				return listDeleted(ctx, s, &out)
			}
			l := out.List("NAME", "SIZE", "ALLOCATED", "REPLICAS", "STATE", "ATTACHED ON", "HEALTH")
			aside := 0
			err := l.End(volumeops.Volumes(s).EachNamed(ctx, names, func(v *pb.Volume) error {
				if !all && len(names) == 0 && !out.JSON() && volumeops.OfImages(v) {
					aside++
					return nil
				}
				w := volumeops.ViewVolume(v)
				l.Add(w, w.Name, ids.FormatSize(w.SizeBytes), ids.FormatSize(w.Allocated), fmt.Sprint(w.Replicas), w.State, w.HolderText(), w.Health)
				return nil
			}))
			if err == nil && aside > 0 {
				command.Say("%s not shown (images, and cloud-init, UEFI and TPM volumes); use --all to include them", units.Count(aside, "volume"))
			}
			return err
		}),
	})
	cmd.Flags().BoolVar(&all, "all", false, "include images and cloud-init volumes; JSON output always includes them")
	command.Bind(cmd, &r)
	return command.Local(cmd, "it only affects the table", "all")
}

func listDeleted(ctx context.Context, s *admin.Session, out *output.Flag) error {
	l := out.List("ID", "NAME", "SIZE", "ALLOCATED", "DELETED", "PURGED AT")
	return l.End(volumeops.Volumes(s).Each(ctx, volumeops.DeletedVolumes(), func(v *pb.Volume) error {
		w := volumeops.ViewVolume(v)
		l.Add(w, fmt.Sprintf("id:%d", w.ID), w.Name, ids.FormatSize(w.SizeBytes), ids.FormatSize(w.Allocated), w.Deleted, w.PurgeAt)
		return nil
	}))
}

func volumeShow(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Example: "  cairn volume show db",
		Use:     "show NAME", Short: "Show a volume and the state of its replicas", Args: cobra.ExactArgs(1),
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			w, err := volumeops.Volumes(s).Show(ctx, args[0])
			if err != nil {
				return err
			}
			rows := [][]string{{"name", w.Name}, {"size", ids.FormatSize(w.SizeBytes)}, {"allocated", ids.FormatSize(w.Allocated)},
				{"replicas", replicaSummary(fmt.Sprint(w.Replicas), w.Wanted, w.Domain)}, {"state", w.State}, {"health", w.HealthText()}, {"attached on", w.HolderText()},
				{"uri", units.Dash(w.URI)}, {"epoch, revision", fmt.Sprintf("%d, %d", w.Epoch, w.Revision)}, {"created", w.Created}}
			rows = append(rows, w.AdminRows()...)
			if len(w.VMs) > 0 {
				rows = append(rows, []string{"disk of VM", strings.Join(w.VMs, " ")})
			}
			if len(w.Snapshots) > 0 {
				rows = append(rows, []string{"snapshots", strings.Join(w.Snapshots, " ")})
			}
			if w.Origin != nil {
				from, err := volumeops.Volumes(s).OriginName(ctx, w.Origin)
				if err != nil {
					return err
				}
				if w.Origin.Parting {
					from += ", which belongs to another tenant; the clone is being flattened"
				}
				rows = append(rows, []string{"clone of", from})
			}
			for _, m := range w.Members {
				since := ""
				if m.OutSince != "" {
					since = " since " + m.OutSince
				}
				rows = append(rows, []string{"replica on " + m.Host, fmt.Sprintf("%s%s  store %s, %s stored", m.State, since, m.Store[:8], ids.FormatSize(m.LiveBytes))})
			}
			return out.Show(w, nil, rows)
		}),
	})
}

func volumeRename(c *command.Cluster) *cobra.Command {
	return &cobra.Command{
		Example: "  cairn volume rename db db-old",
		Use:     "rename NAME NEW", Short: "Rename a detached volume", Args: cobra.ExactArgs(2),
		Annotations: command.Acts(),
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			return volumeops.Volumes(s).Rename(ctx, args[0], args[1])
		}),
	}
}

// replicaSummary describes a volume's current and intended number of replicas.
func replicaSummary(has string, wanted uint32, domain string) string {
	s := has + ", one per " + domain
	if wanted > 0 {
		s += fmt.Sprintf(" (%d as soon as there are enough failure domains with free space)", wanted)
	}
	return s
}
