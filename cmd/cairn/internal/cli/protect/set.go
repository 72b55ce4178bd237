// This file implements `cairn protect set`.

package protect

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

type setFlags struct {
	volumes, vms, tags, without             []string
	tenant, to, backupAt, keep, keepBackups string
	from, fromCluster                       string
	all, metadata, boot                     bool
	every, backupEvery, drill, verify       time.Duration
}

func set(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var o setFlags
	cmd := &cobra.Command{
		Use: "set POLICY", Short: "Create or change a policy", Args: cobra.ExactArgs(1),
		Long: `Create a policy, or change the settings that you specify. An empty value, as in --tag=, clears one.

A policy protects the volumes and VMs that you name, and those that match --tag and --tenant. If a
disk of a VM matches, the whole VM is protected. Each run takes a snapshot, backs it up if a backup is
due, and deletes the recovery points that the retention no longer keeps.

A retention is a count for each tier: last, hourly, daily, weekly, monthly and yearly. For example,
daily=7 keeps the first point of each of the last 7 days that have one. A shorter retention takes
effect after 24 hours. All times are UTC.

With --from, the policy selects among another cluster's backups in that repository instead. It keeps a
standby of each volume and VM, and each run updates it to the newest backup.`,
		Example: `  cairn protect set local --all --every 1h --keep hourly=24,daily=7
  cairn protect set prod --tag env=prod --metadata --every 1h --keep hourly=24 --to offsite --backup-at 02:00 --keep-backups daily=7,weekly=4,monthly=12 --drill 30d
  cairn protect set prod --drill 7d --boot
  cairn protect set dr --from site-a --all --every 1m --keep hourly=24`,
		RunE: func(cmd *cobra.Command, args []string) error {
			r, err := o.request(cmd)
			if err != nil {
				return err
			}
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				w, err := s.Policies().Set(ctx, args[0], r)
				if err != nil {
					return err
				}
				return out.Result(w, "")
			})
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&o.volumes, "volume", nil, "volumes to protect, separated by commas")
	f.StringSliceVar(&o.vms, "vm", nil, "VMs to protect, separated by commas")
	f.StringSliceVar(&o.without, "without", nil, "volumes, and data disks of VMs, that get no backups, separated by commas")
	f.StringArrayVar(&o.tags, "tag", nil, "tag that a volume must have, as name=value; may be repeated")
	f.StringVar(&o.tenant, "tenant", "", "tenant whose volumes and VMs to protect")
	f.BoolVar(&o.all, "all", false, "protect all volumes and VMs")
	f.BoolVar(&o.metadata, "metadata", false, "also back up the cluster's metadata; needs an encrypted repository")
	units.SpanVar(f, &o.every, "every", 0, "time between runs (default 1h with --keep, otherwise the time between backups)")
	f.StringVar(&o.keep, "keep", "", "snapshots to keep, as in hourly=24,daily=7")
	f.StringVar(&o.from, "from", "", "registered repository of whose backups the policy keeps standbys")
	f.StringVar(&o.fromCluster, "from-cluster", "", "id of the cluster to follow, if that repository has backups of several")
	f.StringVar(&o.to, "to", "", "registered repository for backups")
	units.SpanVar(f, &o.backupEvery, "backup-every", 0, "time between backups, a multiple of --every (default 1d with --backup-at, otherwise every run)")
	f.StringVar(&o.backupAt, "backup-at", "", "time of day, as HH:MM in UTC; the backups start within the following hour")
	f.StringVar(&o.keepBackups, "keep-backups", "", "backups to keep, as in daily=7,weekly=4,monthly=12")
	units.SpanVar(f, &o.drill, "drill", 0, "time between restore drills; 0 for none")
	units.SpanVar(f, &o.verify, "verify", 0, "time between verifications of all backups; 0 for none")
	f.BoolVar(&o.boot, "boot", false, "a drill of a VM also boots it without NICs, and waits for its guest agent")
	return out.On(cmd)
}

// changed returns a pointer to value if the flag was given, even with an empty value.
func changed[T any](cmd *cobra.Command, flag string, value T) *T {
	if !cmd.Flags().Changed(flag) {
		return nil
	}
	return &value
}

func (o setFlags) request(cmd *cobra.Command) (r admin.SetPolicy, err error) {
	r = admin.SetPolicy{Tenant: changed(cmd, "tenant", o.tenant), All: changed(cmd, "all", o.all), Metadata: changed(cmd, "metadata", o.metadata),
		EverySeconds: changed(cmd, "every", units.Seconds(o.every)), Repository: changed(cmd, "to", o.to),
		BackupEverySeconds: changed(cmd, "backup-every", units.Seconds(o.backupEvery)), BackupAt: changed(cmd, "backup-at", o.backupAt),
		DrillEverySeconds: changed(cmd, "drill", units.Seconds(o.drill)), VerifyEverySeconds: changed(cmd, "verify", units.Seconds(o.verify)),
		Boot: changed(cmd, "boot", o.boot), From: changed(cmd, "from", o.from), FromCluster: changed(cmd, "from-cluster", o.fromCluster)}
	given := cmd.Flags().Changed
	if given("volume") {
		r.Volumes = append([]string{}, o.volumes...)
	}
	if given("vm") {
		r.VMs = append([]string{}, o.vms...)
	}
	if given("without") {
		r.Without = append([]string{}, o.without...)
	}
	if given("tag") {
		if r.Tags, err = parseTags(o.tags); err != nil {
			return r, err
		}
	}
	if given("keep") {
		if r.Keep, err = parseKeep("--keep", o.keep); err != nil {
			return r, err
		}
	}
	if given("keep-backups") {
		r.KeepBackups, err = parseKeep("--keep-backups", o.keepBackups)
	}
	return r, err
}

func parseTags(list []string) (map[string]string, error) {
	tags := map[string]string{}
	for _, text := range list {
		name, value, ok := strings.Cut(text, "=")
		_, twice := tags[name]
		switch {
		case text == "":
		case !ok || name == "":
			return nil, command.Usagef("%q is not a valid tag: write name=value", text)
		case twice:
			return nil, command.Usagef("tag %s is given twice, but a volume must have all the tags: use one policy for each value", units.Shown(name))
		default:
			tags[name] = value
		}
	}
	return tags, nil
}

func parseKeep(flag, text string) (map[string]uint32, error) {
	keep := map[string]uint32{}
	for part := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ',' || r == ' ' }) {
		tier, count, _ := strings.Cut(part, "=")
		n, err := strconv.ParseUint(count, 10, 32)
		if _, twice := keep[tier]; err != nil || twice {
			return nil, command.Usagef("%q is not valid for %s: give each tier once with a count, as in last=3,hourly=24,daily=7", text, flag)
		}
		keep[tier] = uint32(n)
	}
	return keep, nil
}
