// This file lists, prints and validates scenarios.

package chaos

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/lifecycle"
	"github.com/cairnstore/cairn/chaos/storm"
	"github.com/cairnstore/cairn/chaos/storm/scenario"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// findScenario reads a scenario file, or looks up a built-in scenario.
func findScenario(what string) (*scenario.Scenario, error) {
	if !strings.ContainsAny(what, "./") {
		return scenario.Find(what)
	}
	b, err := text.ReadFile(what)
	if err != nil {
		return nil, err
	}
	s, err := scenario.Parse(strings.TrimSuffix(filepath.Base(what), filepath.Ext(what)), string(b))
	if err != nil {
		return nil, fmt.Errorf("%s, %w", what, err)
	}
	return s, nil
}

func chaosShowCommand() *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "show SCENARIO", Short: "Print a built-in scenario, as a start for your own", Args: cobra.ExactArgs(1),
		Example: "  cairn chaos show power-cut > mine.txt",
		RunE: func(_ *cobra.Command, args []string) error {
			if args[0] == lifecycle.Name {
				return status.Errorf(status.Invalid, "the lifecycle test generates its steps, and has no text: `cairn chaos ls` lists the other scenarios")
			}
			s, err := scenario.Find(args[0])
			if err != nil {
				return err
			}
			return out.Result(map[string]string{"name": s.Name, "text": s.Text}, strings.TrimSpace(s.Text))
		},
	})
}

func chaosValidateCommand() *cobra.Command {
	var cfg storm.Config
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "validate SCENARIO|FILE", Short: "Check a scenario without running it", Args: cobra.ExactArgs(1),
		Long: `Check a scenario's lines, and that this machine has the programs and devices that its faults
and its own commands need. No cluster is started, and none of those commands is run.`,
		Example: "  cairn chaos validate mine.txt",
		RunE: func(_ *cobra.Command, args []string) (err error) {
			if cfg.Scenario, err = findScenario(args[0]); err != nil {
				return err
			}
			if err := cfg.Check(); err != nil {
				return err
			}
			rounds, _ := cfg.Scenario.Rounds() // Check has reported the error
			if !slices.ContainsFunc(rounds, func(r *scenario.Scenario) bool { return len(r.Script.Rules) > 0 }) {
				return status.Errorf(status.Invalid, "%s has no fault, so its run cannot pass: add a line such as `then kill host`", ids.ShellWord(args[0]))
			}
			return out.Result(map[string]any{"name": cfg.Scenario.Name, "valid": true}, ids.ShellWord(args[0])+" is valid")
		},
	})
	cmd.Flags().StringVar(&cfg.Other, "other", "", "second cairn binary, for upgrade scenarios")
	return cmd
}

func chaosListCommand() *cobra.Command {
	var out output.Flag
	var faults bool
	cmd := out.On(&cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "List the built-in scenarios", Args: cobra.NoArgs,
		Example: "  cairn chaos ls\n  cairn chaos ls --faults",
		RunE: func(*cobra.Command, []string) error {
			if faults {
				return listFaults(&out)
			}
			all, err := scenario.Library()
			if err != nil {
				return err
			}
			l := out.List("SCENARIO", "QUESTION", "CHECKS", "ROUND")
			all = append(all, &scenario.Scenario{Name: lifecycle.Name, Question: lifecycle.Question})
			for _, s := range all {
				row := struct {
					Name       string   `json:"name"`
					Question   string   `json:"question"`
					Guarantees []string `json:"guarantees"`
					Seconds    float64  `json:"roundSeconds"`
					Text       string   `json:"text"`
				}{s.Name, s.Question, append([]string{}, s.Check...), s.For.Seconds(), s.Text}
				round := s.For.String()
				if s.InTurn && !s.Again || len(s.Play) > 0 || s.Name == lifecycle.Name {
					round = "" // it has no fixed length
				}
				l.Add(row, s.Name, s.Question, units.Dash(strings.Join(s.Check, " ")), units.Dash(round))
			}
			return l.End(nil)
		},
	})
	cmd.Flags().BoolVar(&faults, "faults", false, "list the available faults instead")
	return cmd
}

func listFaults(out *output.Flag) error {
	l := out.List("FAULT", "EXAMPLE", "EFFECT")
	for _, u := range fault.Usages() {
		row := struct {
			Fault   string `json:"fault"`
			Example string `json:"example"`
			Means   string `json:"means"`
		}{string(u.Verb), u.String(), u.Means}
		l.Add(row, string(u.Verb), "at 9s "+u.String(), u.Means)
	}
	return l.End(nil)
}
