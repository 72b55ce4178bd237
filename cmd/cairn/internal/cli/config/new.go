// This file implements `cairn config new`.

package config

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
)

func newConfigCommand() *cobra.Command {
	var out output.Flag
	var l config.Layout
	var to string
	cmd := &cobra.Command{
		Use:         "new --machines A,B,C --to DIRECTORY",
		Short:       "Generate the configuration and keys of a new cluster",
		Annotations: command.Creates(),
		Long: `Generate the configuration and keys of a new cluster. For each machine A, DIRECTORY/A contains the
files for /etc/cairn on that machine. Encrypted volumes need volume.key, so keep a copy of it in a
safe place.

Every machine runs a host, and the first three also run metadata nodes. With fewer than three, only
the first does. The store of a single machine may fill most of its disk.

For two machines, --tiebreaker adds a small third one that stores no volumes. All three then run
metadata nodes, volumes get two replicas, and any one machine may fail.

Each configuration file contains its machine's initial key and is readable only by its owner. The
machines replace these keys as soon as the cluster runs, so a configuration file that is stolen
later grants no access.`,
		Example: "  cairn config new --machines 10.0.0.1,10.0.0.2,10.0.0.3 --to cluster\n" +
			"  ssh 10.0.0.1 mv --backup=numbered /etc/cairn/volume.key{,.old} && scp -p cluster/10.0.0.1/* 10.0.0.1:/etc/cairn/\n" +
			"  cairn config new --machines 10.0.0.1,10.0.0.2 --tiebreaker 10.0.0.3 --to cluster",
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if l.Tiebreaker == "" && cmd.Flags().Changed("tiebreaker") {
				return command.Usagef("--tiebreaker is empty: give the address of the third machine")
			}
			machines, err := l.Write(to)
			repeat := command.RepeatOf(cmd.Context())
			text := describeFiles(to, machines)
			if repeat.Unchanged = repeat.IfNotExists && errors.Is(err, fs.ErrExist); repeat.Unchanged {
				text = to + " already exists"
				machines, err = l.Written(to)
			}
			if err != nil {
				return err
			}
			if len(machines) == 2 {
				command.Say("warning: only %s has the metadata, so the cluster stops when it fails; --tiebreaker avoids that", l.Hosts[0])
			}
			return out.Result(map[string]any{"directory": to, "cluster": l.Name, "machines": l.Hosts, "written": machines}, text)
		},
	}
	cmd.Flags().StringSliceVar(&l.Hosts, "machines", nil, "addresses of the machines that store volumes")
	cmd.Flags().StringVar(&l.Tiebreaker, "tiebreaker", "", "with two machines, the address of a third that runs only a metadata node")
	cmd.Flags().StringVar(&to, "to", "", "new directory to write to")
	cmd.Flags().StringVar(&l.Name, "name", "garage", "name of the cluster")
	command.Must(cmd.MarkFlagRequired("machines"))
	command.Must(cmd.MarkFlagRequired("to"))
	return out.On(cmd)
}

// describeFiles says what was written for each machine, and what to do with it.
func describeFiles(to string, machines []config.NewMachine) string {
	var b strings.Builder
	for _, m := range machines {
		daemons := strings.Join(strings.Fields(m.Host+" "+m.MetaNode), " and ")
		if m.Tiebreaker {
			daemons += ", the tiebreaker"
		}
		fmt.Fprintf(&b, "wrote %s for %s: %s\n", filepath.Join(to, m.Address), daemons, strings.Join(m.Files, ", "))
	}
	return b.String() + "copy each machine's files to its " + config.SystemDir + ", and keep a copy of volume.key outside the cluster"
}
