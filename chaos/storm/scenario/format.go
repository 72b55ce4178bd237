// This file writes the lines of a scenario, so that a run's output is a scenario that repeats it.

package scenario

import (
	"cmp"
	"fmt"
	"strings"
)

// RunLines returns the lines that all rounds share, for a run that starts with a seed and must test some guarantees.
func (s *Scenario) RunLines(seed uint64, check []string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "# %s\n", cmp.Or(s.Question, s.Name)) // or a later comment would become the question
	fmt.Fprintf(&b, "seed %d\nhosts %d\nmetas %d\nvolume %d %d", seed, s.Hosts, s.Metas, s.Bytes, s.Copies)
	if s.Encrypted {
		b.WriteString(" encrypted")
	}
	if s.Disks.Used {
		b.WriteString("\ndisks used")
	}
	if s.Disks.NoDiscard {
		b.WriteString("\ndisks no-discard")
	}
	if len(check) > 0 {
		b.WriteString("\ncheck " + strings.Join(check, " "))
	}
	fmt.Fprintf(&b, "\nneed %d operations\nneed %d faults\n", s.Ops, s.Faults)
	return b.String()
}

// RoundLines returns the lines of a round, apart from its faults. blocksRate replaces that load's, unless it is 0.
func (s *Scenario) RoundLines(blocksRate int) string {
	var b strings.Builder
	if blocks, _ := s.Has("blocks"); cmp.Or(blocksRate, blocks.Rate) > 0 {
		fmt.Fprintf(&b, "load blocks %d\n", cmp.Or(blocksRate, blocks.Rate))
	}
	for _, l := range s.Loads {
		switch {
		case l.Kind == "blocks":
		case l.Rate > 0:
			fmt.Fprintf(&b, "load %s %d\n", l.Kind, l.Rate)
		default:
			fmt.Fprintln(&b, strings.TrimSpace("load "+l.Kind+" "+l.Command))
		}
	}
	if s.Verify != "" {
		fmt.Fprintf(&b, "verify exec %s\n", s.Verify)
	}
	if s.Lasts > 0 {
		fmt.Fprintf(&b, "lasts %v\n", s.Lasts)
	}
	if s.Patience > 0 {
		fmt.Fprintf(&b, "patience %v\n", s.Patience)
	}
	if !s.InTurn { // there it would repeat the faults
		fmt.Fprintf(&b, "for %v\n", s.For)
	}
	return b.String()
}
