// This file implements `cairn volume recover`.

package volume

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

// recoverWait is the timeout for comparing all replicas of a volume, which reads every block that
// differs.
const recoverWait = 24 * time.Hour

// formatRanges formats byte ranges for the report.
func formatRanges(l []volumeops.Range) string {
	at := make([]string, 0, len(l)+1)
	for _, x := range l {
		at = append(at, fmt.Sprintf("%d-%d", x.Offset, x.Offset+x.Length))
	}
	if len(l) == volume.ReportRanges {
		at = append(at, "possibly more")
	}
	return strings.Join(at, ", ")
}

// recoveryRows returns the report as table rows.
func recoveryRows(w *volumeops.Recovery) (rows [][]string) {
	for _, c := range w.Copies {
		state := "in sync"
		switch {
		case !c.InSync && c.OutSince != "":
			state = "out of sync since " + c.OutSince
		case !c.InSync:
			state = "out of sync since an unknown time"
		}
		if c.Behind {
			state += "; missed writes that other replicas have"
		}
		if !c.Reached {
			state += "; UNREACHABLE, data that only this replica has is not used"
		}
		rows = append(rows, []string{"replica on " + c.Host, fmt.Sprintf("store %s, %s", c.Store[:8], state)})
	}
	found := fmt.Sprintf("%s: the replicas that are used are identical", units.Count(int(w.Chunks), "chunk"))
	if w.Unlike > 0 {
		found = fmt.Sprintf("%s: replicas differ in %s; the newest version of each block is used", units.Count(int(w.Chunks), "chunk"), units.Count(int(w.Unlike), "block"))
	}
	if w.Dropped > 0 {
		found += fmt.Sprintf("; %s had an incomplete write, which is discarded", units.Count(int(w.Dropped), "block"))
	}
	rows = append(rows, []string{"compared", found})
	if len(w.Uncertain) > 0 {
		rows = append(rows, []string{"uncertain bytes", formatRanges(w.Uncertain)})
	}
	rows = append(rows, []string{"loss", w.Loss})
	if len(w.Lost) > 0 {
		rows = append(rows, []string{"lost bytes", formatRanges(w.Lost)})
	}
	if len(w.Snapshots) > 0 {
		rows = append(rows, []string{"affected snapshots", strings.Join(w.Snapshots, ", ")})
	}
	if len(w.Clones) > 0 {
		rows = append(rows, []string{"affected clones", strings.Join(w.Clones, ", ")})
	}
	return rows
}

func volumeRecover(c *command.Cluster) *cobra.Command {
	var r volumeops.RecoverVolume
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "recover NAME", Short: "Recover a volume that has no in-sync replica, or a diverged one", Args: cobra.ExactArgs(1),
		Long: `Recover a volume that has chunks without an in-sync replica, because all their stores were damaged or
lost.

Without --accept, the command changes nothing. It compares the replicas, reports what may be lost,
and prints a token.

With --accept TOKEN, the newest version of each block is copied to all reachable replicas, which are
then in sync again. Start as many hosts as you can first: data that only an unreachable replica has
is not used.

A replica that returns with flushed writes that the volume lacks has diverged, and is not overwritten.
This command then recovers those writes in the same two steps; the report says what becomes of the
writes made since. --discard-diverged gives them up instead, also while the volume is in use.

The event log records who accepted which loss. "cairn volume show" reports the loss until you run
"cairn volume trust". The volume's snapshots and clones may have lost data too. They stay marked,
and their next backups read all data.`,
		Example: "  cairn volume recover db\n" +
			"  cairn volume recover db --accept 1f0c9a53d2e47b86\n" +
			"  cairn volume recover db --without 3fa9c01b   # that disk is permanently lost\n" +
			"  cairn volume recover db --discard-diverged",
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.With(cmd.Context(), recoverWait, func(ctx context.Context, s *admin.Session) error {
				r.Name = args[0]
				w, err := volumeops.Volumes(s).RecoverWithout(ctx, r)
				if err != nil {
					return err
				}
				if r.DiscardDiverged {
					command.Say("the diverged replicas of volume %s will resync", args[0])
					return out.Show(w, nil, [][]string{{"loss", w.Loss}})
				}
				if err := out.Show(w, nil, recoveryRows(w)); err != nil {
					return err
				}
				if w.Recovered {
					command.Say("volume %s can be attached; check its contents, then clear the warning with `cairn volume trust %s`", args[0], args[0])
					return nil
				}
				without := r.Without
				for i := range without {
					without[i] = " --without " + ids.ShellWord(without[i])
				}
				command.Say("nothing was changed; to accept this result, run `cairn volume recover %s%s --accept %s`", args[0], strings.Join(without, ""), w.Token)
				return nil
			})
		},
	})
	return command.Bind(cmd, &r)
}
