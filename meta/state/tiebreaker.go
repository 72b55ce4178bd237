// This file records that a cluster has a tiebreaker, which makes two hosts a complete cluster.

package state

var tiebreakerKey = key(tMeta, "tiebreaker")

// HasTiebreaker reports whether one of the metadata nodes is or was a tiebreaker.
func HasTiebreaker(kv KV) bool { return kv.Get(tiebreakerKey) != nil }

func (a *apply) noteTiebreaker() {
	if !HasTiebreaker(a.kv) {
		a.kv.Set(tiebreakerKey, put64(1))
		a.event("the cluster has a tiebreaker: new volumes get 2 replicas until there is a third host")
	}
}

// defaultReplicasIn returns the replica count that a new volume wants if none is given.
func (a *apply) defaultReplicasIn(p pool) uint32 {
	if p.hosts < defaultReplicas && HasTiebreaker(a.kv) {
		return 2
	}
	return defaultReplicas
}
