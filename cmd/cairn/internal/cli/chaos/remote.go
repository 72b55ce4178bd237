// This file supports chaos runs against an existing cluster: consent, the remote agent, and labs.

package chaos

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/netlab"
	"github.com/cairnstore/cairn/chaos/storm/remote"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/status"
)

func chaosAllowCommand() *cobra.Command {
	var span time.Duration
	var end bool
	cmd := &cobra.Command{
		Use: "allow --for TIME | --end", Short: "Temporarily allow chaos runs to inject faults on this machine", Args: cobra.NoArgs,
		Long: `Allow "cairn chaos run --machines" to inject faults on this machine. Such a run kills, pauses and
restarts the machine's host and metadata node, and disrupts traffic on cairn's ports. It never
touches a disk. The faults affect all users of the cluster.

The consent ends when the time expires, with --end, or when the machine reboots. Any active faults
are then undone.`,
		Example: "  cairn chaos allow --for 1h\n  cairn chaos allow --end",
		RunE: func(*cobra.Command, []string) error {
			if end {
				return remote.Forbid()
			}
			until := time.Now().Add(span)
			if err := remote.Allow(until); err != nil {
				return err
			}
			fmt.Printf("chaos runs may inject faults on this machine until %s\n", units.Time(until.UnixNano()))
			return nil
		},
	}
	units.SpanVar(cmd.Flags(), &span, "for", 0, "duration of the consent")
	cmd.Flags().BoolVar(&end, "end", false, "withdraw the consent now")
	cmd.MarkFlagsOneRequired("for", "end")
	cmd.MarkFlagsMutuallyExclusive("for", "end")
	return cmd
}

// chaosAgentCommand is the agent that a chaos run starts on each remote machine.
func chaosAgentCommand() *cobra.Command {
	return &cobra.Command{
		Use: "agent", Hidden: true, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			signal.Ignore(syscall.SIGHUP, syscall.SIGPIPE) // active faults must be undone even if the run has disconnected
			return remote.Serve(cmd.Context(), os.Stdin, os.Stdout, describeNode)
		},
	}
}

// describeNode reads a node's configuration.
func describeNode(n *remote.Node) error {
	var addrs []string
	if n.Kind == fault.KindHost {
		c, err := config.LoadHost(n.Config)
		if err != nil {
			return err
		}
		n.Name, n.Cluster, n.NBD, addrs = c.Name, c.Cluster, c.NBD, []string{c.Data, c.Control, c.Guard}
	} else {
		c, err := config.LoadMetaNode(n.Config)
		if err != nil {
			return err
		}
		n.Name, n.Cluster, addrs = c.ID, c.Cluster, []string{c.API, c.Raft}
	}
	for _, a := range link.SplitAddrs(strings.Join(addrs, ",")) {
		_, service, _ := net.SplitHostPort(a) // validated when the configuration was loaded
		if port, err := net.LookupPort("tcp", service); err == nil && port != 0 {
			n.Ports = append(n.Ports, port)
		}
	}
	return nil
}

// labMachines returns the nodes of the lab that runs in dir.
func labMachines(ctx context.Context, dir string) (*remote.Config, error) {
	exe, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cfg := &remote.Config{Via: []string{exe, "net", "lab", "exec", "--dir", dir}}
	for kind, names := range map[string]*[]string{fault.KindHost: &cfg.Machines, fault.KindSpine: &cfg.Spines} {
		for {
			name := fmt.Sprintf("%s-%d", kind, len(*names)+1)
			_, _, err := netlab.Enter(ctx, dir, name)
			if errors.Is(err, status.NotFound) {
				break
			}
			if err != nil {
				return nil, err
			}
			*names = append(*names, name)
		}
	}
	return cfg, nil
}

// labConsentFor is longer than any lab runs.
const labConsentFor = 365 * 24 * time.Hour

// serveLab supervises a lab's cluster until ctx ends. A lab exists for fault injection, so all its
// nodes consent to chaos runs.
func serveLab(ctx context.Context, l *netlab.Lab, c *netlab.Cluster) (err error) {
	onAll := func(f func() error) (err error) {
		for _, n := range l.Topology.Nodes {
			err = errors.Join(err, l.In(n.Name, f))
		}
		return err
	}
	defer func() { err = errors.Join(err, onAll(remote.Forbid)) }()
	if err := onAll(func() error { return remote.Allow(time.Now().Add(labConsentFor)) }); err != nil {
		return err
	}
	ctx, end := context.WithCancel(ctx)
	supervised := make(chan error)
	go func() {
		err := c.Supervise(ctx)
		end()
		supervised <- err
	}()
	err = l.Serve(ctx, c)
	end()
	return errors.Join(err, <-supervised)
}
