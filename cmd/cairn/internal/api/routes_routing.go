// This file defines the operations on the storage network.

package api

import (
	"context"
	"net/http"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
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

type newRoute struct {
	named
	Route string `json:"route" sample:"10.255.0.9 via 10.101.1.0 dev s1" doc:"the route as ip-route(8) writes it: DESTINATION [via ADDRESS] dev LINK [nexthop …]"`
}

type oldRoute struct {
	named
	To string `json:"-" query:"to" typical:"true" sample:"10.255.0.9" doc:"destination of the route; required"`
}

type networkEventsAfter struct {
	named
	After uint64 `json:"-" query:"after" doc:"return only events with a higher sequence number; a restarted host counts from 1 again"`
}

var seeNetwork = []rpc{hostRPC("NetReport")}

var routingOps = []op{
	get("/network", "network", "Show the storage network's paths between hosts", seeNetwork, fixedCommand[none]("net", "show", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) (*admin.Network, error) {
			return s.Routing().Show(ctx)
		}),
	get("/routes", "routes", "List the storage network's routes in the hosts' kernels", seeNetwork, withFlags[ofHost]("route ls {Host} -o json"), routes),
	get("/hosts/{name}/network-events", "networkEvents", "List a host's network events with their causes", []rpc{hostRPC("NetEvents")}, withFlags[networkEventsAfter]("route watch {Name} --once -o json"),
		func(ctx context.Context, s *admin.Session, in networkEventsAfter) (events []NetworkEvent, err error) {
			h, err := s.Meta.Host(ctx, in.Name)
			if err == nil {
				err = s.Routing().Query(ctx, h.Host, &events, pb.HostControlClient.NetEvents, &pb.NetRequest{After: in.After})
			}
			return events, err
		}),
	mutate(http.MethodPost, "/hosts/{name}/routes", "addRoute", "Add or replace a persistent static route on a host", []rpc{hostRPC("AddRoute")},
		func(in newRoute) []string {
			return append([]string{"route", "add", "--host", in.Name}, strings.Fields(in.Route)...)
		},
		func(ctx context.Context, s *admin.Session, in newRoute) (none, error) {
			if _, err := agent.ParseRoute(strings.Fields(in.Route)); err != nil {
				return none{}, err
			}
			return none{}, s.Routing().AddRoute(ctx, in.Name, in.Route)
		}),
	mutate(http.MethodDelete, "/hosts/{name}/routes", "removeRoute", "Remove a static route from a host", []rpc{hostRPC("RemoveRoute")}, withFlags[oldRoute]("route rm --host {Name} {To}"),
		func(ctx context.Context, s *admin.Session, in oldRoute) (none, error) {
			if _, err := agent.ParseDestination(in.To); err != nil {
				return none{}, err
			}
			return none{}, s.Routing().RemoveRoute(ctx, in.Name, in.To)
		}),
}

func routes(ctx context.Context, s *admin.Session, in ofHost) (out []HostRoute, err error) {
	reports, err := s.Routing().Reports(ctx, strings.Fields(in.Host))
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
