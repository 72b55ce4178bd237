// This file implements `cairn chaos run`.

package chaos

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/lifecycle"
	"github.com/cairnstore/cairn/chaos/rig/hooks"
	"github.com/cairnstore/cairn/chaos/storm"
	"github.com/cairnstore/cairn/chaos/storm/remote"
	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/cmd/cairn/internal/build"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// defaultScenario runs if the user names none.
const defaultScenario = "crashes"

const chaosRunHelp = `Start a cluster of real processes on this machine, run I/O on a volume, and inject process,
network, disk and power faults. At the end, every replica must be in sync, readable and intact, and
the I/O history must be one that a single correct disk could have produced.

"cairn chaos ls" lists the built-in scenarios. An argument that contains a dot or a slash is a
scenario file, for example:

  # Do clients notice when hosts crash?
  keep 1 host                       no fault leaves fewer hosts up
  every 3s..7s kill host            kill -9 a random host, repeatedly
  every 9s 50% pause meta leader 1s with a probability of 50% each time
  at 20s cut host-2 5s              drop all packets to and from the host
  load exec ./my-test               your own program, on the volume at $CAIRN_CHAOS_URI
  check P1 P5 P7                    guarantees that the run must exercise

The seed determines everything that the scenario leaves open. The run is printed as a scenario,
so you can save the output to repeat it. Reports are written as HTML, JSON and XML for CI. The run
has its own process, mount and network namespaces, and leaves nothing behind even if it is killed.

With --lab or --machines, the run targets an existing cluster. It disrupts processes and packets,
never disks. Each machine must consent first, with "cairn chaos allow".

The "lifecycle" scenario tests administrative operations instead. It generates commands,
interruptions and machine events from the seed, and compares the cluster with a model after each
step. A failure is minimized to a short script, which you can replay with --script.`

func chaosRunCommand() *cobra.Command {
	cfg := storm.Config{}
	var steps lifecycle.Config
	var script, name, lab, machines, via string
	var out output.Flag
	cmd := &cobra.Command{
		Use:   "run [SCENARIO|FILE]",
		Short: "Inject faults into a cluster under load and verify the results",
		Long:  chaosRunHelp,
		Example: "  cairn chaos run power-cut --seed 7\n  cairn chaos run my-night.txt --for 10m\n  cairn chaos run mixed --for 1h --continue /srv/chaos   # repeat to accumulate hours\n" +
			"  cairn chaos run lifecycle --seed 7 --steps 1000 --jobs 4\n  cairn chaos run fabric --lab /tmp/lab\n  cairn chaos run crashes --machines 10.0.0.1,10.0.0.2,10.0.0.3",
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if err := checkOutputs(cfg.History, name); err != nil {
				return err
			}
			what := defaultScenario
			if len(args) == 1 {
				what = args[0]
			}
			if what == lifecycle.Name {
				steps.Seed, steps.Round = cfg.Seed, cfg.Round
				return runLifecycle(cmd, steps, script, name, &out)
			}
			if err := refuseFlags(cmd, lifecycleOnly, "this scenario, only to the lifecycle test"); err != nil {
				return err
			}
			if script != "" {
				if what = script; !strings.ContainsAny(what, "./") {
					what = "./" + what
				}
			}
			if cfg.Scenario, err = findScenario(what); err != nil {
				return err
			}
			if !cmd.Flags().Changed("for") && cfg.Scenario.For > 0 {
				cfg.For = 0
			}
			if !cmd.Flags().Changed("seed") && cfg.Scenario.Seed != nil {
				cfg.Seed = *cfg.Scenario.Seed
			}
			cfg.Replay = replayOf(cmd, what, cfg.Seed)
			switch {
			case lab != "":
				cfg.Remote, err = labMachines(cmd.Context(), lab)
			case machines == "":
				err = enterCell(cmd.Context(), &cfg)
			case strings.TrimSpace(via) == "":
				err = status.Errorf(status.Invalid, "--via must be a command, such as ssh")
			default:
				cfg.Remote = &remote.Config{Via: strings.Fields(via), Machines: strings.Split(machines, ",")}
			}
			if err != nil {
				return err
			}
			return runStorm(cmd.Context(), cfg, name, &out)
		},
	}
	f := cmd.Flags()
	f.StringVar(&script, "script", "", "scenario file or lifecycle script to run")
	f.Uint64Var(&cfg.Seed, "seed", 1, "random seed of the faults and the workload")
	units.SpanVar(f, &cfg.For, "for", time.Minute, "total time under load, split into rounds; if omitted, one round of each scenario")
	f.IntVar(&cfg.Round, "round", 0, "number of a single round of a longer run to repeat, with the same faults")
	f.IntVar(&cfg.Rate, "rate", 0, "block operations per second (default: the scenario's rate)")
	f.StringVar(&cfg.History, "out", "cairn-chaos.json", "file to which the I/O history is saved if it is inconsistent")
	f.StringVar(&name, "report", "cairn-chaos-report", "base name of the .html, .json and .xml reports; empty for no report")
	f.StringVar(&cfg.Dir, "continue", "", "directory of a resumable run; a new directory starts one")
	f.StringVar(&cfg.Other, "other", "", "second cairn binary, for upgrade scenarios")
	f.StringVar(&lab, "lab", "", "directory of a running \"cairn net lab\" to target")
	f.StringVar(&machines, "machines", "", "comma-separated machines of an existing cluster to target")
	f.StringVar(&via, "via", "ssh -l root", "remote shell command; the machine's name and the command to run are appended")
	lifecycleFlags(f, &steps)
	cmd.MarkFlagsMutuallyExclusive("lab", "machines")
	return out.On(cmd)
}

// replayOf returns the command line that repeats this run, without its duration.
func replayOf(cmd *cobra.Command, what string, seed uint64) string {
	line := fmt.Sprintf("cairn chaos run %s --seed %d", ids.ShellWord(what), seed)
	for _, name := range []string{"rate", "other", "lab", "machines", "via"} {
		if f := cmd.Flags().Lookup(name); f.Changed {
			line += " --" + name + " " + ids.ShellWord(f.Value.String())
		}
	}
	return line
}

// enterCell re-executes the run in its own namespaces (a cell), and returns in the process inside
// it. If no cell can be created, it returns an error only if the scenario needs one.
func enterCell(ctx context.Context, cfg *storm.Config) error {
	if err := cfg.Check(); err != nil {
		return err
	}
	if err := prepareGuest(ctx, cfg); err != nil {
		return err
	}
	if err := cluster.Isolate(ctx); cfg.NeedsIsolation() {
		return err
	}
	return nil
}

// prepareGuest builds the guest image if the scenario uses a guest.
func prepareGuest(ctx context.Context, cfg *storm.Config) error {
	rounds, err := cfg.Scenario.Rounds()
	if err != nil {
		return err
	}
	for _, sc := range rounds {
		if _, ok := sc.Has("guest"); ok {
			cfg.Guest, err = storm.GuestImage(ctx, func(what string) { fmt.Fprintln(os.Stderr, what) })
			return err
		}
	}
	return nil
}

func runStorm(ctx context.Context, cfg storm.Config, name string, out *output.Flag) (err error) {
	if cfg.Bin, err = os.Executable(); err != nil {
		return err
	}
	cfg.Subject = "cairn " + build.Version()
	cfg.Faults, cfg.Talk = out.Progress(), os.Stderr
	if cfg.Dir != "" {
		name = filepath.Join(cfg.Dir, "report")
	}
	cfg.Logs = func(text string) error { return saveLogs(name, text) }
	r, err := storm.Run(ctx, cfg)
	if err != nil {
		return err
	}
	return showReport(r, name, out)
}

// reportStart matches the beginning of a JSON report.
const reportStart = `\{\s*("version": \d+,\s*)?"subject":`

// checkOutputs refuses a run whose history or report would replace another file.
func checkOutputs(history, report string) error {
	err := command.CheckOutputFile(history, `\{"client":`)
	if report == "" {
		return err
	}
	return cmp.Or(err, command.CheckOutputFile(report+".json", reportStart), command.CheckOutputFile(report+".log", `--- \S+\.log\n`),
		command.CheckOutputFile(report+".xml", `<\?xml.*\s*<testsuite`), command.CheckOutputFile(report+".html", `<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">\n`))
}

// saveLogs writes the daemons' logs of a failed run next to its report.
func saveLogs(name, text string) error {
	if name == "" {
		fmt.Fprintln(os.Stderr, "the daemons' logs are not kept without --report")
		return nil
	}
	if err := os.WriteFile(name+".log", []byte(text), 0o666); err != nil {
		return fmt.Errorf("cannot save the daemons' logs: %w", err)
	}
	fmt.Fprintf(os.Stderr, "the daemons' logs are in %s.log\n", name)
	return nil
}

// showReport writes the report files and prints the verdict, or the whole report as JSON.
func showReport(r *report.Report, name string, out *output.Flag) error {
	if name != "" {
		if err := r.Write(name); err != nil {
			return err
		}
		fmt.Fprintf(os.Stderr, "the report is %s.html\n", name)
	}
	if err := out.Result(r, fmt.Sprintf("# %s: %s", r.Verdict, storm.Sum(r))); err != nil {
		return err
	}
	if err := r.Err(); err != nil {
		return fmt.Errorf("%w; reproduce it with `%s`", err, r.Replay)
	}
	return nil
}

// chaosHookCommand is the program that stands for a hook of cluster.Play.
func chaosHookCommand() *cobra.Command {
	return &cobra.Command{
		Use: "hook SOCKET", Hidden: true, Args: cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error { return hooks.Call(args[0], os.Getenv("CAIRN_CHAOS_URI")) },
	}
}
