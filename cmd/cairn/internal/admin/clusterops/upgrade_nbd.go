// This file keeps an upgrade and a rollback from locking out clients of NBD over TCP.
//
// A host of release 1.2.0 does not report its list of clients. An upgraded host does, and keeps
// admitting the same clients until the upgrade is finished.

package clusterops

import (
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/status"
)

// reporting returns a host that reports a kind of trouble, or "".
func (u *upgrader) reporting(kind string) string {
	for _, h := range u.cluster.Hosts {
		for _, r := range h.Retries {
			if r.Kind == kind {
				return h.Name
			}
		}
	}
	return ""
}

// checkNBDClientsListed fails if the end of the upgrade would lock clients out.
func (u *upgrader) checkNBDClientsListed() error {
	if host := u.reporting(health.NBDUnlisted); host != "" {
		return status.Errorf(status.Conflict, "host %s will admit no client of NBD over TCP once the upgrade is finished, because %s: %s, and restart the host",
			host, config.NoNBDClients, health.ListNBDClients)
	}
	return nil
}

// checkNBDClientsKnown fails if a rollback would lock clients out, or keep a host from starting.
func (u *upgrader) checkNBDClientsKnown() error {
	if host := u.reporting(health.NBDAnybody); host != "" && u.Rollback {
		return status.Errorf(status.Conflict, `the previous release does not know the NBD client "*" of host %s: remove that [[nbd_tcp.client]], and restart the host`, host)
	}
	return nil
}
