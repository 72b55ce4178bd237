package state

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements shrinking a volume, and its undo.
//
// A shrink lowers the size and leaves the chunk map unchanged: chunks beyond the end are replicated
// like any others. Undo restores the size. When the undo period ends, the chunks beyond the end are
// removed from the map, and their replicas are recorded as orphans for the stores to delete. Until
// then the volume cannot grow, because the new space would expose the truncated data.
//
// A shrink that discards data must end on a chunk boundary, so that no discarded data remains in a
// retained chunk. For any other shrink the gateway has verified that there are only zeros beyond
// the end.

func (a *apply) shrinkVolume(op *pb.ShrinkVolume) (*pb.Result, error) {
	v := VolumeByID(a.kv, op.VolumeId)
	if v == nil || v.DeletedUnixNs > 0 {
		return nil, status.Errorf(status.NotFound, "there is no volume with id %d", op.VolumeId)
	}
	if v.Epoch != op.Epoch {
		return nil, status.Errorf(status.Fenced, "epoch %d of volume %s has ended (now %d, held by host %q)", op.Epoch, v.Name, v.Epoch, v.HolderHost)
	}
	if err := a.checkOpen(v); err != nil {
		return nil, err
	}
	if err := a.checkNotImage(v, "shrink"); err != nil {
		return nil, err
	}
	if v.Client != "" { // the client would not see the new size, and the last chunk that confirms its reads could be removed
		return nil, status.Errorf(status.Held, "volume %s is in use by %s, which would not see the new size: run `cairn device detach` there, then shrink it", v.Name, v.Client)
	}
	if err := checkSize(op.SizeBytes); err != nil {
		return nil, err
	}
	keep, err := keepNs(op.KeepSeconds)
	if err != nil {
		return nil, err
	}
	if op.SizeBytes >= v.SizeBytes {
		return nil, status.Errorf(status.Invalid, "volume %s has a size of %s: a shrink needs a smaller size", v.Name, ids.FormatSize(v.SizeBytes))
	}
	if op.DiscardTail && op.SizeBytes%v.ChunkBytes != 0 {
		down := op.SizeBytes / v.ChunkBytes * v.ChunkBytes
		sizes := fmt.Sprintf("%dM", (down+v.ChunkBytes)>>20)
		if down > 0 {
			sizes = fmt.Sprintf("%dM or %s", down>>20, sizes)
		}
		return nil, status.Errorf(status.Invalid, "data can be discarded from volume %s only at a chunk boundary: shrink it to %s", v.Name, sizes)
	}
	if err := checkSnapshotsFit(v, op.SizeBytes); err != nil {
		return nil, err
	}
	from := v.SizeBytes
	v.ShrunkFrom = max(v.ShrunkFrom, v.SizeBytes)
	until := max(a.now+a.protectTail(v, op, keep), 1)
	if FormatOf(a.kv) >= 4 { // keep the undo period of an earlier shrink
		until = max(until, v.UndoUnixNs)
	}
	v.SizeBytes, v.UndoUnixNs = op.SizeBytes, until
	v.TailNotRekeyed = v.TailNotRekeyed || v.Rekeying
	v.Revision++ // invalidates earlier views of the volume
	put(a.kv, key(tVolume, v.Id), v)
	a.kv.Set(key(tDue, uint64(v.UndoUnixNs), v.Id), []byte{})
	how := "no data was beyond the new end"
	if op.DiscardTail {
		how = "data beyond the new end is discarded"
	}
	a.event("volume %s shrunk from %s to %s: %s; undo is possible until %s", v.Name, ids.FormatSize(from), ids.FormatSize(v.SizeBytes), how, stamp(v.UndoUnixNs))
	return &pb.Result{Volume: v}, nil
}

// undoable returns the named volume if it has a shrink that can still be undone.
func (a *apply) undoable(name string) (*pb.Volume, error) {
	v, err := a.find(name)
	if err != nil {
		return nil, err
	}
	if v.ShrunkFrom == 0 || v.UndoUnixNs <= a.now {
		return nil, status.Errorf(status.NotFound, "volume %s has no shrink that can be undone", v.Name)
	}
	return v, nil
}

func (a *apply) undoShrink(op *pb.UndoShrink) (*pb.Result, error) {
	v, err := a.undoable(op.Volume)
	if err != nil {
		return nil, err
	}
	if op.Forget {
		if err := a.checkMayForget(v); err != nil {
			return nil, err
		}
		v.UndoUnixNs, v.TailKeptUnixNs = max(a.now, 1), 0
		a.kv.Set(key(tDue, uint64(v.UndoUnixNs), v.Id), []byte{})
		put(a.kv, key(tVolume, v.Id), v)
		a.event("volume %s: its shrink is final", v.Name)
		return &pb.Result{Volume: v}, nil
	}
	old := proto.Clone(v).(*pb.Volume)
	v.SizeBytes, v.ShrunkFrom, v.UndoUnixNs, v.TailKeptUnixNs = v.ShrunkFrom, 0, 0, 0
	if err := a.checkMore(old, v); err != nil {
		return nil, err
	}
	v.Rekeying, v.TailNotRekeyed = v.Rekeying || v.TailNotRekeyed && v.WrappedBy != "", false
	if v.WasPlain { // a rekey does not cover the truncated range
		a.doubtKeys(v)
	}
	v.Revision++
	put(a.kv, key(tVolume, v.Id), v)
	a.event("volume %s: shrink undone, size is %s again", v.Name, ids.FormatSize(v.SizeBytes))
	return &pb.Result{Volume: v}, nil
}

// checkGrow refuses to grow a volume until its truncated chunks are gone. From state version 6 on
// it removes the last batch itself, which saves the caller a retry.
func (a *apply) checkGrow(v *pb.Volume) error {
	switch {
	case v.ShrunkFrom == 0:
		return nil
	case v.UndoUnixNs > a.now:
		return status.Errorf(status.Conflict, "volume %s was shrunk from %s and that can be undone until %s: run `cairn volume undo-shrink %s` "+
			"first, with --forget to make the shrink final instead", v.Name, ids.FormatSize(v.ShrunkFrom), stamp(v.UndoUnixNs), v.Name)
	}
	kind := status.Unavailable
	if FormatOf(a.kv) >= 6 {
		if a.cutSome(v, key(tDue, uint64(v.UndoUnixNs), v.Id)); v.ShrunkFrom == 0 {
			return nil
		}
		kind = status.Conflict // clients do not mistake Conflict for an unknown outcome
	}
	return status.Errorf(kind, "volume %s is still being truncated: retry", v.Name)
}

// cutAgain prepares a rollback to a snapshot that was taken during a shrink that has since been
// undone. It discards the truncated range permanently, which would otherwise reappear when the
// volume grows.
func (a *apply) cutAgain(v *pb.Volume, l *pb.Layer) error {
	if !l.OverCut {
		return nil
	}
	for _, o := range v.Layers {
		if o.State == pb.LayerState_LAYER_STATE_SNAPSHOT && o.SizeBytes > l.SizeBytes {
			return status.Errorf(status.Held, "snapshot %s of volume %s was taken while the volume was shrunk, and snapshot %s contains the "+
				"truncated range: delete snapshot %s before you roll back to %s", l.Name, v.Name, o.Name, o.Name, l.Name)
		}
	}
	if err := a.checkMayCutAgain(v, l); err != nil {
		return err
	}
	v.ShrunkFrom, v.UndoUnixNs = max(v.SizeBytes, l.SizeBytes), max(a.now, 1)
	a.kv.Set(key(tDue, uint64(v.UndoUnixNs), v.Id), []byte{})
	return nil
}

// cutSome removes a batch of the chunks beyond a volume's end from its map.
func (a *apply) cutSome(v *pb.Volume, due []byte) {
	first := uint32((v.SizeBytes + v.ChunkBytes - 1) / v.ChunkBytes)
	cut := all[pb.Chunk](a.kv, key(tChunk, v.Id), key(tChunk, v.Id, first), purgeChunks)
	last := len(cut) < purgeChunks
	cut = slices.DeleteFunc(cut, func(c *pb.Chunk) bool { return isHeader(v, c.Index) })
	markCharged(v, cut)
	laid := a.trackLayouts(v)
	for _, c := range cut {
		for _, s := range c.Stores {
			addOrphan(a.kv, s, v.Id, c.Id)
		}
		for _, f := range c.Filling {
			addOrphan(a.kv, f.Store, v.Id, c.Id)
		}
		a.kv.Delete(key(tChunk, v.Id, c.Index))
		laid.add(c, -1)
		v.ChunkCount--
	}
	laid.keep()
	if last {
		a.kv.Delete(due)
		v.ShrunkFrom, v.UndoUnixNs, v.TailNotRekeyed = 0, 0, false
		if v.Origin != nil { // truncated data must not reappear from the parent
			v.Origin.SizeBytes = min(v.Origin.SizeBytes, v.SizeBytes)
		}
		for _, l := range v.Layers {
			l.OverCut = l.OverCut && l.SizeBytes < v.SizeBytes // a smaller snapshot still hides data between the two sizes
		}
		v.Cuts++ // the holder drops the chunks before it accepts a new size
		v.CutUpto = u64(a.kv.Get(key(tMeta, "chunk")))
		v.Revision++
		a.event("volume %s: its shrink to %s is final", v.Name, ids.FormatSize(v.SizeBytes))
	}
	put(a.kv, key(tVolume, v.Id), v)
}

// addOrphan records that a store must delete a replica that no chunk map refers to any more.
func addOrphan(kv KV, store []byte, volume, chunk uint64) {
	kv.Set(key(tOrphan, store, volume, chunk), []byte{})
}

// OrphansOf returns a bounded number of the replicas that a store must delete. It omits those of a
// volume that is being truncated, because its writer learns only from the last batch that chunks
// are gone (Cuts) and would recreate replicas deleted earlier. It also omits those of a closed
// volume, whose chunks may have moved back since the backup.
func OrphansOf(kv KV, store []byte) (out []*pb.ChunkCopy) {
	volume, held := uint64(0), false
	prefix := key(tOrphan, store)
	kv.Scan(prefix, nil, func(k, _ []byte) bool {
		c := &pb.ChunkCopy{VolumeId: u64(k[17:]), ChunkId: u64(k[25:])}
		if c.VolumeId != volume {
			v := VolumeByID(kv, c.VolumeId)
			volume, held = c.VolumeId, beingCut(kv, v) || v.GetRestoredUnixNs() > 0
		}
		if !held {
			out = append(out, c)
		}
		return len(out) < orphanAnswers
	})
	return out
}

// beingCut reports whether a volume's truncation may be partly done.
func beingCut(kv KV, v *pb.Volume) bool {
	return v.GetShrunkFrom() > 0 && v.UndoUnixNs <= Clock(kv)+Offset(kv) && kv.Get(key(tDue, uint64(v.UndoUnixNs), v.Id)) != nil
}

func (a *apply) dropped(op *pb.DroppedCopies) (*pb.Result, error) {
	if len(op.Store) != len(ids.StoreID{}) || len(op.Copies) > orphanAnswers {
		return nil, status.Errorf(status.Invalid, "a report needs a 16-byte store id and at most %d replicas", orphanAnswers)
	}
	for _, c := range op.Copies {
		a.kv.Delete(key(tOrphan, op.Store, c.VolumeId, c.ChunkId))
	}
	return &pb.Result{}, nil
}

// undoNeedsOrigin reports whether undoing a clone's shrink would show data of its parent again.
func (a *apply) undoNeedsOrigin(v *pb.Volume) bool {
	return v.ShrunkFrom > 0 && v.UndoUnixNs > a.now && v.Origin.GetSizeBytes() > v.SizeBytes
}
