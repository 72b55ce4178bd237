// This file implements `cairn meta audit`.

package meta

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/audit"
)

func metaAuditCommand(c *command.Cluster) *cobra.Command {
	var out output.Flag
	cmd := &cobra.Command{
		Use: "audit FILE", Short: "Verify an audit log", Args: cobra.ExactArgs(1),
		Long: `Verify an audit log. Every metadata node and host keeps one, as audit.log in its directory. It has a
line for each command, each query by a user and each denied request, with the caller's name, key and
address, the request, and the outcome. Its older files, audit.log.1 and so on, are verified with it.

Each line contains the hash of the previous line, so a changed or removed line is detected. A log
that was rewritten entirely is detected too, because the cluster's event log records the hash of
each audit log's last line every hour.`,
		Example: "  cairn meta audit /var/lib/cairn/meta/audit.log",
		RunE: func(cmd *cobra.Command, args []string) error {
			files, n, before, err := userops.CheckAudit(args[0])
			if err != nil {
				return err
			}
			v := auditView{File: args[0], Files: files, Lines: n, PreviousHash: before}
			if !out.JSON() {
				fmt.Printf("%s: %s, intact\n", args[0], units.Count(n, "line"))
			}
			if files > 1 {
				command.Say("checked all %d files of this log", files)
			}
			if before != "" {
				command.Say("this log continues an earlier file, whose last line has the hash %s", before)
			}
			var noted []audit.Note
			if err := c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) (err error) {
				noted, err = userops.Security(s).AuditNotes(ctx)
				return err
			}); err != nil {
				command.Say("cannot compare the log with the hashes that the cluster recorded: %v", err)
				return out.Result(v, "")
			}
			if v.Comparison, err = userops.CompareAudit(args[0], noted); err != nil {
				return err
			}
			command.Say("%s", v.Comparison)
			return out.Result(v, "")
		},
	}
	return out.On(cmd)
}

// auditView is the JSON output of `cairn meta audit` for an intact log.
type auditView struct {
	File         string `json:"file"`
	Files        int    `json:"files"`                  // that belong to the log
	Lines        int    `json:"lines"`                  // in all of them
	PreviousHash string `json:"previousHash,omitempty"` // of the last line of the preceding file
	Comparison   string `json:"comparison,omitempty"`   // with the cluster's hashes; empty if it was unreachable
}
