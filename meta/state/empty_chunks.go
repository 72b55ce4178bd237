// This file exempts chunks without data from the accounting. They stay in the chunk map and on their
// stores; see docs/dev/adr/0065-trimmed-chunks-stay.md.

package state

import (
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/runset"
	"github.com/cairnstore/cairn/proto/status"
)

// maxEmptyRuns bounds a volume's record. Beyond it, the shortest runs of empty chunks are charged.
const maxEmptyRuns = 4096

// AllocatedBytes returns the size of a volume's charged chunks, counting one replica.
func AllocatedBytes(v *pb.Volume) uint64 {
	empty := min(runset.Count(v.EmptyRuns), v.ChunkCount) // a purge lowers only ChunkCount
	return (v.ChunkCount - empty) * v.ChunkBytes
}

// metered reports whether a volume's writer should report empty chunks. Writes to them then need the
// metadata service and may be refused, which is worthwhile only for a thin volume under a quota.
func metered(kv KV, v *pb.Volume) bool {
	return v.Tenant != "" && !v.Thick && FormatOf(kv) >= 7 &&
		one[pb.Tenant](kv, key(tTenant, v.Tenant)).GetPhysicalQuotaBytes() > 0
}

// ignoresCharges reports whether a host would write to an empty chunk without having it charged.
func ignoresCharges(h *pb.Host) bool { return !HasFeature(h, FeatureEmptyChunks) }

// chargeChunks may leave empty chunks charged. The writer learns the outcome from the result.
func (a *apply) chargeChunks(op *pb.ChargeChunks) (*pb.Result, error) {
	v, err := a.current(op.VolumeId, op.Epoch)
	if err != nil {
		return nil, err
	}
	if n := len(op.Empty) + len(op.Wanted) + len(op.Filled); n > MaxIndices {
		return nil, status.Errorf(status.Invalid, "cannot charge %d chunks at once: the limit is %d", n, MaxIndices)
	}
	if op.Sequence <= v.ChargeSequence { // its empty chunks may have data by now
		return nil, status.Errorf(status.Conflict, "a later request has changed which chunks of volume %s are charged", v.Name)
	}
	empty, before := runset.Decode(v.EmptyRuns), placed(v)
	if len(op.Empty) > 0 && metered(a.kv, v) && !slices.ContainsFunc(Hosts(a.kv), ignoresCharges) {
		for _, c := range op.Empty {
			if have := ChunkAt(a.kv, v.Id, c.Index); have != nil && have.Id == c.Id && !isHeader(v, c.Index) {
				empty = empty.Add(c.Index)
			}
		}
	}
	v.EmptyRuns, v.ChargeSequence = empty.Encode(), op.Sequence
	markCharged(v, slices.Concat(op.Wanted, op.Filled))
	if len(op.Wanted) > 0 {
		if err := a.checkChunkRoom(v, max(placed(v), before)-before); err != nil {
			return nil, err
		}
	}
	put(a.kv, key(tVolume, v.Id), v)
	return &pb.Result{Volume: v}, nil
}

// markCharged takes chunks off a volume's list of empty ones, and bounds that list. It must also be
// called for chunks that leave the map.
func markCharged(v *pb.Volume, chunks []*pb.Chunk) {
	empty := runset.Decode(v.EmptyRuns)
	for _, c := range chunks {
		empty = empty.Remove(c.Index)
	}
	v.EmptyRuns = empty.Longest(maxEmptyRuns).Encode()
}

// chargeForOlderWriter charges all chunks of a volume if its next writer ignores charges.
func (a *apply) chargeForOlderWriter(v *pb.Volume, writer string) {
	if len(v.EmptyRuns) > 0 && ignoresCharges(HostByName(a.kv, writer)) {
		v.EmptyRuns = nil
	}
}

// ChunksWanted returns the volume for which a command asks for chunks to write to, and their number.
// Both are 0 for any other command.
func ChunksWanted(cmd *pb.Command) (volume uint64, chunks int) {
	if op := cmd.GetChargeChunks(); len(op.GetWanted()) > 0 {
		return op.VolumeId, len(op.Wanted)
	}
	return cmd.GetAllocate().GetVolumeId(), len(cmd.GetAllocate().GetIndices())
}
