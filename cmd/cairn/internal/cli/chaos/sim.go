// This file implements `cairn chaos sim` and `cairn chaos replay`.

package chaos

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/sim"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// simView is the JSON form of a simulation's result.
type simView struct {
	Seed           uint64  `json:"seed"`
	Hash           string  `json:"hash"`
	Operations     int     `json:"operations"`
	Faults         int     `json:"faults"`
	VirtualSeconds float64 `json:"virtualSeconds"`
	Cluster        string  `json:"cluster"`
	Violated       string  `json:"violated,omitempty"` // the guarantee
	Why            string  `json:"why,omitempty"`
}

func viewOfSim(r *sim.Result) simView {
	v := simView{Seed: r.Config.Seed, Hash: fmt.Sprintf("%016x", r.Hash), Operations: r.Stats.Ops, Faults: r.Stats.FaultCount(),
		VirtualSeconds: r.Stats.Virtual.Seconds(), Cluster: r.Shape}
	if r.Failure != nil {
		v.Violated, v.Why = r.Failure.Guarantee, r.Failure.Text
	}
	return v
}

func chaosSimCommand() *cobra.Command {
	var cfg sim.Config
	var forever bool
	var file string
	var out output.Flag
	cmd := &cobra.Command{
		Use:   "sim",
		Short: "Simulate a cluster deterministically, with random faults",
		Long: `Simulate a whole cluster in virtual time on one thread, using the real volume engine, stores and
metadata state machine. The seed determines the faults, and the same seed always gives the same
state hash. If a guarantee is violated, the run is minimized, saved to a file and traced.
Every twentieth seed (7, 27, …) also runs the backup policies of two clusters on one repository.
With -o json, each seed prints one object, and the trace goes to standard error.`,
		Example: "  cairn chaos sim --seed 7 --steps 2000\n  cairn chaos sim --seed 1 --forever",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := command.CheckOutputFile(file, `(# .*\n)+seed \d+\nsteps `); err != nil {
				return err
			}
			for ; cmd.Context().Err() == nil; cfg.Seed++ {
				r := sim.Run(cfg)
				line := fmt.Sprintf("seed %-8d hash %016x  ops %-6d faults %-4d virtual %-14s %s", cfg.Seed, r.Hash, r.Stats.Ops, r.Stats.FaultCount(), r.Stats.Virtual, r.Shape)
				if err := out.Result(viewOfSim(r), line); err != nil {
					return err
				}
				if r.Failure != nil {
					return simFailed(r, file, out.Progress())
				}
				if !forever {
					return nil
				}
			}
			return nil
		},
	}
	cmd.Flags().Uint64Var(&cfg.Seed, "seed", 1, "random seed")
	cmd.Flags().IntVar(&cfg.Steps, "steps", 2000, "number of client operations")
	cmd.Flags().BoolVar(&cfg.Compress, "compression", false, "let some of the stores compress")
	cmd.Flags().BoolVar(&forever, "forever", false, "continue with the next seed until one fails")
	cmd.Flags().StringVar(&file, "out", "cairn-sim.replay", "file to which a failing run is saved")
	return out.On(cmd)
}

// simFailed minimizes a failing run, saves it to file and prints its trace.
func simFailed(r *sim.Result, file string, trace io.Writer) error {
	fmt.Fprintf(os.Stderr, "%s is violated: %s\nminimizing the run…\n", r.Failure.Guarantee, r.Failure.Text)
	small := sim.Minimize(r, 300)
	f, err := os.Create(file)
	if err != nil {
		return err
	}
	if err := errors.Join(sim.WriteReplay(f, small), f.Close()); err != nil {
		return err
	}
	_, err = replaySim(small.Config, small.Faults, file, trace)
	return err
}

func chaosReplayCommand() *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Example: "  cairn chaos replay cairn-sim.replay",
		Use:     "replay FILE",
		Short:   "Replay a failed simulation with a trace",
		Args:    cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			if err := refuseReport(args[0]); err != nil {
				return err
			}
			b, err := text.ReadFileUpTo(args[0], sim.MaxReplay)
			if err != nil {
				return err
			}
			cfg, err := sim.ReadReplay(bytes.NewReader(b))
			if err != nil {
				return err
			}
			r, violation := replaySim(cfg, cfg.Faults, args[0], out.Progress())
			if err := out.Result(viewOfSim(r), ""); err != nil {
				return err
			}
			return violation
		},
	})
}

// replaySim runs a simulation with tracing, and prints the trace and the outcome.
func replaySim(cfg sim.Config, faults []sim.Fault, file string, trace io.Writer) (*sim.Result, error) {
	cfg.Faults, cfg.Trace = faults, true
	r := sim.Run(cfg)
	if err := sim.Print(trace, r.Trace); err != nil {
		return r, err
	}
	if r.Failure != nil {
		return r, status.Errorf(status.Internal, "seed %d violates %s at %v of virtual time: %s; reproduce it with `cairn chaos replay %s`", cfg.Seed, r.Failure.Guarantee, r.Failure.At, r.Failure.Text, ids.ShellWord(file))
	}
	_, err := fmt.Fprintf(trace, "seed %d keeps every guarantee: hash %016x\n", cfg.Seed, r.Hash)
	return r, err
}
