package gateway

import (
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// secondChunk is the first block of the rig's second chunk.
const secondChunk = 256

// quotaRig has a volume with data in block 0, under a quota of some chunks.
func quotaRig(t *testing.T, wrappedBy string, chunks uint64) (*rig, *Volume) {
	t.Parallel()
	r, tenant := newRig(t, wrappedBy, 7), "t"
	host := state.HostByName(r.meta.kv, "h1")
	host.Features = state.Features()
	r.meta.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: host}}})
	r.setQuota(chunks)
	r.meta.ok(&pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: "v", Tenant: &tenant}}})
	v := r.attach()
	r.write(v, 0, 1)
	return r, v
}

func (r *rig) setQuota(chunks uint64) {
	r.meta.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "t", PhysicalQuotaBytes: chunks << 20}}})
}

func (r *rig) trim(v *Volume, block uint64) {
	r.t.Helper()
	if k := r.do(v, volume.OpTrim, block, nil); k != status.OK {
		r.t.Fatalf("trim of block %d: %v", block, k)
	}
}

func (r *rig) overQuota(v *Volume, block uint64) {
	r.t.Helper()
	if k := r.do(v, volume.OpWrite, block, filled(9)); k != status.NoSpace {
		r.t.Fatalf("write of block %d over the quota: %v", block, k)
	}
	r.expect(v, block, 0)
}

func (r *rig) awaitCharged(chunks uint64) {
	r.t.Helper()
	r.until("the charges are as expected", func() bool { return state.AllocatedBytes(r.volume()) == chunks<<20 })
}

func TestTrimReturnsQuota(t *testing.T) {
	for header, key := range []string{"", "old"} {
		t.Run("key="+key, func(t *testing.T) {
			r, v := quotaRig(t, key, uint64(1+header))
			r.overQuota(v, secondChunk)
			r.trim(v, 0)
			r.awaitCharged(uint64(header))
			r.write(v, secondChunk, 2)
			r.overQuota(v, 0)
			r.trim(v, 0)
			r.restart("old")
			v = r.attach()
			r.overQuota(v, 0)
			r.trim(v, secondChunk)
			r.awaitCharged(uint64(header))
			r.write(v, 0, 3)
			r.expect(v, 0, 3)
			r.overQuota(v, secondChunk)
		})
	}
}

func TestTrimBeforeTheQuotaWasSet(t *testing.T) {
	r, v := quotaRig(t, "", 0)
	r.trim(v, 0)
	r.setQuota(1)
	r.awaitCharged(0)
}

func TestTrimJustBeforeADetachReturnsQuota(t *testing.T) {
	r, v := quotaRig(t, "", 1)
	r.trim(v, 0)
	r.must(r.g.Detach(r.patience(), "v", false))
	r.awaitCharged(0)
}

// A flatten allocates a chunk before it knows that the origin has only stored zeros there.
func TestFlattenThatCopiesNothingReturnsQuota(t *testing.T) {
	r, v := quotaRig(t, "", 4)
	if k := v.do(r.patience(), &volume.Op{Kind: volume.OpWrite, Allocate: true, Len: ids.BlockSize, Data: filled(0)}); k != status.OK {
		t.Fatal(k)
	}
	r.snapshot("empty")
	r.meta.ok(&pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: "v", Snapshot: "empty", Name: "c"}}})
	r.must(r.attachClone().flatten(r.patience()))
	r.until("the clone is charged for nothing", func() bool {
		r.meta.mu.Lock()
		defer r.meta.mu.Unlock()
		c := state.VolumeByName(r.meta.kv, "c")
		return len(c.EmptyRuns) > 0 && state.AllocatedBytes(c) == 0
	})
}

func TestSnapshotKeepsATrimmedChunkCharged(t *testing.T) {
	r, v := quotaRig(t, "", 1)
	r.snapshot("a")
	r.trim(v, 0)
	r.must(r.g.Detach(r.patience(), "v", false))
	r.overQuota(r.attach(), secondChunk)
	r.deleteSnapshot("a")
	r.awaitCharged(0)
}

func TestRefusedWriteEndsADeferredMerge(t *testing.T) {
	r, v := quotaRig(t, "", 2)
	r.meta.ok(&pb.Command{Op: &pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{Volume: "v", SizeBytes: 3 << 20}}})
	for block := range uint64(20) {
		r.write(v, secondChunk+block, 2)
	}
	r.snapshot("a")
	r.trim(v, 0)
	if r.deleteSnapshot("a"); !state.DefersMerge(r.volume()) {
		t.Fatal("the merge was not deferred")
	}
	r.overQuota(v, 2*secondChunk)
	r.awaitCharged(1)
}

func TestWriteAfterALostReplyIsCharged(t *testing.T) {
	r, v := quotaRig(t, "", 1)
	r.inject(faults{applied: func(cmd *pb.Command) error {
		if len(cmd.GetChargeChunks().GetEmpty()) > 0 {
			return status.New(status.Unknown, "the reply is lost")
		}
		return nil
	}})
	r.trim(v, 0)
	r.awaitCharged(0)
	r.write(v, 0, 2)
	r.overQuota(v, secondChunk)
}

// The write is sent while the store's answer, that the chunk is empty, is on its way.
func TestWriteDuringAMeasurementStaysCharged(t *testing.T) {
	r, v := quotaRig(t, "", 0)
	r.trim(v, 0)
	var once atomic.Bool
	written := make(waiter, 1)
	r.inject(faults{reply: func(rep *wire.Reply) {
		if rep.Kind == wire.Stat && len(rep.Digests) == 1 && !once.Swap(true) {
			v.Submit([]*volume.Op{{Kind: volume.OpWrite, Len: uint64(len(filled(2))), Data: filled(2), User: written}})
		}
	}})
	r.setQuota(1)
	r.until("the write is done", func() bool { return len(written) > 0 })
	r.must(r.g.Detach(r.patience(), "v", false))
	if empty := r.volume().EmptyRuns; <-written != status.OK || len(empty) > 0 {
		t.Fatalf("the write failed, or its chunk is not charged: %v", empty)
	}
}

// Restored metadata may list a chunk as empty that has been written since.
func TestAttachChargesAnEmptyChunkThatHasData(t *testing.T) {
	r, _ := quotaRig(t, "", 1)
	r.restart()
	v := r.volume()
	op := &pb.ChargeChunks{VolumeId: v.Id, Epoch: v.Epoch, Sequence: v.ChargeSequence + 1, Empty: state.Chunks(r.meta.kv, v.Id)}
	r.meta.ok(&pb.Command{Op: &pb.Command_ChargeChunks{ChargeChunks: op}})
	r.awaitCharged(0)
	r.expect(r.attach(), 0, 1)
	r.awaitCharged(1)
}
