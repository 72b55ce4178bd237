// This file implements `cairn up` and `cairn down`.

package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

// Up returns `cairn up`.
func Up(c *command.Cluster) *cobra.Command {
	var f local.Options
	cmd := &cobra.Command{
		Use:   "up",
		Short: "Run a whole cluster on this machine",
		Long: `Run a whole cluster on this machine, until Ctrl-C or "cairn down". The metadata nodes and hosts run
in one process or, with --processes, in one process each. All data is kept in one directory (--dir),
and the next "cairn up" reuses it.`,
		Example: `  cairn up
  cairn up --dir /srv/cairn --hosts 5
  cairn up --dir /srv/cairn --processes`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			f.Who, f.Say, f.Ready, f.Ending = command.Who(), command.Say, printReady, stopVMs
			return local.Up(cmd.Context(), c.LocalDir(), f)
		},
	}
	fl := cmd.Flags()
	fl.IntVar(&f.Hosts, "hosts", 3, "number of hosts in a new cluster")
	fl.IntVar(&f.Metas, "meta-nodes", 3, "number of metadata nodes in a new cluster: 1, 3 or 5")
	fl.IntVar(&f.Stores, "stores", 1, "number of stores per host in a new cluster, 1 to 64")
	fl.IntVar(&f.Slow, "slow-stores", 0, "number of those stores that form the slow tier, for cold chunks")
	fl.StringVar(&f.StoreSize, "store-size", "64G", "size of each store in a new cluster; stores are sparse files")
	fl.BoolVar(&f.Insecure, "insecure", false, "create a cluster without authentication: anyone who can reach its ports is an administrator")
	fl.BoolVar(&f.Processes, "processes", false, "run each metadata node and host in its own process, and restart it if it dies")
	fl.StringArrayVar(&f.Bridges, "bridge", nil, "bridge on this machine that VMs may use, with --processes; may be repeated")
	return cmd
}

// stopVMs shuts down the VMs of a cluster that is stopping. Without their disks they would hang.
func stopVMs(metaAddrs []string) (err error) {
	s := command.NewSession(metaAddrs, nil, 0)
	defer func() { err = errors.Join(err, s.Meta.Close()) }()
	ctx, cancel := context.WithTimeout(context.Background(), command.Wait)
	defer cancel()
	vms, err := vmops.VMs(s).List(ctx)
	if err != nil {
		return nil // without metadata the VMs are unknown; the hosts are stopped anyway
	}
	var all sync.WaitGroup
	defer all.Wait()
	for _, vm := range vms {
		if vm.Host == "" {
			continue
		}
		all.Go(func() {
			if err := vmops.VMs(s).Stop(ctx, vmops.StopVM{VM: vm.Name, Timeout: new(request.Span(downGrace))}); err != nil {
				command.Say("VM %s: %v", vm.Name, err)
			}
		})
	}
	return nil
}

// printReady announces that the cluster is ready and suggests next steps.
func printReady(up local.Started) {
	fmt.Printf("cairn is ready: %s, %s in %s (%.1f s)\n", units.Count(up.Metas, "metadata node"), units.Count(up.Hosts, "host"), up.Dir, up.Took.Seconds())
	flag := ""
	if up.Dir != local.DefaultDir() {
		flag = " --dir " + ids.ShellWord(up.Dir)
	}
	command.Say("\nNext, in another terminal:\n  cairn%[1]s volume create v --size 1G\n  cairn%[1]s volume attach v\n  "+
		"cairn%[1]s status\n\nOr open the web console:\n  %[2]s\n\nTo stop the cluster, press Ctrl-C or run "+
		"`cairn%[1]s down`. Its data is kept.", flag, up.Console)
}

// downGrace is how long guests get to shut down. The rest of command.Wait is for forcing off those
// that did not.
const downGrace = 15 * time.Second

// Down returns `cairn down`.
func Down(c *command.Cluster) *cobra.Command {
	return &cobra.Command{
		Example:     "  cairn down\n  cairn down --dir /srv/cairn",
		Use:         "down",
		Short:       "Stop a local cluster and keep its data",
		Annotations: command.Acts(),
		Args:        cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			was, err := local.Down(cmd.Context(), c.LocalDir())
			if err == nil && !was {
				command.Say("the cluster in %s is not up", c.LocalDir())
			}
			return err
		},
	}
}
