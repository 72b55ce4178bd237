// This file implements `cairn chaos run lifecycle`.

package chaos

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/chaos/lifecycle"
	"github.com/cairnstore/cairn/chaos/rig/cell"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Flags of `cairn chaos run` that apply only to the lifecycle test, and only to scenarios.
var (
	lifecycleOnly = []string{"steps", "all-pairs", "part", "guests", "sick-disks", "permanent-failures", "jobs", "program", "patience", "shrink"}
	scenarioOnly  = []string{"for", "rate", "out", "continue", "other", "lab", "machines", "via"}
)

func lifecycleFlags(f *pflag.FlagSet, cfg *lifecycle.Config) {
	f.IntVar(&cfg.Steps, "steps", lifecycle.RoundSteps, "lifecycle: number of commands and machine events")
	f.BoolVar(&cfg.AllPairs, "all-pairs", false, "lifecycle: after the steps, add rounds for the pairs of operations that have not met")
	f.Var(&cfg.Part, "part", "lifecycle: the part of the pairs that this run covers, such as 2/3")
	f.BoolVar(&cfg.Guests, "guests", false, "lifecycle: run VMs in every round, not only in a fifth of them")
	f.BoolVar(&cfg.SickDisks, "sick-disks", false, "lifecycle: run the operations on disks that fail reads, hang, are slow, corrupt or full")
	f.BoolVar(&cfg.PermanentFailures, "permanent-failures", false, "lifecycle: run six hosts, of which machines and disks fail and never return")
	f.IntVar(&cfg.Jobs, "jobs", 1, "lifecycle: number of clusters that run at the same time")
	f.StringVar(&cfg.Program, "program", "", "lifecycle: the cairn binary to test (default: this one)")
	units.SpanVar(f, &cfg.Patience, "patience", 90*time.Second, "lifecycle: time allowed for the cluster to recover or to report a fault")
	units.SpanVar(f, &cfg.Shrink, "shrink", 10*time.Minute, "lifecycle: time allowed for minimizing failures to short scripts; 0 disables it")
}

// refuseFlags refuses flags that would be ignored.
func refuseFlags(cmd *cobra.Command, names []string, what string) error {
	for _, name := range names {
		if cmd.Flags().Changed(name) {
			return status.Errorf(status.Invalid, "--%s does not apply to %s", name, what)
		}
	}
	return nil
}

// runLifecycle is `cairn chaos run lifecycle`.
func runLifecycle(cmd *cobra.Command, cfg lifecycle.Config, script, name string, out *output.Flag) (err error) {
	if err := refuseFlags(cmd, scenarioOnly, "the lifecycle test"); err != nil {
		return err
	}
	if cfg.Script, err = readLifecycleScript(script); err != nil {
		return err
	}
	if cfg.Program == "" {
		cfg.Program, err = os.Executable()
	} else {
		cfg.Program, err = filepath.Abs(cfg.Program)
	}
	if err != nil {
		return err
	}
	version, err := exec.CommandContext(cmd.Context(), cfg.Program, "version").Output()
	if err != nil {
		return status.Errorf(status.Invalid, "--program must be a cairn binary, and `%s version` fails: %w", cfg.Program, err)
	}
	in, code, err := cell.Enter(cmd.Context())
	if err != nil {
		return err
	}
	if !in {
		os.Exit(code) // the child process has done the run and printed its result
	}
	cfg.Progress = os.Stderr
	r, err := lifecycle.Run(cmd.Context(), cfg)
	if err != nil {
		return err
	}
	r.Subject = strings.TrimSpace(string(version))
	return showLifecycle(r, name, out)
}

func readLifecycleScript(file string) (*lifecycle.Script, error) {
	if file == "" {
		return nil, nil
	}
	b, err := text.ReadFileUpTo(file, lifecycle.MaxScript)
	if err != nil {
		return nil, err
	}
	s, err := lifecycle.ParseScript(string(b))
	if err != nil {
		return nil, fmt.Errorf("%s, %w", file, err)
	}
	return &s, nil
}

func showLifecycle(r *lifecycle.Report, name string, out *output.Flag) error {
	if name != "" {
		if err := r.Write(name); err != nil {
			return err
		}
		fmt.Fprintf(os.Stderr, "the report is %s.html\n", name)
	}
	if len(r.Failures) > 0 {
		fmt.Fprint(out.Progress(), r.Failures[0].Script)
	}
	if err := out.Result(r, "# "+r.Summary()); err != nil {
		return err
	}
	switch {
	case len(r.Failures) > 0 && name != "":
		f := r.Failures[0]
		return status.Errorf(status.Internal, "round %d: %s; reproduce it with `cairn chaos run lifecycle --script %s`", f.Round, f.Why, ids.ShellWord(f.ScriptFile(name)))
	case len(r.Failures) > 0:
		return status.Errorf(status.Internal, "round %d: %s", r.Failures[0].Round, r.Failures[0].Why)
	case r.Verdict != "passed":
		return status.Errorf(status.Unavailable, "the run was interrupted after %s", units.Count(r.Steps, "step"))
	}
	return nil
}
