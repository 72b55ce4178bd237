// This file defines the handles by which Kubernetes refers to volumes and snapshots.
//
//	volume     7.CLUSTER
//	snapshot   7.CLUSTER@NAME
//	group      NAME.CLUSTER
//
// 7 is the volume's id, which a cluster never reuses, not even after a restore of its metadata.
// CLUSTER is the cluster's random ID, which such a restore keeps. Early releases have issued
// bare handles without ".CLUSTER".

package csi

import (
	"strconv"

	"github.com/cairnstore/cairn/proto/ids"
)

// handle identifies a volume.
type handle struct {
	volume  uint64
	cluster string // "": a bare handle
}

// parseHandle parses a CSI volume ID.
func parseHandle(s string) (h handle, ok bool) {
	h.volume, h.cluster, ok = ids.ParseVolumeID("id:" + s)
	return h, ok
}

// String returns the CSI volume ID.
func (h handle) String() string { return inCluster(strconv.FormatUint(h.volume, 10), h.cluster) }

// ref returns the name by which cairn finds the volume. No other cluster finds a volume by it,
// unless the handle is bare.
func (h handle) ref() string { return "id:" + h.String() }

// inCluster appends a cluster's ID, if there is one, to a handle.
func inCluster(s, cluster string) string {
	if cluster == "" {
		return s
	}
	return s + "." + cluster
}
