// This file holds back the features of stores that the previous release could not take over.

package host

import (
	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/meta/state"
)

// pastDowngrade reports whether the cluster has state version 7, with which it gets its id.
func (h *Host) pastDowngrade() bool { return h.clusterUUID() != "" }

// ownIndexVersion is the first state version whose releases all open store format 6.
const ownIndexVersion = 8

func (h *Host) allowsOwnIndex() bool { return h.stateVersion.Load() >= ownIndexVersion }

func (h *Host) hasEras() bool { return h.stateVersion.Load() >= state.RevertFormat }

// sized completes the settings for creating a store.
func (h *Host) sized(cfg mount.Config) mount.Config {
	cfg.Fill.Percent, cfg.Eras = h.cfg.FillPercent, h.hasEras()
	return cfg
}

// enableFeatures gives a store the configured fill level, and tells it when the upgrade is finished.
// The previous release would find it overfull, and could not even resync it.
func (h *Host) enableFeatures(s *hostStore) {
	if h.pastDowngrade() {
		s.UpgradeFinished()
	}
	switch {
	case h.cfg.FillPercent == 0:
	case h.cfg.FillPercent == store.DefaultFillPercent || h.pastDowngrade():
		s.SetFill(store.Fill{Percent: h.cfg.FillPercent})
	default:
		h.log.Info("fill_percent takes effect after `cairn upgrade finish`", "store", s.ID().Short())
	}
}
