package gateway

import (
	"bytes"
	"cmp"
	"context"
	"time"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// flattenFlush is the interval at which a flatten makes its work durable.
	flattenFlush = 5 * time.Second
	// flattenPoll is the interval at which a flatten checks whether a shrink has become final.
	flattenPoll = 100 * time.Millisecond
	// readBackExpiry is how long a read-back may make no progress before a repeated flatten starts it over.
	// With a limit on each chunk's age instead, a large clone that needs many attempts would never finish.
	readBackExpiry = time.Hour
)

// Flatten copies into a clone all data that it reads from its origin, and then removes the
// dependency on the origin. It can be interrupted and restarted; data already copied is kept.
// task is the attempt that asks for it, or nil for a command. Snapshots are refused meanwhile: by the
// metadata until the task ends, and otherwise by this gateway.
func (g *Gateway) Flatten(ctx context.Context, name string, task *pb.TaskAttempt) error {
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	if task == nil {
		v.flattens.Add(1)
		defer v.flattens.Add(-1)
	}
	return v.flatten(ctx)
}

func (v *Volume) flatten(ctx context.Context) error {
	todo, size, err := v.planFlatten(ctx)
	if err != nil {
		return err
	}
	defer v.copyOffset.Store(0)
	err = copier.Job{
		End: int64(size), Next: v.leftToFlatten(ctx, todo, size), Copy: v.copyUp,
		Flush: func() error { return v.flush(ctx) }, Interval: flattenFlush,
	}.Run(ctx)
	if err == nil {
		err = v.readBack(ctx, todo)
	}
	if ctx.Err() != nil {
		return status.Errorf(status.Timeout, "clone %s is not flattened yet; run the command again to continue", v.name)
	}
	if err != nil {
		return err
	}
	_, err = v.g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_FlattenVolume{FlattenVolume: &pb.FlattenVolume{VolumeId: uint64(v.id), Epoch: uint32(v.epoch)}}})
	if err != nil {
		return err
	}
	return v.refresh(ctx)
}

// readBack checks that the clone's disks can read the chunks, while the origin still has their data.
func (v *Volume) readBack(ctx context.Context, chunks []ids.ChunkIndex) error {
	if linux.SinceBoot()-time.Duration(v.checkedAt.Load()) > readBackExpiry {
		v.checked.Clear()
	}
	for _, i := range chunks {
		if _, done := v.checked.Load(i); done {
			continue
		}
		if l := v.list(volume.List{Index: i, ReadBack: true}).wait(ctx); l.Status != status.OK {
			return status.Errorf(l.Status, "clone %s keeps its parent, because the chunk at offset %d cannot be read back (%s): see `cairn status`, repair the disk or overwrite the lost blocks, and flatten it again",
				v.name, uint64(i)*v.chunkBytes, l.Why)
		}
		v.checked.Store(i, true)
		v.checkedAt.Store(int64(linux.SinceBoot()))
	}
	return nil
}

// planFlatten returns the chunks to copy, and a size that covers everything the clone can still
// read from its origin. A shrink hides a part of that, but undo-shrink would show it again, so a
// flatten is refused until the shrink is undone or final. A shrink that starts later either makes
// the copy fail, or comes after the hidden part has been copied.
func (v *Volume) planFlatten(ctx context.Context) (todo []ids.ChunkIndex, size uint64, err error) {
	for {
		v.mu.Lock()
		todo, size = v.engine.OriginChunks(), v.engine.Size()
		v.mu.Unlock()
		now, err := v.recorded(ctx)
		switch {
		case err != nil:
			return nil, 0, err
		case min(now.Origin.GetSizeBytes(), max(now.SizeBytes, now.ShrunkFrom)) <= size:
			return todo, size, nil
		case now.ShrunkFrom > 0 && now.UndoUnixNs > time.Now().UnixNano():
			return nil, 0, status.Errorf(status.Conflict, "clone %s was shrunk, and undoing that would need data of its parent: run `cairn volume undo-shrink %[1]s`, with --forget to make the shrink final, and then flatten it", v.name)
		}
		// The shrink is about to become final, or the engine has not seen it undone yet.
		if linux.Sleep(ctx, flattenPoll) != nil {
			return nil, 0, status.Errorf(status.Timeout, "clone %s is not flattened yet: its shrink is still being completed; run the command again", v.name)
		}
		if err := v.refresh(ctx); err != nil {
			return nil, 0, err
		}
	}
}

// CopyOffset returns how far a running flatten or rekey has come in the volume, or 0.
func (v *Volume) CopyOffset() uint64 { return v.copyOffset.Load() }

// leftToFlatten returns a function that finds the next block of the chunks todo that the clone reads
// from an origin. So a repeated flatten does not read again what it has copied. A stored cursor
// could not do that, because a rollback may have discarded the copies since.
func (v *Volume) leftToFlatten(ctx context.Context, todo []ids.ChunkIndex, size uint64) func(int64) int64 {
	var states []byte // of todo[0]
	return func(from int64) int64 {
		for ; len(todo) > 0 && ctx.Err() == nil; todo, states = todo[1:], nil {
			begin := uint64(todo[0]) * v.chunkBytes
			off, end := max(uint64(from), begin), min(begin+v.chunkBytes, size)
			if off >= end {
				continue
			}
			if states == nil {
				states = v.inherited(ctx, todo[0], end-begin)
			}
			if i := bytes.IndexByte(states[(off-begin)/ids.BlockSize:], volume.BlockData); i >= 0 {
				off += uint64(i) * ids.BlockSize
				v.copyOffset.Store(off)
				return int64(off)
			}
			v.copyOffset.Store(end)
		}
		return int64(size)
	}
}

// inherited returns a state for each block in the first n bytes of a chunk. It is BlockData if the block
// may need a copy: it is not known to be zeros, nor to be in the clone itself.
func (v *Volume) inherited(ctx context.Context, i ids.ChunkIndex, n uint64) []byte {
	states := make([]byte, n/ids.BlockSize)
	if v.do(ctx, &volume.Op{Kind: volume.OpRead, Off: uint64(i) * v.chunkBytes, Len: n, States: states}) != status.OK {
		states = make([]byte, len(states)) // the engine may still write to the first one
	}
	v.mu.Lock()
	settled := v.engine.Settled()
	v.mu.Unlock()
	own, _ := v.listOlder(ctx, i, settled) // without a list, everything is copied
	for _, r := range own {
		for b := int(r.First); b < min(int(r.First)+int(r.Count), len(states)); b++ {
			states[b] = volume.BlockHole
		}
	}
	return states
}

// copyUp copies a range from the origin into the clone.
func (v *Volume) copyUp(ctx context.Context, off, n int64) error {
	if k := v.do(ctx, &volume.Op{Kind: volume.OpCopy, Off: uint64(off), Len: uint64(n)}); k != status.OK {
		return cmp.Or(ctx.Err(), status.Errorf(k, "cannot flatten clone %s: copying from offset %d failed (%s)", v.name, off, k))
	}
	return nil
}

// do submits an operation and waits for it. It returns status.Timeout if ctx ends first.
func (v *Volume) do(ctx context.Context, op *volume.Op) status.Kind {
	w := make(waiter, 1)
	op.User = w
	v.Submit([]*volume.Op{op})
	select {
	case k := <-w:
		return k
	case <-ctx.Done():
		return status.Timeout
	}
}
