// Package host implements `cairn host`, and `cairn guard`, which runs a host's fencing agent.
package host

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/closer"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/drive"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/host"
)

// Command returns `cairn host`.
func Command(c *command.Cluster) *cobra.Command {
	cmd := &cobra.Command{Use: "host", Short: "Manage hosts, which store data, serve volumes and run VMs"}
	var file string
	run := &cobra.Command{
		Use:     "run --config FILE",
		Short:   "Run the host daemon",
		Example: "  cairn host run --config /etc/cairn/host.toml",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return runHost(cmd.Context(), file) },
	}
	run.Flags().StringVar(&file, "config", "", "configuration file")
	command.Must(run.MarkFlagRequired("config"))
	cmd.AddCommand(run, hostListCommand(c), hostDevicesCommand(c), hostShowCommand(c), hostHereCommand(), hostDrainCommand(c), hostMaintenanceCommand(c), hostResumeCommand(c), hostLostCommand(c), hostRemoveCommand(c), hostBanCommand(c), hostWitnessesCommand(c), hostTokenCommand(c), hostJoinCommand(),
		command.Alias("add", "cairn host join", hostJoinCommand()), hostSetAddressCommand())
	return cmd
}

// runHost runs the host daemon: under systemd as a child process, and otherwise in this one.
func runHost(ctx context.Context, file string) error {
	parent, relay := closer.Parent(), command.Relay(command.Log(""))
	if parent != nil || relay == nil {
		return serveHost(ctx, file, parent)
	}
	err := closer.RunChild(ctx, relay)
	exit, failed := errors.AsType[*exec.ExitError](err)
	switch {
	case !failed:
		return err
	case exit.Exited(): // it has printed its error
		return command.ExitError{Code: exit.ExitCode()}
	case ctx.Err() != nil && exit.Sys().(syscall.WaitStatus).Signal() == syscall.SIGTERM: // before it could handle the signal
		return nil
	}
	return fmt.Errorf("the host has died: %w", err)
}

// serveHost runs the host daemon until ctx ends.
func serveHost(ctx context.Context, file string, parent io.Writer) (err error) {
	files, unguarded := closer.Start()
	defer func() {
		if parent == nil { // the parent relies on the closer, and even an abandoned probe can keep this process from ending
			err = errors.Join(err, files.Stop())
		}
	}()
	cfg, err := config.LoadHost(file)
	if err != nil {
		return err
	}
	log := command.Log(cfg.LogFormat)
	if unguarded != nil {
		log.Warn("if this process is killed while a disk hangs, it will block the next one", "err", unguarded)
	}
	command.WarnUnreachable(log, cfg.OnLoopback())
	startup := command.StartingBelow(parent, log)
	cfg.Smartctl = drive.Smartctl()
	h, err := host.Start(ctx, cfg, log)
	if err != nil {
		return startup.Result(ctx, err)
	}
	startup.Ready()
	<-ctx.Done()
	startup.Stopping(h)
	if err = h.Close(); err != nil {
		files = nil // it stays, because a hung disk may keep this process from ending
	}
	return err
}

// Guard returns `cairn guard`.
func Guard() *cobra.Command {
	cmd := &cobra.Command{Use: "guard", Short: "Fencing agent: stops a VM from running on two hosts"}
	var file string
	run := &cobra.Command{
		Use:     "run --config FILE",
		Short:   "Run the fencing agent of a host",
		Example: "  cairn guard run --config /etc/cairn/host.toml",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, err := config.LoadHost(file)
			if err != nil {
				return err
			}
			log := command.Log(cfg.LogFormat)
			command.WarnUnreachable(log, cfg.OnLoopback())
			startup := command.Starting(log)
			if cfg.Guard == "" { // to systemd, an exit before the end of the start is a failure
				startup.Done("not configured")
			}
			return host.Guard(cmd.Context(), cfg, log, startup.Ready)
		},
	}
	run.Flags().StringVar(&file, "config", "", "configuration file of the host")
	command.Must(run.MarkFlagRequired("config"))
	cmd.AddCommand(run)
	return cmd
}
