// This file puts a scratch volume of `cairn bench cluster` on the store that it is to measure.

package leader

import (
	"encoding/hex"
	"slices"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	// BenchKind is the kind of the task that measures a cluster.
	BenchKind = "bench"
	// BenchStoreTag names the store of a volume that such a task owns, in hex. On other volumes it has no effect.
	BenchStoreTag = "bench-store"
)

// storesToMeasure narrows the stores for a volume's new chunks to the one that its tag names.
func storesToMeasure(kv state.KV, v *pb.Volume, stores []StoreView) []StoreView {
	id := v.Tags[BenchStoreTag]
	if id == "" || owningKind(kv, v) != BenchKind {
		return stores
	}
	return slices.DeleteFunc(stores, func(s StoreView) bool { return hex.EncodeToString(s.ID[:]) != id })
}
