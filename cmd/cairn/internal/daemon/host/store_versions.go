// This file chooses the formats of stores by the cluster's state version.

package host

import (
	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/meta/state"
)

// ownIndexVersion is the first state version whose releases all open store format 6.
const ownIndexVersion = 8

func (h *Host) allowsOwnIndex() bool { return h.stateVersion.Load() >= ownIndexVersion }

func (h *Host) hasEras() bool { return h.stateVersion.Load() >= state.RevertFormat }

// sized completes the settings for creating a store.
func (h *Host) sized(cfg mount.Config) mount.Config {
	cfg.Fill.Percent, cfg.Eras = h.cfg.FillPercent, h.hasEras()
	return cfg
}
