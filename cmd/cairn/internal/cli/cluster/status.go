// Package cluster implements the top-level commands that concern a whole cluster: up, down, status,
// df, events, top, why and support.
package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Status returns `cairn status`.
func Status(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var exit bool
	cmd := out.On(&cobra.Command{
		Use: "status", Short: "Show the cluster's health", Args: cobra.NoArgs,
		Long: `Show the cluster's health. Findings are listed by severity:

  !!   critical: data or service is lost, or one more failure would lose it
  !    warning: a component has failed, but nothing is lost
  -    information

By default, the exit status only tells whether the cluster could be queried. With --exit-code it
follows the convention of monitoring plugins: 0 healthy or information only, 1 warning, 2 critical,
3 unknown (cluster unreachable).`,
		Example: "  cairn status\n  cairn status --exit-code >/dev/null || mail -s cairn admin\n  cairn status -o json | jq .evidence",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if l, err := c.Login(); err == nil && l.Tenant() != "" {
				return status.Errorf(status.Permission, "tenant users cannot see the cluster's status; use `cairn volume ls`, `cairn vm ls` and `cairn "+
					"tenant ls` to see the resources of %s", l.Tenant())
			}
			var w *health.Cluster
			err := c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) (err error) {
				if w, err = clusterops.Cluster(s).Status(ctx); w == nil {
					return err
				}
				if out.JSON() {
					return errors.Join(out.Show(w, nil, nil), err)
				}
				return errors.Join(printStatus(w), err)
			})
			if exit {
				return command.ExitError{Err: err, Code: w.ExitCode()}
			}
			return err
		},
	})
	cmd.Flags().BoolVar(&exit, "exit-code", false, "report health in the exit status: 1 warning, 2 critical, 3 unknown")
	return command.Local(cmd, "the API has no exit status", "exit-code")
}

func printStatus(w *health.Cluster) error {
	if line := w.Headline(); line != "" {
		output.Printf("%s\n", line)
	}
	for _, f := range w.Evidence {
		printFinding(f)
	}
	if err := printWork(health.Summarized(w.Work)); err != nil {
		return err
	}
	fmt.Println()
	if err := output.Table(command.MetaTable(w.Meta)); err != nil {
		return err
	}
	fmt.Println()
	var hosts [][]string
	for _, h := range w.Hosts {
		for _, s := range h.Stores {
			if s.Retired && s.State == "down" && len(w.CopiesOn(s.ID)) == 0 {
				continue // retired, empty and removed
			}
			hosts = append(hosts, []string{h.Name, health.Seen(h), s.ID[:8], s.UsageText(s.Used), s.UsageText(s.Live), ids.FormatSize(s.Capacity), s.Is(),
				units.Dash(s.Path), units.Dash(s.Model), units.Dash(s.Serial)})
		}
	}
	if len(hosts) == 0 {
		return nil
	}
	if err := output.Table([]string{"HOST", "HOST STATE", "STORE", "USED", "STORED", "CAPACITY", "STATE", "PATH", "MODEL", "SERIAL"}, hosts); err != nil {
		return err
	}
	if err := printStandbys(w.Protection); err != nil {
		return err
	}
	if len(w.Volumes) == 0 {
		return nil
	}
	fmt.Println()
	return printVolumes(w)
}

func printStandbys(p *health.Protection) error {
	if p == nil {
		return nil
	}
	var rows [][]string
	for _, s := range p.Standbys {
		if s.State != policy.StandbyActive {
			rows = append(rows, []string{s.Label(), s.State, s.Point.String(), units.Dash(s.Policy)})
		}
	}
	if len(rows) == 0 {
		return nil
	}
	fmt.Println()
	return output.Table([]string{"STANDBY", "STATE", "DATA AGE", "POLICY"}, rows)
}

// printVolumes adds the ages of the newest good recovery points if the cluster has policies.
func printVolumes(w *health.Cluster) error {
	header := []string{"VOLUME", "SIZE", "ALLOCATED", "STATE", "ATTACHED ON", "HEALTH"}
	if w.Protection != nil {
		header = append(header, "LAST SNAPSHOT", "LAST BACKUP")
	}
	var rows [][]string
	for _, v := range w.Volumes {
		row := []string{v.Name, ids.FormatSize(v.SizeBytes), ids.FormatSize(v.Allocated), v.State, units.Dash(v.Holder), v.Health}
		if w.Protection != nil {
			ages := []string{"no policy", "-"}
			if p := w.Protection.Volume(v.ID); p != nil {
				ages = []string{p.Snapshot.String(), p.Backup.String()}
			}
			row = append(row, ages...)
		}
		rows = append(rows, row)
	}
	return output.Table(header, rows)
}

func printWork(all []health.Work) error {
	if len(all) == 0 {
		return nil
	}
	var rows [][]string
	for _, w := range all {
		rows = append(rows, []string{w.What, w.State, w.Outlook(time.Now())})
	}
	fmt.Println()
	return output.Table([]string{"TASK", "STATE", "TIME"}, rows)
}

func printFinding(f health.Finding) {
	mark := map[string]string{health.Info: "-", health.Notice: "-", health.Warning: "!", health.Critical: "!!"}[f.Severity]
	since := ""
	if f.Since != "" {
		since = ", since " + f.Since
	}
	output.Printf("%s %s%s\n", mark, f.What, since)
	if f.Means != "" {
		output.Printf("    impact: %s\n", f.Means)
	}
	if f.Next != "" {
		output.Printf("    action: %s\n", f.Next)
	}
}
