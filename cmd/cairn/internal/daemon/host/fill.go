// This file holds back the capacity features that the previous release could not take over.

package host

import (
	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/chunk/store"
)

// pastDowngrade reports whether the cluster has state version 7, with which it gets its id.
func (h *Host) pastDowngrade() bool { return h.clusterUUID() != "" }

// sized completes the settings for creating a store.
func (h *Host) sized(cfg mount.Config) mount.Config {
	if h.pastDowngrade() {
		cfg.Large, cfg.Fill.Percent = true, h.cfg.FillPercent
	}
	return cfg
}

// applyFill gives a store the configured fill level. The previous release would find it overfull, and
// could not even resync it.
func (h *Host) applyFill(s *hostStore) {
	switch {
	case h.cfg.FillPercent <= store.DefaultFillPercent:
	case h.pastDowngrade():
		s.SetFill(store.Fill{Percent: h.cfg.FillPercent})
	default:
		h.log.Info("fill_percent takes effect after `cairn upgrade finish`", "store", s.ID().Short())
	}
}
