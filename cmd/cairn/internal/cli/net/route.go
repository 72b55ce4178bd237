// This file implements `cairn route`.

package net

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/netplane/agent"
	"github.com/cairnstore/cairn/proto/pb"
)

// Route returns `cairn route`.
func Route(c *command.Cluster) *cobra.Command {
	return command.Group(&cobra.Command{Use: "route", Short: "Manage routes of the storage network"},
		routeAddCommand(c), routeRemoveCommand(c), routeListCommand(c), routeWatchCommand(c))
}

func routeAddCommand(c *command.Cluster) *cobra.Command {
	var r clusterops.AddRoute
	cmd := &cobra.Command{
		Use:   "add --host HOST DESTINATION [via ADDRESS] dev LINK [nexthop …]",
		Short: "Add or replace a persistent static route on a host",
		Example: `  cairn route add --host host-1 10.255.0.9 via 10.101.1.0 dev s1
  cairn route add --host host-1 10.255.0.9 nexthop via 10.101.1.0 dev s1 nexthop via 10.102.1.0 dev s2`,
		Args: cobra.MinimumNArgs(3),
		RunE: func(cmd *cobra.Command, args []string) error {
			if _, err := agent.ParseRoute(args); err != nil {
				return err
			}
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				r.Route = strings.Join(args, " ")
				return clusterops.Routing(s).AddRoute(ctx, r)
			})
		},
	}
	hostFlag(command.Bind(cmd, &r), &r.Host)
	return command.WithResult(cmd, func(_ context.Context, args []string) (any, error) {
		return map[string]string{"host": r.Host, "route": strings.Join(args, " ")}, nil
	})
}

func hostFlag(cmd *cobra.Command, host *string) {
	cmd.Flags().StringVar(host, "host", "", "host that has the route")
	command.Must(cmd.MarkFlagRequired("host"))
}

func routeRemoveCommand(c *command.Cluster) *cobra.Command {
	var r clusterops.RemoveRoute
	cmd := &cobra.Command{
		Use: "rm --host HOST DESTINATION", Short: "Remove a static route",
		Example: "  cairn route rm --host host-1 10.255.0.9",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if _, err := agent.ParseDestination(args[0]); err != nil {
				return err
			}
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				r.To = args[0]
				return clusterops.Routing(s).RemoveRoute(ctx, r)
			})
		},
	}
	hostFlag(command.Bind(cmd, &r), &r.Host)
	return cmd
}

// routeView is a row of `cairn route ls`.
type routeView struct {
	Host string `json:"host"`
	agent.Route
}

func routeListCommand(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "ls [HOST…]", Short: "List the storage network routes in the hosts' kernels",
		Example: "  cairn route ls host-1",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			reports, err := clusterops.Routing(s).Reports(ctx, args)
			if err != nil {
				return err
			}
			l := out.List("HOST", "TO", "OWNER", "METRIC", "NEXT HOPS")
			for _, r := range reports {
				if r.Network == nil {
					continue
				}
				for _, rt := range r.Network.Routes {
					l.Add(routeView{r.Host, rt}, r.Host, rt.To, rt.Owner, fmt.Sprint(rt.Metric), strings.Join(rt.Hops, ", "))
				}
			}
			return l.End(nil)
		}),
	})
}

const watchRoutesEvery = 250 * time.Millisecond

func routeWatchCommand(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var once bool
	cmd := out.On(&cobra.Command{
		Use: "watch [HOST…]", Short: "Follow the hosts' network events and their causes",
		Example: "  cairn route watch\n  cairn route watch --once -o json host-1",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := c.Connect()
			if err != nil {
				return err
			}
			err = watchRoutes(cmd.Context(), s, args, out.JSON(), once)
			if cerr := s.Meta.Close(); err == nil {
				err = cerr
			}
			return err
		},
	})
	cmd.Flags().BoolVar(&once, "once", false, "print past events and exit")
	return cmd
}

// watchRoutes prints network events until ctx ends. It retries unreachable hosts. A restarted host
// numbers its events from 1 again.
func watchRoutes(ctx context.Context, s *admin.Session, only []string, asJSON, once bool) error {
	last := map[string]uint64{}
	for ; ctx.Err() == nil; linux.Sleep(ctx, watchRoutesEvery) {
		hosts, err := s.Meta.Hosts(ctx)
		if ctx.Err() != nil {
			return nil // interrupted by the user
		}
		if err != nil {
			return err
		}
		var events []agent.Event
		for _, h := range hosts {
			if len(only) > 0 && !slices.Contains(only, h.Host.Name) {
				continue
			}
			var evs []agent.Event
			err := clusterops.Routing(s).Query(ctx, h.Host, &evs, pb.HostControlClient.NetEvents, &pb.NetRequest{After: last[h.Host.Name]})
			if err != nil && once {
				return err
			}
			if n := len(evs); n > 0 {
				last[h.Host.Name] = evs[n-1].Seq
			}
			events = append(events, evs...)
		}
		slices.SortStableFunc(events, func(a, b agent.Event) int { return a.Time.Compare(b.Time) })
		for _, e := range events {
			if asJSON {
				if err := json.NewEncoder(os.Stdout).Encode(e); err != nil {
					return err
				}
				continue
			}
			fmt.Printf("%s  %-10s  #%-5d %s  [%s]\n", e.Time.Format("15:04:05.000"), e.Node, e.Seq, e.What, units.Dash(e.Cause))
		}
		if once {
			break
		}
	}
	return nil
}
