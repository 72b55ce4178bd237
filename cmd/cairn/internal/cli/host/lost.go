// This file implements `cairn host lost`.

package host

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/status"
)

// lostWait allows for comparing the replicas of many volumes.
const lostWait = 24 * time.Hour

func hostLostCommand(c *command.Cluster) *cobra.Command {
	var r clusterops.LoseHost
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "lost NAME", Short: "Give up a host that will not return", Args: cobra.ExactArgs(1),
		Long: `Declare that a host which is down will not return. The host is drained, so its replicas are rebuilt
at once, and the volumes that are attached on it are detached.

A volume whose last in-sync replica was on the host is detached and recovered from its other replicas,
as by "cairn volume recover". That loses data, so the command first changes nothing, lists the loss,
and fails with a token. Repeat it with --accept TOKEN to proceed. Other hosts that are both drained and
down count as lost too.

It is safe to repeat the command. When the replicas are rebuilt, run "cairn host rm". If the host
returns after all, run "cairn host resume".`,
		Example: "  cairn host lost host-2 --dry-run\n  cairn host lost host-2\n  cairn host lost host-2 --accept 1f0c9a53d2e47b86",
		RunE: c.Run(lostWait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			w, err := clusterops.Hosts(s).DeclareLost(ctx, r)
			if w != nil {
				err = cmp.Or(out.Show(w, []string{"VOLUME", "ACTION", "LOSS", "ALSO AFFECTS"}, lossRows(w)), err)
			}
			if err != nil {
				return err
			}
			return reportLoss(w)
		}),
	})
	return command.Bind(cmd, &r)
}

func lossRows(w *clusterops.HostLoss) (rows [][]string) {
	for _, v := range w.Volumes {
		if v.Detach {
			v.Action = "detach, " + v.Action
		}
		rows = append(rows, []string{v.Volume, v.Action, cmp.Or(v.Loss, "none"), units.Dash(strings.Join(slices.Concat(v.Snapshots, v.Clones), ", "))})
	}
	return rows
}

// reportLoss says what to do next, and returns an error if a volume has failed.
func reportLoss(w *clusterops.HostLoss) error {
	if !w.Declared {
		accept := ""
		if w.Token != "" {
			accept = " --accept " + w.Token
		}
		command.Say("nothing was changed; to proceed, run `cairn host lost %s%s`", w.Host, accept)
		return nil
	}
	failed := 0
	for _, v := range w.Volumes {
		if v.Failure != "" {
			failed++
			command.Say("volume %s: %s", v.Volume, v.Failure)
		}
	}
	if failed > 0 {
		return status.Errorf(status.Conflict, "host %s is given up, except for %s: remove the causes above, and repeat `cairn host lost %[1]s`", w.Host, units.Count(failed, "volume"))
	}
	if w.Token != "" {
		command.Say("attach and check each recovered volume, then clear its warning with `cairn volume trust`")
	}
	command.Say("host %s is given up; when `cairn host show %[1]s` lists no replicas, run `cairn host rm %[1]s`", w.Host)
	return nil
}
