// Package config implements `cairn config`, which generates and validates configuration files.
package config

import (
	"fmt"
	"io/fs"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/docs/samples"
	"github.com/cairnstore/cairn/proto/status"
)

// Command returns `cairn config`.
func Command() *cobra.Command {
	var here bool
	var out output.Flag
	check := &cobra.Command{
		Use:   "check FILE",
		Short: "Validate a configuration file",
		Long: "Validate the configuration file of a metadata node, a host or a storage network. Problems that only\n" +
			"prevent this machine from using the file are reported as warnings, or as errors with --here.",
		Example: "  cairn config check /etc/cairn/host.toml\n  cairn config check --here /etc/cairn/host.toml",
		Args:    cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			kind, err := config.KindOf(args[0])
			if err != nil {
				return err
			}
			problems, err := kind.Load(args[0])
			if err != nil {
				return err
			}
			text := fmt.Sprintf("%s cannot be used on this machine: %s", args[0], strings.Join(problems, "; "))
			if here && len(problems) > 0 {
				return status.Errorf(status.Conflict, "%s", text)
			}
			v := map[string]any{"file": args[0], "kind": kind.What, "problems": append([]string{}, problems...)}
			if err := out.Result(v, fmt.Sprintf("%s: a valid %s", args[0], kind.What)); err != nil {
				return err
			}
			if len(problems) > 0 {
				command.Say("%s", text)
			}
			return nil
		},
	}
	check.Flags().BoolVar(&here, "here", false, "also fail if this machine lacks a configured address, or a disk is missing, foreign or too small")
	c := &cobra.Command{Use: "config", Short: "Create and validate configuration files"}
	c.AddCommand(sampleCommand(), newConfigCommand(), command.Alias("create", "cairn config new", newConfigCommand()))
	c.AddCommand(out.On(check), command.WithFile(&cobra.Command{
		Use:         "key FILE",
		Short:       "Generate an encryption key file",
		Annotations: command.Creates(),
		Long: "Generate an encryption key file, which wraps the keys of encrypted volumes. Copy it to every host\n" +
			"that serves such volumes, and add it to the host's configuration as a [[key]].\n" +
			"\nKeep a copy in a safe place. Without this file, the encrypted volumes are lost.",
		Example: "  cairn config key /etc/cairn/volume.key",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return newKeyFile(args[0], command.RepeatOf(cmd.Context()))
		},
	}))
	return c
}

func newKeyFile(path string, repeat *admin.Repeat) error {
	if _, err := os.Lstat(path); err != nil || !repeat.IfNotExists {
		return vault.NewFile(path)
	}
	if _, err := vault.New([]vault.Key{{Name: vault.Default, File: path}}).Export(vault.Default); err != nil {
		return status.Errorf(status.Conflict, "%s already exists, but is not a usable key: %v", path, err)
	}
	repeat.Unchanged = true
	return nil
}

// sampleNames returns the names of the files in docs/samples.
func sampleNames() []string {
	names, err := fs.Glob(samples.Files, "*")
	command.Must(err) // the pattern is valid
	return names
}

func sampleCommand() *cobra.Command {
	var out output.Flag
	var machines []string
	var this, to string
	cmd := &cobra.Command{
		Use:   "sample [NAME]",
		Short: "Print a sample configuration, systemd unit, alert rules or dashboard",
		Long: "Print a sample file. Without NAME, list the samples.\n" +
			"\nIn a cluster of three machines, each machine needs a meta.toml and a host.toml with its own name " +
			"and\naddresses. --machines and --this fill these in.",
		Example: "  cairn config sample\n  cairn config sample host.toml --to /etc/cairn/host.toml\n  cairn config check /etc/cairn/host.toml\n" +
			"  cairn config sample meta.toml --machines 10.0.0.1,10.0.0.2,10.0.0.3 --this 10.0.0.2 --to /etc/cairn/meta.toml",
		Args:      cobra.MaximumNArgs(1),
		ValidArgs: sampleNames(),
		RunE: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return out.Result(sampleNames(), strings.Join(sampleNames(), "\n"))
			}
			b, err := samples.Files.ReadFile(args[0])
			if err != nil {
				return command.Usagef("there is no sample %q; the samples are %s", args[0], strings.Join(sampleNames(), ", "))
			}
			text := string(b)
			if len(machines) > 0 || this != "" {
				if text, err = config.ForMachine(text, machines, this); err != nil {
					return err
				}
			}
			if to == "" && out.JSON() {
				return out.Show(map[string]string{"name": args[0], "text": text}, nil, nil)
			}
			if err := config.WriteSample(to, text); err != nil {
				return err
			}
			return out.Result(map[string]string{"name": args[0], "file": to}, "")
		},
	}
	cmd.Flags().StringSliceVar(&machines, "machines", nil, "addresses of the machines, which replace "+strings.Join(config.SampleMachines, ", "))
	cmd.Flags().StringVar(&this, "this", "", "address of the machine that the file is for")
	cmd.Flags().StringVar(&to, "to", "", "new file to write, readable only by its owner because it may later hold a join token")
	return out.On(cmd)
}
