package host

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"path/filepath"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/netplane/agent"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// startNetwork configures this host's part of the storage network, if cairn manages it, and starts
// monitoring the paths to other hosts. Connections on a network plane use that plane's local
// address.
func (h *Host) startNetwork() (err error) {
	n := h.cfg.Network
	if n.Topology != "" {
		if h.net, err = agent.Start(agent.Config{Dir: filepath.Join(h.cfg.Dir, "network"), Topology: n.Top, Node: n.Node, Log: h.log, Retries: h.retries}); err != nil {
			return fmt.Errorf("storage network: %w", err)
		}
		h.cleanups = append(h.cleanups, h.net.Close)
	}
	link.PreferSource(h.cfg.Data)
	cfg := link.PathsConfig{Log: h.log, Names: n.Names, Single: !config.IsLoopback(h.cfg.Data)}
	if h.net != nil {
		cfg.Observe = func(s link.PathState) {
			was := "is up"
			if !s.Alive {
				was = "is down"
			}
			h.net.Note(fmt.Sprintf("path %s to %s %s", s.Name, s.Remote, was), "")
		}
	}
	if own := link.SplitAddrs(h.cfg.Data); len(own) > 1 {
		for _, a := range own {
			ap, err := netip.ParseAddrPort(a)
			if err != nil { // a host name: let the kernel choose all source addresses
				cfg.Locals = nil
				break
			}
			cfg.Locals = append(cfg.Locals, ap.Addr())
		}
	}
	h.paths = link.NewPaths(cfg)
	h.cleanups = append(h.cleanups, h.paths.Close)
	return nil
}

const (
	peersEvery = 5 * time.Second
	// peersEverySingle applies to a host with a single address, which has no path to choose. A new host
	// probes the others at once.
	peersEverySingle = time.Minute
	maxPeers         = 64 // the most peers that are probed without being dialed
)

// watchPeers probes the paths to other hosts in advance, so that a dial can pick the best path and
// `cairn status` can show failed ones and wrong MTUs.
func (h *Host) watchPeers(ctx context.Context) {
	if config.IsLoopback(h.cfg.Data) {
		return
	}
	backoff := retry.Backoff{First: time.Second, Max: peersEvery}
	if len(link.SplitAddrs(h.cfg.Data)) == 1 {
		backoff.Max = peersEverySingle
	}
	for pause := backoff.First; ; pause = backoff.Next(pause) { // hosts often start together
		if rep, err := h.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}}); err == nil {
			for i, o := range rep.Hosts {
				if i < maxPeers && o.Host.Name != h.cfg.Name {
					h.paths.Watch(o.Host.DataAddr)
				}
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

// NetReport implements pb.HostControlServer.
func (c *control) NetReport(context.Context, *pb.NetRequest) (*pb.NetReply, error) {
	rep := agent.HostReport{Host: c.h.cfg.Name, Paths: []link.PathState{}}
	rep.Paths = append(rep.Paths, c.h.paths.States()...)
	if c.h.net != nil {
		r, err := c.h.net.Report()
		if err != nil {
			c.h.log.Warn("the network report is incomplete", "err", err)
		}
		rep.Network = &r
	}
	return netReply(rep, nil), nil
}

// NetEvents implements pb.HostControlServer.
func (c *control) NetEvents(_ context.Context, r *pb.NetRequest) (*pb.NetReply, error) {
	if c.h.net == nil {
		return netReply(nil, c.noNetwork()), nil
	}
	return netReply(c.h.net.Events(r.After), nil), nil
}

func (c *control) noNetwork() error {
	return status.Errorf(status.Unsupported, "host %s does not manage its network: add a [network] section to its configuration", c.h.cfg.Name)
}

// AddRoute implements pb.HostControlServer.
func (c *control) AddRoute(_ context.Context, r *pb.RouteRequest) (*pb.HostReply, error) {
	if c.h.net == nil {
		return reply(c.noNetwork()), nil
	}
	route, err := agent.ParseRoute([]string{r.Route})
	if err == nil {
		err = c.h.net.AddRoute(route)
	}
	return reply(err), nil
}

// RemoveRoute implements pb.HostControlServer.
func (c *control) RemoveRoute(_ context.Context, r *pb.RouteRequest) (*pb.HostReply, error) {
	if c.h.net == nil {
		return reply(c.noNetwork()), nil
	}
	to, err := agent.ParseDestination(r.Route)
	if err == nil {
		err = c.h.net.RemoveRoute(to)
	}
	return reply(err), nil
}

func netReply(v any, err error) *pb.NetReply {
	if err != nil {
		return &pb.NetReply{Status: uint32(status.Of(err)), Detail: err.Error()}
	}
	b, err := json.Marshal(v)
	if err != nil {
		return &pb.NetReply{Status: uint32(status.Internal), Detail: err.Error()}
	}
	return &pb.NetReply{Json: b}
}
