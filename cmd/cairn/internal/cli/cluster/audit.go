// This file implements `cairn audit`.

package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// Audit returns `cairn audit`.
func Audit(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var r userops.SearchAudit
	return command.Bind(out.On(&cobra.Command{
		Use: "audit", Short: "Search the audit logs of all metadata nodes", Args: cobra.NoArgs,
		Long: `Search the audit logs of all metadata nodes, and show the latest matching lines in order of time.
VIA is the machine that made the request for the user. The search needs no quorum, but fails after
showing its lines if a node did not answer.`,
		Example: "  cairn audit --search db\n  cairn audit --search user/ann --since 7d --reads -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				found, err := userops.Security(s).SearchAudit(ctx, r)
				if err != nil {
					return err
				}
				err = printAudit(&out, found)
				for _, n := range found.Missing {
					command.Say("metadata node %s was not searched, because %s", n.Node, n.Reason)
				}
				if found.NextUntil != "" {
					command.Say("to search the older lines, add --until %s", found.NextUntil)
				}
				return cmp.Or(err, found.Incomplete())
			})
		},
	}), &r)
}

func printAudit(out *output.Flag, found *userops.AuditResult) error {
	if out.JSON() {
		return out.Result(found, "")
	}
	l := out.List("TIME", "USER", "VIA", "REQUEST", "DETAILS", "OUTCOME")
	for _, e := range slices.Backward(found.Lines) {
		user, via := e.Who, ""
		if e.For != "" {
			user, via = e.For, e.Who
		}
		if e.Repeats > 0 {
			e.Ask += fmt.Sprintf(" (%s)", units.Count(e.Repeats, "time"))
		}
		details, values := cmp.Or(e.Event, e.Of), e.With
		if e.Event != "" { // it need not name all objects of the request
			values = strings.TrimSpace(e.Of + " " + e.With)
		}
		if values != "" {
			details = strings.TrimSpace(details + " [" + values + "]")
		}
		l.Add(e, units.Time(e.At().UnixNano()), units.Dash(user), units.Dash(via), e.Ask, units.Dash(details), e.Outcome)
	}
	return l.End(nil)
}
