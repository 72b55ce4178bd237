package state

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A shrink lowers the size and leaves the chunk map as it is: chunks beyond the
// end are members' copies like any others. Undo raises the size again. When its
// time is over, the chunks beyond the end leave the map, and their copies are
// noted as orphans, which each store drops when it hears of it. Until then the
// volume cannot grow: what it grew into would hold what was cut.
//
// Where data is cut knowingly the end is a chunk's border, so that nothing of
// it is left in a chunk that stays. Elsewhere the gateway has found only zeros
// beyond the end.

func (a *apply) shrinkVolume(op *pb.ShrinkVolume) (*pb.Result, error) {
	v := VolumeByID(a.kv, op.VolumeId)
	if v == nil || v.DeletedUnixNs > 0 {
		return nil, status.Errorf(status.NotFound, "there is no volume with id %d", op.VolumeId)
	}
	if v.Epoch != op.Epoch {
		return nil, status.Errorf(status.Fenced, "epoch %d of volume %s is over (now %d, held by host %q)", op.Epoch, v.Name, v.Epoch, v.HolderHost)
	}
	if err := a.checkOpen(v); err != nil {
		return nil, err
	}
	if v.Client != "" { // it would not see the new end, and the last chunk could go that confirms its reads
		return nil, status.Errorf(status.Held, "volume %s is in use by %s, which would not see its new end: `cairn device detach` there, and then shrink it", v.Name, v.Client)
	}
	if err := checkSize(op.SizeBytes); err != nil {
		return nil, err
	}
	keep, err := keepNs(op.KeepSeconds)
	if err != nil {
		return nil, err
	}
	if op.SizeBytes >= v.SizeBytes {
		return nil, status.Errorf(status.Invalid, "volume %s has %s: that is no shrinking", v.Name, ids.FormatSize(v.SizeBytes))
	}
	if op.DiscardTail && op.SizeBytes%v.ChunkBytes != 0 {
		down := op.SizeBytes / v.ChunkBytes * v.ChunkBytes
		sizes := fmt.Sprintf("%dM", (down+v.ChunkBytes)>>20)
		if down > 0 {
			sizes = fmt.Sprintf("%dM or %s", down>>20, sizes)
		}
		return nil, status.Errorf(status.Invalid, "data is cut off volume %s at the end of a chunk only: shrink it to %s", v.Name, sizes)
	}
	if err := checkSnapshotsFit(v, op.SizeBytes); err != nil {
		return nil, err
	}
	from := v.SizeBytes
	v.ShrunkFrom = max(v.ShrunkFrom, v.SizeBytes)
	until := max(a.now+keep, 1)
	if FormatOf(a.kv) >= 4 { // what an earlier shrink has promised stays
		until = max(until, v.UndoUnixNs)
	}
	v.SizeBytes, v.UndoUnixNs = op.SizeBytes, until
	v.Revision++ // news from before it are old now
	put(a.kv, key(tVolume, v.Id), v)
	a.kv.Set(key(tDue, uint64(v.UndoUnixNs), v.Id), []byte{})
	how := "beyond it was nothing"
	if op.DiscardTail {
		how = "what was beyond is cut"
	}
	a.event("volume %s shrunk from %s to %s: %s; undo is possible until %s", v.Name, ids.FormatSize(from), ids.FormatSize(v.SizeBytes), how, stamp(v.UndoUnixNs))
	return &pb.Result{Volume: v}, nil
}

// undoable returns a volume with a shrink that is not over.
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
		v.UndoUnixNs = max(a.now, 1)
		a.kv.Set(key(tDue, uint64(v.UndoUnixNs), v.Id), []byte{})
		put(a.kv, key(tVolume, v.Id), v)
		a.event("volume %s: its shrink is final", v.Name)
		return &pb.Result{Volume: v}, nil
	}
	old := proto.Clone(v).(*pb.Volume)
	v.SizeBytes, v.ShrunkFrom, v.UndoUnixNs = v.ShrunkFrom, 0, 0
	if err := a.checkMore(old, v); err != nil {
		return nil, err
	}
	if v.WasPlain { // a rekey does not reach what is cut off
		a.doubtKeys(v)
	}
	v.Revision++
	put(a.kv, key(tVolume, v.Id), v)
	a.event("volume %s has its %s again", v.Name, ids.FormatSize(v.SizeBytes))
	return &pb.Result{Volume: v}, nil
}

// checkGrow: what was cut must be gone before the volume grows over it. From state
// version 6 on the last part of it goes here, so that nobody has to ask again.
func (a *apply) checkGrow(v *pb.Volume) error {
	switch {
	case v.ShrunkFrom == 0:
		return nil
	case v.UndoUnixNs > a.now:
		return status.Errorf(status.Conflict, "volume %s was shrunk from %s and that can be undone until %s: `cairn volume undo-shrink %s`, or with --forget to make it final", v.Name, ids.FormatSize(v.ShrunkFrom), stamp(v.UndoUnixNs), v.Name)
	}
	kind := status.Unavailable
	if FormatOf(a.kv) >= 6 {
		if a.cutSome(v, key(tDue, uint64(v.UndoUnixNs), v.Id)); v.ShrunkFrom == 0 {
			return nil
		}
		kind = status.Conflict // which no client takes for an unanswered command
	}
	return status.Errorf(kind, "the end of volume %s is still being cut off: ask again", v.Name)
}

// cutAgain is before a rollback: what a shrink had cut off when the snapshot was taken,
// and was had back since, goes for good, or the volume would show it where it grows.
func (a *apply) cutAgain(v *pb.Volume, l *pb.Layer) error {
	if !l.OverCut {
		return nil
	}
	for _, o := range v.Layers {
		if o.State == pb.LayerState_LAYER_STATE_SNAPSHOT && o.SizeBytes > l.SizeBytes {
			return status.Errorf(status.Held, "snapshot %s of volume %s was taken while the volume's end was cut off, and snapshot %s shows that end: delete snapshot %s before you roll back to %s", l.Name, v.Name, o.Name, o.Name, l.Name)
		}
	}
	v.ShrunkFrom, v.UndoUnixNs = max(v.SizeBytes, l.SizeBytes), max(a.now, 1)
	a.kv.Set(key(tDue, uint64(v.UndoUnixNs), v.Id), []byte{})
	return nil
}

// cutSome takes a part of the chunks beyond the end out of the map.
func (a *apply) cutSome(v *pb.Volume, due []byte) {
	first := uint32((v.SizeBytes + v.ChunkBytes - 1) / v.ChunkBytes)
	cut := all[pb.Chunk](a.kv, key(tChunk, v.Id), key(tChunk, v.Id, first), purgeChunks)
	last := len(cut) < purgeChunks
	cut = slices.DeleteFunc(cut, func(c *pb.Chunk) bool { return isHeader(v, c.Index) })
	laid := a.laidOut(v)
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
		v.ShrunkFrom, v.UndoUnixNs = 0, 0
		if v.Origin != nil { // what was cut must not show again from there
			v.Origin.SizeBytes = min(v.Origin.SizeBytes, v.SizeBytes)
		}
		for _, l := range v.Layers {
			l.OverCut = l.OverCut && l.SizeBytes < v.SizeBytes // between the two it still has more
		}
		v.Cuts++ // its holder forgets the chunks before it takes a new size
		v.CutUpto = u64(a.kv.Get(key(tMeta, "chunk")))
		v.Revision++
		a.event("volume %s: its shrink to %s is final", v.Name, ids.FormatSize(v.SizeBytes))
	}
	put(a.kv, key(tVolume, v.Id), v)
}

// addOrphan notes a copy that its store is to drop: of a chunk that no map names
// any more.
func addOrphan(kv KV, store []byte, volume, chunk uint64) {
	kv.Set(key(tOrphan, store, volume, chunk), []byte{})
}

// OrphansOf returns copies that a store is to drop, not all if there are many, and none
// of a volume whose end is being cut off. Its writer learns from the last part that chunks
// are gone (Cuts), and would bring back what is dropped before. Nor any of a closed volume:
// its chunks may have moved back since the backup.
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

// beingCut reports whether some chunks beyond a volume's end may have left its map, and
// others not.
func beingCut(kv KV, v *pb.Volume) bool {
	return v.GetShrunkFrom() > 0 && v.UndoUnixNs <= Clock(kv)+Offset(kv) && kv.Get(key(tDue, uint64(v.UndoUnixNs), v.Id)) != nil
}

func (a *apply) dropped(op *pb.DroppedCopies) (*pb.Result, error) {
	if len(op.Store) != len(ids.StoreID{}) || len(op.Copies) > orphanAnswers {
		return nil, status.Errorf(status.Invalid, "a store of 16 bytes and at most %d copies are reported at a time", orphanAnswers)
	}
	for _, c := range op.Copies {
		a.kv.Delete(key(tOrphan, op.Store, c.VolumeId, c.ChunkId))
	}
	return &pb.Result{}, nil
}
