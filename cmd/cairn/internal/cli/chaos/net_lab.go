// This file implements `cairn net lab`.

package chaos

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/netlab"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/netplane/topology"
)

const labWait = 60 * time.Second

// NetLab returns `cairn net lab`. The function dir returns the lab's directory.
func NetLab(dir func() string) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "lab",
		Short: "Run a simulated leaf-spine network with a cluster, for fault testing",
		Long: `Run a leaf-spine network of network namespaces on this machine, with a real cairn cluster in it.
Requires root, BIRD and nft.

--dir selects the lab's directory; each directory holds one lab. The lab changes nothing outside
that directory and leaves nothing running when it ends. It restarts any host or metadata node that
exits. To run a scenario against a lab, use "cairn chaos run --lab DIR".`,
		Example: `  cairn net lab up --dir /tmp/lab   # keep this running in one terminal
  cairn net lab exec --dir /tmp/lab host-1 cairn volume create v --size 1G
  cairn net lab exec --dir /tmp/lab host-1 cairn volume attach v --host host-1
  cairn net lab drop-data --dir /tmp/lab spine-1
  cairn net lab exec --dir /tmp/lab host-1 cairn status
  cairn net lab heal --dir /tmp/lab all`,
	}
	cmd.AddCommand(labUpCommand(dir), labExecCommand(dir))
	for _, d := range []struct{ do, short string }{
		{"cut", "Take down a link (host-1:spine-1), or all links of a spine or host"},
		{"silence", "Make a spine drop all packets while its links stay up"},
		{"drop-data", "Make a spine silently drop forwarded traffic while routing still works"},
		{"narrow", "Make a spine drop packets larger than 1400 bytes, like an MTU mismatch"},
		{"heal", "Undo the faults on a link, a spine, a host, or all of them"},
	} {
		cmd.AddCommand(&cobra.Command{
			Use: d.do + " PART", Short: d.short, Example: "  cairn net lab " + d.do + " --dir /tmp/lab spine-1",
			Args: cobra.ExactArgs(1),
			RunE: func(cmd *cobra.Command, args []string) error {
				return netlab.Ask(cmd.Context(), dir(), d.do, args[0])
			},
		})
	}
	return cmd
}

func labUpCommand(dir func() string) *cobra.Command {
	var cfg netlab.Config
	var protocol string
	var empty, verbose bool
	cmd := &cobra.Command{
		Use: "up", Short: "Start a lab and its cluster, until Ctrl-C",
		Example: "  cairn net lab up --dir /tmp/lab --spines 2 --hosts 4",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg.Dir, cfg.Protocol, cfg.Bare = dir(), topology.Protocol(protocol), !empty
			if verbose {
				cfg.Log = slog.New(slog.NewTextHandler(os.Stderr, nil))
			}
			return labUp(cmd.Context(), cfg)
		},
	}
	f := cmd.Flags()
	f.IntVar(&cfg.Spines, "spines", 2, "number of spines, 1 to 4")
	f.IntVar(&cfg.Hosts, "hosts", 4, "number of hosts, 2 to 8")
	f.StringVar(&protocol, "protocol", "bgp", "routing protocol: bgp, ospf, rip or static")
	f.IntVar(&cfg.MTU, "mtu", 0, "MTU of all links, in bytes (default 1500)")
	f.BoolVar(&cfg.NoBFD, "no-bfd", false, "disable BFD, and detect dead neighbors only by the protocol's timers")
	f.BoolVar(&empty, "no-cluster", false, "start only the network, without a cluster")
	f.BoolVar(&verbose, "verbose", false, "print the logs of the routing daemons")
	return cmd
}

func labUp(ctx context.Context, cfg netlab.Config) (err error) {
	began := time.Now()
	cfg.Ready = func() {
		fmt.Printf("the lab is ready: %s, %s in %s (%.1f s)\n", units.Count(cfg.Spines, "spine"), units.Count(cfg.Hosts, "host"), cfg.Dir, time.Since(began).Seconds())
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return fmt.Errorf("cannot create the lab's directory: %w", err)
	}
	lock, err := linux.LockFile(cfg.Dir + "/lock")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	l, err := netlab.New(cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	var cluster *netlab.Cluster
	if cfg.Bare {
		exe, err := os.Executable()
		if err != nil {
			return err
		}
		if cluster, err = l.StartCluster(ctx, exe); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, cluster.Close()) }()
	}
	wait, cancel := context.WithTimeout(ctx, labWait)
	defer cancel()
	if _, err := l.Converged(wait); err != nil {
		return err
	}
	if cluster == nil {
		return l.Serve(ctx, nil)
	}
	return serveLab(ctx, l, cluster)
}

func labExecCommand(dir func() string) *cobra.Command {
	cmd := &cobra.Command{
		Use: "exec NODE COMMAND…", Short: "Run a command on a lab node, with CAIRN_META set to the lab's cluster",
		Example: "  cairn net lab exec --dir /tmp/lab host-1 ip route\n  cairn net lab exec --dir /tmp/lab host-1 cairn net show",
		Args:    cobra.MinimumNArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			ns, meta, err := netlab.Enter(cmd.Context(), dir(), args[0])
			if err != nil {
				return err
			}
			bin, err := exec.LookPath(args[1])
			if args[1] == "cairn" { // use this binary
				bin, err = os.Executable()
			}
			if err != nil {
				return err
			}
			fd, err := unix.Open(ns, unix.O_RDONLY|unix.O_CLOEXEC, 0)
			if err != nil {
				return fmt.Errorf("cannot open the node's namespace: %w", err)
			}
			runtime.LockOSThread() // this thread enters the namespace and calls exec
			if err := unix.Setns(fd, unix.CLONE_NEWNET); err != nil {
				return fmt.Errorf("cannot enter the node's namespace: %w", err)
			}
			return syscall.Exec(bin, args[1:], append(os.Environ(), "CAIRN_META="+meta, "CAIRN_DIR="))
		},
	}
	cmd.Flags().SetInterspersed(false) // flags after NODE belong to the command
	return cmd
}
