// This file combines the counters of the NBD server and the vhost-user-blk devices.

package host

import (
	"github.com/cairnstore/cairn/internal/linux"
	nbdserver "github.com/cairnstore/cairn/nbd/server"
)

// exportStats returns the activity and counters of all clients of a volume.
func (h *Host) exportStats(name string) nbdserver.ExportStats {
	x, v := h.nbd.Stats(name), h.vhost.Stats(name)
	x.Connections += v.Connections
	x.InFlight += v.InFlight
	x.InFlightBytes += v.InFlightBytes
	// The two servers have different clocks, so the later error is found by its age.
	kind, at, ago := x.Error, x.ErrorAt, x.ErrorAgo
	if vago := linux.SinceBoot() - v.ErrorAt; v.Errors > 0 && (x.Errors == 0 || vago < ago) {
		kind, at, ago = v.Error, v.ErrorAt, vago
	}
	x.Merge(&v.Stats)
	x.Error, x.ErrorAt, x.ErrorAgo = kind, at, ago
	return x
}

// failedRequests returns a number that changes with the Errors of any volume.
func (h *Host) failedRequests() uint64 { return h.nbd.Failed() + h.vhost.Failed() }
