// This file decides who may use NBD over TCP.
//
// Release 1.2.0 admits everybody if no client is listed, and has no other way to say so. Such a
// configuration therefore keeps that meaning for as long as the cluster can be rolled back.

package host

import (
	"os"
	"path/filepath"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	nbdserver "github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/proto/pb"
)

// anyClientVersion is the first state version whose releases all know config.AnyNBDClient.
const anyClientVersion = 9

// listedFile, in the host's directory, says that the host has run with a list of named clients. If the
// list is empty then, its last client was removed.
const listedFile = "nbd-clients-listed"

// noteNBDClients must precede the calls of allowNBD.
func (h *Host) noteNBDClients() {
	path := filepath.Join(h.cfg.Dir, listedFile)
	_, err := os.Stat(path)
	if h.listedClients = err == nil; h.listedClients || len(h.cfg.NBDTCP.Clients) == 0 || h.cfg.ListsAnyNBDClient() {
		return
	}
	if err := os.WriteFile(path, nil, 0o644); err != nil {
		h.log.Warn("cannot record that NBD clients are listed", "err", err)
	}
}

func (h *Host) mayRollBack() bool {
	version := h.stateVersion.Load()
	return version > 0 && version < anyClientVersion
}

func (h *Host) admitsUnlisted() bool {
	return len(h.cfg.NBDTCP.Clients) == 0 && !h.listedClients && h.mayRollBack()
}

// allowNBD is the access rule of a host that serves NBD over TCP.
func (h *Host) allowNBD(who nbdserver.Identity, export string) nbdserver.Access {
	if h.admitsUnlisted() {
		return nbdserver.AccessFull
	}
	return h.cfg.NBDServer.Allow(who, export)
}

// nbdClientTroubles reports a lost record of clients, and a list of clients that is empty or prevents a rollback.
func (h *Host) nbdClientTroubles() []*pb.Retry {
	switch {
	case h.cfg.NBDTCP == nil:
	case h.bindings.Lost() != nil:
		return []*pb.Retry{{Kind: health.NBDForgotten, Why: "its record of which client had which volume is lost or outdated"}}
	case h.admitsUnlisted():
		return []*pb.Retry{{Kind: health.NBDUnlisted, Why: config.NoNBDClients}}
	case len(h.cfg.NBDTCP.Clients) == 0:
		return []*pb.Retry{{Kind: health.NBDNobody, Why: config.NoNBDClients}}
	case h.cfg.ListsAnyNBDClient() && h.mayRollBack():
		return []*pb.Retry{{Kind: health.NBDAnybody, Why: `the previous release does not know the NBD client "*"`}}
	}
	return nil
}
