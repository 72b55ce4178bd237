package state

import "github.com/cairnstore/cairn/proto/pb"

// Mark returns the pair that records which volume ids are lost.
//
// Deprecated: Use [Restorer.Marks], which also keeps two restores of one backup from giving out the
// same ids.
func (r *Restorer) Mark() (k, v []byte) {
	lost := r.Marks()[0]
	return lost[0], lost[1]
}

// NeedsCare reports whether a volume has anything to repair.
//
// Deprecated: Use [NeedsMaintenance].
func NeedsCare(kv KV, v *pb.Volume) bool { return NeedsMaintenance(kv, v) }

// Waste records that a store must delete a replica.
//
// Deprecated: The commands that remove a replica record this themselves.
func Waste(kv KV, store []byte, volume, chunk uint64) { addOrphan(kv, store, volume, chunk) }

// HasWaste reports whether a store has yet to delete its replica of a chunk.
//
// Deprecated: Use [HasOrphan].
func HasWaste(kv KV, store []byte, volume, chunk uint64) bool {
	return HasOrphan(kv, store, volume, chunk)
}

// WasteOf returns a bounded number of the replicas that a store must delete.
//
// Deprecated: Use [OrphansOf].
func WasteOf(kv KV, store []byte) []*pb.ChunkCopy { return OrphansOf(kv, store) }
