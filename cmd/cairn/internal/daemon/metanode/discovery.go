// This file lists the cluster's machines for the HTTP service discovery of Prometheus. It needs no
// quorum, and includes machines that are down, because alerts depend on their failing scrapes.

package metanode

import (
	"cmp"
	"context"
	"net"
	"strings"
	"sync"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metrics"
	"github.com/cairnstore/cairn/meta/state"
)

func (m *Node) discoverHosts(context.Context) (machines map[string]string, err error) {
	machines = map[string]string{}
	return machines, m.server().ReadLocal(func(kv state.KV) {
		for _, h := range state.Hosts(kv) {
			machines[h.Name] = scrapeAddr(h.MetricsAddr, h.ControlAddr)
		}
	})
}

// discoverNodes assumes this node's port for a node that has never responded to it.
func (m *Node) discoverNodes() metrics.Discover {
	var mu sync.Mutex // guards known
	known := map[string]string{}
	port := m.Cfg.Metrics[max(0, strings.LastIndexByte(m.Cfg.Metrics, ':')):]
	return func(ctx context.Context) (map[string]string, error) {
		nodes, machines := m.self.Nodes(ctx), map[string]string{}
		mu.Lock()
		defer mu.Unlock()
		for _, n := range nodes {
			name := cmp.Or(n.Name, n.Addr)
			switch last, has := known[name]; {
			case n.Role == "none":
			case n.Format > 0: // it has responded
				machines[name] = scrapeAddr(n.MetricsAddr, n.Addr)
			case has:
				machines[name] = last
			default:
				machines[name] = scrapeAddr(port, n.Addr)
			}
		}
		known = machines
		return machines, nil
	}
}

// scrapeAddr replaces a wildcard in a listening address by the host of the machine's other addresses.
func scrapeAddr(listen, others string) string {
	host, port, err := net.SplitHostPort(listen)
	if err != nil || host != "" && !net.ParseIP(host).IsUnspecified() {
		return listen
	}
	first, _, _ := strings.Cut(others, ",")
	if host, _, err = net.SplitHostPort(first); err != nil {
		return ""
	}
	return net.JoinHostPort(host, port)
}
