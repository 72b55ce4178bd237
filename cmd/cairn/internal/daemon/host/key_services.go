package host

import (
	"context"
	"strings"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
)

// watchServices probes this host's key services, so that a failure is reported before a volume
// needs them.
func (h *Host) watchServices(ctx context.Context) {
	told := ""
	for {
		next := h.services.Look(ctx, time.Now())
		if ctx.Err() != nil || next.IsZero() {
			return
		}
		var whys []string
		for _, t := range h.services.Troubles() {
			whys = append(whys, t.Why)
		}
		if now := strings.Join(whys, "; "); now != told {
			if told = now; now != "" {
				h.log.Warn("key services are unreachable: encrypted volumes may not be served on this host", "err", now)
			} else {
				h.log.Info("all key services are reachable again")
			}
		}
		if linux.Sleep(ctx, time.Until(next)) != nil {
			return
		}
	}
}
