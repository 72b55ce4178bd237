// This file stores the cluster's random UUID.

package state

import (
	"strings"

	"github.com/cairnstore/cairn/proto/ids"
)

var uuidKey = key(tMeta, "uuid")

// ClusterUUID returns the random id that distinguishes this cluster from others of the same name,
// or "" before state version 7. Every backup includes it.
func ClusterUUID(kv KV) string { return string(kv.Get(uuidKey)) }

// takeUUID sets the cluster's UUID if it has none. The leader proposes one with each version
// upgrade.
func (a *apply) takeUUID(uuid string) {
	if uuid != "" && ClusterUUID(a.kv) == "" {
		a.kv.Set(uuidKey, []byte(uuid))
	}
}

// ofOtherCluster reports whether name has the form id:N.CLUSTER, with another cluster's UUID.
func ofOtherCluster(kv KV, name string) bool {
	if !strings.Contains(name, ".") { // spare the hot path the parsing
		return false
	}
	_, cluster, ok := ids.ParseVolumeID(name)
	return ok && cluster != ClusterUUID(kv)
}
