package state

// uuidFormat is the state version from which on a cluster has a random id.
const uuidFormat = 7

var uuidKey = key(tMeta, "uuid")

// ClusterUUID returns the random id that tells this cluster from others of the same name;
// "" before state version 7. It is part of every backup.
func ClusterUUID(kv KV) string { return string(kv.Get(uuidKey)) }

// takeUUID gives the cluster its id, once. The leader offers one with each new version.
func (a *apply) takeUUID(uuid string) {
	if uuid != "" && FormatOf(a.kv) >= uuidFormat && ClusterUUID(a.kv) == "" {
		a.kv.Set(uuidKey, []byte(uuid))
	}
}
