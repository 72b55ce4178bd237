// This file implements `cairn protect ls` and `show`.

package protect

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/status"
)

func list(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var volumes bool
	cmd := &cobra.Command{
		Use: "ls", Short: "List policies, or the recovery points of volumes", Args: cobra.NoArgs,
		Long: `List the policies. With --volumes, list every volume instead, with its policies and the age of its
newest good snapshot and backup.`,
		Example: "  cairn protect ls\n  cairn protect ls --volumes",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			if volumes {
				return listVolumes(ctx, s, &out)
			}
			w, err := backupops.Policies(s).List(ctx)
			if err != nil {
				return err
			}
			l := out.List("POLICY", "SELECTS", "EVERY", "KEEP", "REPOSITORY", "KEEP BACKUPS", "STATE")
			for _, p := range w.Policies {
				l.Add(p, p.Name, selects(p), span(p.EverySeconds), units.Dash(health.FormatKeep(p.Keep)), units.Dash(p.Repository), units.Dash(health.FormatKeep(p.KeepBackups)), p.State)
			}
			return l.End(nil)
		}),
	}
	cmd.Flags().BoolVar(&volumes, "volumes", false, "list volumes instead of policies")
	return out.On(cmd)
}

func listVolumes(ctx context.Context, s *admin.Session, out *output.Flag) error {
	volumes, err := backupops.Policies(s).ListVolumes(ctx)
	if err != nil {
		return err
	}
	l := out.List("VOLUME", "POLICIES", "LAST SNAPSHOT", "LAST BACKUP")
	for _, v := range volumes {
		l.Add(v, v.Name, units.Dash(strings.Join(v.Policies, ",")), v.Snapshot.String(), v.Backup.String())
	}
	return l.End(nil)
}

func span(seconds int64) string { return units.Span(time.Duration(seconds) * time.Second) }

// selects describes a policy's selection in one line.
func selects(p health.Policy) string {
	var parts, rule []string
	if p.All {
		rule = append(rule, "all")
	}
	if len(p.Tags) > 0 {
		rule = append(rule, "tag "+health.FormatTags(p.Tags))
	}
	if p.Tenant != "" {
		rule = append(rule, "tenant "+p.Tenant)
	}
	if len(rule) > 0 {
		parts = append(parts, strings.Join(rule, " and "))
	}
	if len(p.Volumes) > 0 {
		parts = append(parts, "volume "+units.Some(p.Volumes))
	}
	if len(p.VMs) > 0 {
		parts = append(parts, "VM "+units.Some(p.VMs))
	}
	if p.Metadata {
		parts = append(parts, "metadata")
	}
	if len(p.Without) > 0 {
		parts = append(parts, "without "+units.Some(p.Without))
	}
	if p.From != "" {
		parts = append(parts, "from "+p.From)
	}
	if p.FromCluster != "" {
		parts = append(parts, "cluster "+p.FromCluster)
	}
	return strings.Join(parts, "; ")
}

func show(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "show POLICY [NAME]", Short: "Show a policy, or the recovery points of one of its volumes or VMs", Args: cobra.RangeArgs(1, 2),
		Long: `Show a policy's settings, and the state of each volume and VM that it protects. With the name of
one of them, or "metadata", also list its snapshots and backups.`,
		Example: "  cairn protect show prod\n  cairn protect show prod db",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			w, err := backupops.Policies(s).Get(ctx, args[0], len(args) > 1 || out.JSON())
			if err != nil {
				return err
			}
			if len(args) > 1 {
				if w.Subjects = slices.DeleteFunc(w.Subjects, func(x health.Subject) bool { return x.Name != args[1] }); len(w.Subjects) == 0 {
					return status.Errorf(status.NotFound, "policy %s has no volume or VM %q: `cairn protect show %[1]s` lists them", w.Name, args[1])
				}
			}
			if out.JSON() {
				return out.Show(w, nil, nil)
			}
			if len(args) == 1 {
				printSettings(w)
			}
			return printSubjects(w.Subjects)
		}),
	})
}

func printSettings(p *health.Policy) {
	line := func(name, format string, args ...any) { output.Printf("%-11s%s\n", name, fmt.Sprintf(format, args...)) }
	keeps := func(keep, former map[string]uint32) string {
		text := health.FormatKeep(keep)
		if text == "" {
			text = "only the newest"
		}
		if was := health.FormatKeep(former); was != "" && was != text {
			text += " (" + was + " until 24 hours after the change)"
		}
		return text
	}
	line("policy", "%s", p.Name)
	if p.Owner != "" {
		line("owner", "tenant %s", p.Owner)
	}
	line("selects", "%s", selects(*p))
	line("snapshots", "every %s, keeps %s", span(p.EverySeconds), keeps(p.Keep, p.FormerKeep))
	if p.Repository != "" {
		when := span(p.BackupEverySeconds)
		if p.BackupAt != "" {
			when += " at " + p.BackupAt + " UTC"
		}
		line("backups", "every %s to %s, keeps %s", when, p.Repository, keeps(p.KeepBackups, p.FormerKeepBackups))
		drills := "on request"
		if p.DrillEverySeconds > 0 {
			drills = "every " + span(p.DrillEverySeconds)
		}
		if p.Boot {
			drills += ", booting VMs"
		}
		line("drills", "%s", drills)
		if p.VerifyEverySeconds > 0 {
			line("verifies", "every %s", span(p.VerifyEverySeconds))
		}
	}
	if len(p.Missing) > 0 {
		line("missing", "%s", strings.Join(p.Missing, ", "))
	}
	line("state", "%s", p.State)
	fmt.Println()
}

func subjectTable(subjects []health.Subject) (header []string, rows [][]string) {
	for _, s := range subjects {
		drill := "-"
		if d := s.LastDrill; d != nil {
			drill = map[bool]string{false: "passed ", true: "failed "}[d.Failed] + d.Ended
		}
		rows = append(rows, []string{s.Label(), s.Snapshot.String(), s.Backup.String(), drill, s.State})
	}
	return []string{"PROTECTS", "LAST SNAPSHOT", "LAST BACKUP", "LAST DRILL", "STATE"}, rows
}

func printSubjects(subjects []health.Subject) error {
	if err := output.Table(subjectTable(subjects)); err != nil {
		return err
	}
	var points [][]string
	for _, s := range subjects {
		if o := s.LastRun; o != nil && o.Failed {
			output.Printf("%s: the run that ended %s failed: %s\n", s.Label(), o.Ended, output.Cell(o.Reason))
		}
		if s.Waiting != "" {
			output.Printf("%s: task %d is waiting: %s\n", s.Label(), s.Task, output.Cell(s.Waiting))
		}
		if o := s.LastDrill; o != nil && o.Failed {
			output.Printf("%s: the drill of %s failed: %s\n", s.Label(), units.Dash(o.Point), output.Cell(o.Reason))
		}
		if s.Damage != "" {
			output.Printf("%s: its newest backup is damaged: %s\n", s.Label(), output.Cell(s.Damage))
		}
		if o := s.LastVerification; o != nil && o.Failed {
			output.Printf("%s: the verification that ended %s failed: %s\n", s.Label(), o.Ended, output.Cell(o.Reason))
		} else if o != nil && len(s.Points) > 0 {
			output.Printf("%s: its backups were last verified %s\n", s.Label(), o.Ended)
		}
		if s.DrillOverdue && s.DrillBlocked != "" {
			output.Printf("%s: its drill cannot start: %s\n", s.Label(), s.DrillBlocked)
		}
		for _, p := range s.Points {
			points = append(points, []string{p.Kind, p.Name, p.Created, units.Dash(strings.Join(p.Tiers, ",")), p.State})
		}
	}
	if len(points) == 0 {
		return nil
	}
	fmt.Println()
	return output.Table([]string{"KIND", "RECOVERY POINT", "TAKEN", "TIERS", "STATE"}, points)
}
