// This file simulates the worker of a task. It sends the commands of a real worker, copies with
// chunk/copier, and writes through an engine on its host's gateway.

package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	taskPieces = 4
	pieceBytes = 2 * ids.BlockSize // the rest of a piece is a hole
	workerWait = 2 * time.Minute   // for an answer
)

var (
	errStopped = errors.New("the worker was stopped, or got no answer")
	errNotCut  = errors.New("the snapshot was given up")
)

// worker runs one attempt as a coroutine. It dies with its host's gateway.
type worker struct {
	w     *world
	g     *gateway
	life  int // of g
	at    *pb.TaskAttempt
	model *taskModel
	a     *attachment // nil while detached

	target string // the volume to attach

	stopped bool // it ends at its next step
	frozen  bool // heartbeats do not list it
	deaf    bool // its host cannot stop it
}

func (ts *tasks) newWorker(g *gateway, at *pb.TaskAttempt) *worker {
	return &worker{w: ts.w, g: g, life: g.life, at: at, model: ts.model(at.Id), target: taskVolume(at.Id)}
}

func (k *worker) String() string {
	return fmt.Sprintf("attempt %d of task %d on %s", k.at.Attempt, k.at.Id, k.g.host)
}

func (k *worker) runs(at *pb.TaskAttempt) bool { return at.Id == k.at.Id && at.Attempt == k.at.Attempt }

// start starts a worker. After an error it asks for another attempt.
func (ts *tasks) start(g *gateway, at *pb.TaskAttempt) {
	k := ts.newWorker(g, at)
	ts.workers = append(ts.workers, k)
	ts.w.spawn(g.later, func() {
		err := k.run()
		if k.w.running.over {
			return
		}
		if err != nil && !errors.Is(err, errStopped) {
			err = errors.Join(err, k.update(&pb.UpdateTask{State: pb.TaskState_TASK_STATE_WAITING, Reason: err.Error()}))
		}
		k.release()
		k.w.note(g.name, "worker ends", func() string { return fmt.Sprintf("%s: %v", k, err) }, at.Id, uint64(at.Attempt))
		ts.workers = slices.DeleteFunc(ts.workers, func(o *worker) bool { return o == k })
	})
}

// run goes on where the last attempt has left the task.
func (k *worker) run() error {
	res, err := k.do(&pb.Command{Task: k.at, Op: &pb.Command_UpdateTask{UpdateTask: &pb.UpdateTask{Begin: true}}})
	if err != nil {
		return err
	}
	if res.Task.Overwrites {
		return k.overwrite(res.Task)
	}
	p := res.Task.Progress
	if p == nil {
		p = filledTo(0)
		op := &pb.CreateVolume{Name: taskVolume(k.at.Id), SizeBytes: taskPieces * copier.Piece, ChunkBytes: chunkBytes, Replicas: uint32(k.w.shape.replicas)}
		if _, err := k.do(&pb.Command{Task: k.at, TaskProgress: p, Op: &pb.Command_CreateVolume{CreateVolume: op}}); err != nil {
			return err
		}
	}
	if p.Cursor[0] > 0 {
		k.w.reached["resumed at a cursor"]++
	}
	if err := k.attach(k.at); err != nil {
		return err
	}
	if err := k.fill(int64(p.Cursor[0]) * copier.Piece); err != nil {
		return err
	}
	k.detach()
	return k.update(&pb.UpdateTask{State: pb.TaskState_TASK_STATE_DONE})
}

func filledTo(cursor int64) *pb.TaskProgress {
	return &pb.TaskProgress{Step: "fill", Cursor: []byte{byte(cursor / copier.Piece)}}
}

// fill copies the pieces from start on. The copier calls Copy on another goroutine, so Copy only
// notes the piece, and Flush writes it. Without an interval, each Copy is followed by a Flush.
func (k *worker) fill(start int64) error {
	piece := -1
	return copier.Job{
		Start: start, End: taskPieces * copier.Piece,
		Next: func(off int64) int64 { return off },
		Copy: func(_ context.Context, off, _ int64) error {
			piece = int(off / copier.Piece)
			return nil
		},
		Flush: func() error {
			if piece < 0 { // an earlier attempt has copied everything
				return nil
			}
			return k.writeDurably(piece)
		},
		Commit: func(cursor int64) error { return k.update(&pb.UpdateTask{Progress: filledTo(cursor)}) },
	}.Run(context.Background())
}

func pieceOp(kind volume.OpKind, piece int) *volume.Op {
	return &volume.Op{Kind: kind, Off: uint64(piece) * copier.Piece, Len: pieceBytes, Data: make([]byte, pieceBytes)}
}

// writeDurably fills a piece with the number of the attempt, and flushes.
func (k *worker) writeDurably(piece int) error {
	k.maybeFail(workerCutOff) // otherwise few late writes would reach a store
	if err := k.step(); err != nil {
		return err
	}
	m, o := k.model, pieceOp(volume.OpWrite, piece)
	fill(o.Data, uint64(k.at.Attempt))
	later := m.served
	if later > k.at.Attempt && k.a.e.State() == volume.Serving {
		k.w.reached["write of an ended attempt"]++
	}
	if err := k.submit(o); err != nil {
		return err
	}
	if later > k.at.Attempt {
		k.w.violate("task", "%s wrote piece %d after attempt %d had written", k, piece, later)
	}
	m.served = max(m.served, k.at.Attempt)
	if err := k.step(); err != nil {
		return err
	}
	if err := k.submit(&volume.Op{Kind: volume.OpFlush}); err != nil {
		return err
	}
	m.flushed[piece] = max(m.flushed[piece], k.at.Attempt)
	return nil
}

// step is the moment before each command, write and flush, at which a fault may happen.
func (k *worker) step() error {
	k.model.steps++
	if k.maybeFail(taskFaults...); !k.w.sleep(k.w.span(ms, 200*ms)) || k.stopped {
		return errStopped
	}
	return nil
}

// do commits a command.
func (k *worker) do(cmd *pb.Command) (res *pb.Result, err error) {
	if err := k.step(); err != nil {
		return nil, err
	}
	if !k.w.await(workerWait, func(answer func()) {
		k.g.agent.do(cmd, func(r *pb.Result, e error) { res, err = r, e; answer() })
	}) {
		return nil, errStopped
	}
	return res, err
}

func (k *worker) update(op *pb.UpdateTask) error {
	_, err := k.do(&pb.Command{Task: k.at, Op: &pb.Command_UpdateTask{UpdateTask: op}})
	return err
}

// submit performs an operation on the volume.
func (k *worker) submit(o *volume.Op) error {
	var got status.Kind
	if !k.w.await(workerWait, func(answer func()) {
		o.User = func(s status.Kind) { got = s; k.g.later(0, answer) } // it may complete before the worker waits
		k.a.step(&volume.Submit{Ops: []*volume.Op{o}})
	}) {
		return errStopped
	}
	return status.New(got, "an operation on the volume failed")
}

// attach borrows the task's volume for an attempt, or takes it over for a user if at is nil.
func (k *worker) attach(at *pb.TaskAttempt) error {
	g := k.g
	op := &pb.Attach{Volume: k.target, Host: g.host, Session: g.session, Borrow: true, Takeover: at == nil, Task: at}
	res, err := k.do(&pb.Command{Op: &pb.Command_Attach{Attach: op}})
	if err != nil {
		return err
	}
	v := res.Volume
	a := &attachment{g: g, epoch: v.Epoch, id: ids.VolumeID(v.Id)}
	out := a.takeOut()
	if a.e, err = volume.New(g.now(), volume.Config{Host: g.host, Volume: v, Chunks: res.Chunks, Grace: k.w.shape.grace}, out); err != nil {
		k.w.violate("P8", "attach returned an invalid volume: %v", err)
		return err
	}
	k.a, k.model.volume = a, a.id
	g.sides = append(g.sides, a)
	a.after(out)
	g.renewOne(a)
	return nil
}

// detach returns the volume. If that takes too long, the end of the attempt detaches it.
func (k *worker) detach() {
	k.a.step(&volume.Detach{})
	for until := k.w.now + 5*time.Second; k.a.e.State() != volume.Ended && k.w.now < until && k.w.sleep(10*ms); {
	}
	k.release()
}

// release closes the attachment, if there is one.
func (k *worker) release() {
	if a := k.a; a != nil && !k.w.running.over {
		k.a, k.g.sides = nil, slices.DeleteFunc(k.g.sides, func(o *attachment) bool { return o == a })
		a.close()
	}
}
