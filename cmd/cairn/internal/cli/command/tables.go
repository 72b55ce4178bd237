// This file formats values that the tables of several commands contain.

package command

import (
	"fmt"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// MetaTable returns the headings and rows of a table of metadata nodes.
func MetaTable(ms []health.MetaNode) ([]string, [][]string) {
	var rows [][]string
	for _, m := range ms {
		if m.Tiebreaker && m.Role == "voter" {
			m.Role = "tiebreaker"
		}
		reported := []string{fmt.Sprint(m.Term), fmt.Sprint(m.Applied), m.StateHash, fmt.Sprint(m.Knows), fmt.Sprint(m.Uses)}
		if m.State == "unreachable" {
			reported = []string{"-", "-", "-", "-", "-"}
		}
		rows = append(rows, append([]string{units.Dash(m.Name), m.Addr, units.Dash(m.Role), m.State}, reported...))
	}
	return []string{"META", "ADDRESS", "ROLE", "STATE", "TERM", "APPLIED", "STATE HASH", "MAX VERSION", "VERSION"}, rows
}

// FormatMicroseconds formats microseconds with three significant digits.
func FormatMicroseconds(us uint64) string {
	switch {
	case us < 1000:
		return fmt.Sprintf("%d µs", us)
	case us < 1000*1000:
		return fmt.Sprintf("%.3g ms", float64(us)/1e3)
	}
	return fmt.Sprintf("%.3g s", float64(us)/1e6)
}
