// This file keeps a metadata node up while the guests of other machines shut down.

package metanode

import (
	"context"
	"net"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/peers"
	"github.com/cairnstore/cairn/netplane/link"
)

const hostsWait = 3 * time.Second

// ShutdownLimit bounds BeforeShutdown. It is that of a host with the default settings.
func (m *Node) ShutdownLimit() time.Duration { return config.DefaultShutdownLimit }

// BeforeShutdown is called when the node's machine shuts down. It returns when the guests of the hosts
// that shut down at the same time have stopped. On a machine with a host, the host has waited for them.
func (m *Node) BeforeShutdown(ctx context.Context, progress func(string)) {
	ask, cancel := context.WithTimeout(ctx, hostsWait)
	defer cancel()
	hosts, err := m.self.Hosts(ask)
	if err != nil {
		return // without a quorum, the node is of no use to them
	}
	for _, h := range hosts {
		if sameMachine(h.Host.ControlAddr, m.Cfg.API) {
			return
		}
	}
	peers.NewWatch(m.self, hosts, "").Await(ctx, func(hosts []string) {
		progress("waiting for the guests of " + strings.Join(hosts, ", ") + " to stop")
	})
}

// sameMachine reports whether two lists of addresses share an IP address.
func sameMachine(these, those string) bool {
	for _, a := range link.SplitAddrs(these) {
		for _, b := range link.SplitAddrs(those) {
			x, _, _ := net.SplitHostPort(a) // both were checked when they were configured
			y, _, _ := net.SplitHostPort(b)
			if x == y {
				return true
			}
		}
	}
	return false
}
