// This file simulates restores in place: tasks that overwrite two volumes which earlier tasks have
// filled. Whatever happens to such a task, both volumes must show its data, or neither.

package sim

import (
	"slices"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// restoreShift keeps the data of a restore, which is its id, apart from the attempts that a fill writes.
const restoreShift = 16

// nextTask returns a restore in place if the run has them and two volumes are free, and otherwise a fill.
func (ts *tasks) nextTask() *pb.Task {
	var free []uint64
	for _, t := range state.Tasks(ts.w.meta.kv) {
		if v := state.VolumeByName(ts.w.meta.kv, taskVolume(t.Id)); v != nil && v.Owner == "" {
			free = append(free, v.Id)
		}
	}
	if !ts.w.shape.inPlace || len(free) < 2 {
		return &pb.Task{Kind: "fill", Scope: &pb.TaskScope{Creates: true}}
	}
	return &pb.Task{Kind: "overwrite", Scope: &pb.TaskScope{InPlace: true, WriteVolumes: free[len(free)-2:]}}
}

// overwrite is run for a restore in place. Its cursor counts the volumes that are complete.
func (k *worker) overwrite(t *pb.Task) error {
	if t.Progress == nil {
		if err := k.takeUndoSnapshot(t); err != nil {
			return err
		}
	}
	for i, id := range t.Scope.WriteVolumes {
		if t.Progress != nil && i < int(t.Progress.Cursor[0]) {
			continue
		}
		if err := k.overwriteVolume(id); err != nil {
			return err
		}
		if err := k.update(&pb.UpdateTask{Progress: &pb.TaskProgress{Cursor: []byte{byte(i + 1)}}}); err != nil {
			return err
		}
	}
	return k.update(&pb.UpdateTask{State: pb.TaskState_TASK_STATE_DONE})
}

func (k *worker) borrow(id uint64) error {
	k.target = state.VolumeByID(k.w.meta.kv, id).Name
	return k.attach(k.at)
}

func (k *worker) overwriteVolume(id uint64) error {
	if err := k.borrow(id); err != nil {
		return err
	}
	for piece := range taskPieces {
		o := pieceOp(volume.OpWrite, piece)
		fill(o.Data, k.at.Id<<restoreShift)
		for _, op := range []*volume.Op{o, {Kind: volume.OpFlush}} {
			if err := k.step(); err != nil {
				return err
			}
			if err := k.submit(op); err != nil {
				return err
			}
		}
		k.model.served = max(k.model.served, k.at.Attempt)
		k.maybeFail(taskCancelled) // otherwise few rollbacks would have data to undo
	}
	k.detach()
	return nil
}

// takeUndoSnapshot cuts the volumes in turn, since nobody else can write to them.
func (k *worker) takeUndoSnapshot(t *pb.Task) error {
	op := &pb.NameSnapshots{Name: state.UndoSnapshot(t.Id)}
	for _, id := range t.Scope.WriteVolumes {
		if err := k.borrow(id); err != nil {
			return err
		}
		cut, err := k.cut()
		if err != nil {
			return err
		}
		op.Cuts = append(op.Cuts, cut)
		k.detach()
	}
	_, err := k.do(&pb.Command{Task: k.at, TaskProgress: filledTo(0), Op: &pb.Command_NameSnapshots{NameSnapshots: op}})
	return err
}

// cut freezes the top layer of the attached volume.
func (k *worker) cut() (cut *pb.Cut, err error) {
	a := k.a
	if err := k.submit(pieceOp(volume.OpRead, 0)); err != nil { // waits until it is served
		return nil, err
	}
	op := &pb.PrepareSnapshot{VolumeId: uint64(a.id), Epoch: a.epoch, Current: uint32(a.e.Top())}
	res, err := k.do(&pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: op}})
	if err != nil {
		return nil, err
	}
	freeze, released := &volume.Freeze{Volume: res.Volume, Until: k.g.now() + cutWait}, false
	answered := k.w.await(workerWait, func(answer func()) {
		a.cuts = map[*volume.Freeze]func(volume.FreezeNews){freeze: func(n volume.FreezeNews) {
			if released = n.State == volume.FreezeReleased; n.State != volume.FreezeHeld {
				k.g.later(0, answer)
				return
			}
			cut = &pb.Cut{VolumeId: uint64(a.id), Layer: uint32(n.Layer), SizeBytes: n.Size, Marks: n.Marks}
			k.g.later(0, func() { a.step(&volume.Release{Freeze: freeze}) })
		}}
		a.step(freeze)
	})
	if !answered || !released {
		return nil, errNotCut
	}
	return cut, nil
}

// checkRestore checks what an ended restore has left in the metadata. readResult checks the data.
func (ts *tasks) checkRestore(t *pb.Task) {
	w, m, done := ts.w, ts.model(t.Id), t.State == pb.TaskState_TASK_STATE_DONE
	switch {
	case done:
		w.reached["restore committed"]++
	case !m.cancelled && t.Crashes < state.MaxCrashes:
		w.violate("task", "task %d has not survived its faults: %v", t.Id, t)
	case m.served > 0:
		w.reached["restore rolled back"]++
	}
	for _, id := range t.Scope.WriteVolumes {
		v := state.VolumeByID(w.meta.kv, id)
		if slices.ContainsFunc(v.Layers, func(l *pb.Layer) bool { return l.Name == state.UndoSnapshot(t.Id) }) != done {
			w.violate("task", "task %d is %v, and has left these layers: %v", t.Id, t.State, v.Layers)
		}
	}
}

// lastRestore returns the id of the last restore of a volume that is done, or 0.
func (ts *tasks) lastRestore(volume uint64) (id uint64) {
	for _, t := range state.Tasks(ts.w.meta.kv) {
		if t.State == pb.TaskState_TASK_STATE_DONE && slices.Contains(t.Scope.WriteVolumes, volume) {
			id = t.Id
		}
	}
	return id
}
