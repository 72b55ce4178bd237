package host

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	nbdserver "github.com/cairnstore/cairn/nbd/server"
)

// One host is started with each list of clients in turn.
func TestUnlistedNBDClientsEndWithTheUpgrade(t *testing.T) {
	dir := t.TempDir()
	for i, x := range []struct {
		client  string
		version uint32
		admits  bool
		reports string
	}{
		{"", 0, false, health.NBDNobody},
		{"", 9, false, health.NBDNobody},
		{"*", 9, true, ""},
		{"*", 8, true, health.NBDAnybody},
		{"", 8, true, health.NBDUnlisted},
		{"web", 8, false, ""},
		{"", 8, false, health.NBDNobody},
	} {
		h := &Host{cfg: &config.Host{Dir: dir, NBDTCP: &config.NBDOverTCP{}}}
		if x.client != "" {
			h.cfg.NBDTCP.Clients = []config.NBDClient{{Name: x.client, Volumes: []string{"*"}}}
		}
		h.noteNBDClients()
		h.stateVersion.Store(x.version)
		reports := ""
		for _, r := range h.nbdClientTroubles() {
			reports += r.Kind
		}
		if admits := h.allowNBD(nbdserver.Identity{}, "db") != nbdserver.AccessNone; admits != x.admits || reports != x.reports {
			t.Errorf("start %d, %+v: it admits a stranger: %v, and reports %q", i, x, admits, reports)
		}
	}
}
