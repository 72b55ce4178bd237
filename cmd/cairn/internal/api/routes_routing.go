// This file defines the operations on the storage network.

package api

import (
	"context"
	"net/http"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/netplane/agent"
	"github.com/cairnstore/cairn/proto/pb"
)

// HostRoute is a route in a host's kernel.
type HostRoute struct {
	_ struct{} `doc:"a route in a host's kernel"`

	Host string `json:"host" doc:"name of the host"`
	agent.Route
}

// NetworkEvent is a change that a host has seen in the storage network.
type NetworkEvent agent.Event

type ofHost struct {
	Host string `json:"-" query:"host" doc:"return only results for this host"`
}

type networkEventsAfter struct {
	named
	After uint64 `json:"-" query:"after" doc:"return only events with a higher sequence number; a restarted host counts from 1 again"`
}

var seeNetwork = []rpc{hostRPC("NetReport")}

var routingOps = []op{
	get("/network", "network", "Show the storage network's paths between hosts", seeNetwork, fixedCommand[none]("net", "show", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) (*clusterops.Network, error) {
			return clusterops.Routing(s).Show(ctx)
		}),
	get("/routes", "routes", "List the storage network's routes in the hosts' kernels", seeNetwork, withFlags[ofHost]("route ls {Host} -o json"), routes),
	get("/hosts/{name}/network-events", "networkEvents", "List a host's network events with their causes", []rpc{hostRPC("NetEvents")}, withFlags[networkEventsAfter]("route watch {Name} --once -o json"),
		func(ctx context.Context, s *admin.Session, in networkEventsAfter) (events []NetworkEvent, err error) {
			h, err := s.Meta.Host(ctx, in.Name)
			if err == nil {
				err = clusterops.Routing(s).Query(ctx, h.Host, &events, pb.HostControlClient.NetEvents, &pb.NetRequest{After: in.After})
			}
			return events, err
		}),
	mutate(http.MethodPost, "/hosts/{name}/routes", "addRoute", "Add or replace a persistent static route on a host", []rpc{hostRPC("AddRoute")},
		func(in clusterops.AddRoute) []string {
			return append([]string{"route", "add", "--host", in.Host}, strings.Fields(in.Route)...)
		},
		func(ctx context.Context, s *admin.Session, in clusterops.AddRoute) (none, error) {
			if _, err := agent.ParseRoute(strings.Fields(in.Route)); err != nil {
				return none{}, err
			}
			return none{}, clusterops.Routing(s).AddRoute(ctx, in)
		}),
	mutate(http.MethodDelete, "/hosts/{name}/routes", "removeRoute", "Remove a static route from a host", []rpc{hostRPC("RemoveRoute")}, withFlags[clusterops.RemoveRoute]("route rm --host {Host} {To}"),
		func(ctx context.Context, s *admin.Session, in clusterops.RemoveRoute) (none, error) {
			if _, err := agent.ParseDestination(in.To); err != nil {
				return none{}, err
			}
			return none{}, clusterops.Routing(s).RemoveRoute(ctx, in)
		}),
}

func routes(ctx context.Context, s *admin.Session, in ofHost) (out []HostRoute, err error) {
	reports, err := clusterops.Routing(s).Reports(ctx, strings.Fields(in.Host))
	for _, r := range reports {
		if r.Network == nil {
			continue
		}
		for _, route := range r.Network.Routes {
			out = append(out, HostRoute{Host: r.Host, Route: route})
		}
	}
	return out, err
}
