// This file provides the inputs and states of the volume health assessment.

package state

import (
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
)

// The states of pb.VolumeHealth. The leader computes them (meta/leader/health.go).
const (
	Healthy     = "healthy"     // every chunk has all its replicas, and the volume is served where it is attached
	Degraded    = "degraded"    // readable and writable, but with fewer good replicas than configured
	Unavailable = "unavailable" // reads or writes wait or fail, or would if it were attached
)

// chunksScanned is the most chunks that ReplicaSets reads of one volume.
const chunksScanned = 16

// ReplicaSets returns the distinct sets of stores that hold the complete replicas of a volume's
// chunks. A large volume from before state version 6 may have no layout counts yet. For such a
// volume the result is the worst set that its members allow, with as few good stores as possible,
// and is not exact.
func ReplicaSets(kv KV, v *pb.Volume, good func(store []byte) bool) (sets [][][]byte, exact bool) {
	all := &pb.Chunk{}
	for _, m := range v.Members {
		all.Stores = append(all.Stores, m.Store)
	}
	// Most volumes have every chunk on all members. One lookup shows that, and a scan costs more.
	if v.ChunkCount > 0 && u64(kv.Get(key(tLaid, v.Id, layoutKey(all)))) == v.ChunkCount {
		return [][][]byte{all.Stores}, true
	}
	if v.ChunkCount > chunksScanned && kv.Get(key(tLaid, v.Id)) == nil {
		var bad, rest [][]byte
		for _, m := range v.Members {
			if good(m.Store) {
				rest = append(rest, m.Store)
			} else {
				bad = append(bad, m.Store)
			}
		}
		return [][][]byte{slices.Concat(bad, rest)[:min(int(v.Replicas), len(v.Members))]}, false
	}
	for _, l := range layouts(kv, v.Id) {
		sets = append(sets, l.stores)
	}
	return sets, true
}

// WithHealth adds the result of assess to each volume row.
func (r *Rows) WithHealth(assess func(KV, *pb.Volume) *pb.VolumeHealth) *Rows {
	r.assess = assess
	return r
}

// assessed returns a row, with the volume's health if WithHealth was called.
func (r *Rows) assessed(kv KV, row []byte) []byte {
	if r.assess == nil {
		return row
	}
	v := &pb.Volume{}
	decode(row, v)
	return slices.Concat(row, encode(&pb.Volume{Health: r.assess(kv, v)})) // concatenating encoded messages merges them
}
