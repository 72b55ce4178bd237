// This file creates tasks, injects faults at the steps of their workers, and checks that nothing of
// an ended attempt takes effect and that an ended task leaves only its result.

package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	maxTasks       = 12 // in a run, because the disks are small
	tasksAtOnce    = 3
	faultsPerTask  = 3
	tasksEndWithin = 10 * time.Minute
)

// notWithTasks are the faults that are unfair to tasks. Nothing in the simulator repairs their
// detached volumes, makes room for them, or resumes them after a restore of the metadata.
var notWithTasks = []Kind{Amnesia, Survivor, OldCopy, FullDisk, Copies, MetaRestore, SystemRevert}

// tasks holds a run's tasks. Each creates a volume and fills it, like an import.
type tasks struct {
	w        *world
	models   map[uint64]*taskModel // by id
	workers  []*worker
	asked    int   // tasks requested
	creating bool  // a request is in flight
	beats    int   // heartbeat counter
	obeyed   []int // by gateway: the newest heartbeat that was answered
}

// taskModel is what the checker knows about a task.
type taskModel struct {
	volume    ids.VolumeID       // 0 until it is attached
	served    uint32             // the newest attempt whose attachment has completed a write
	flushed   [taskPieces]uint32 // the newest attempt that has made each piece durable
	steps     int                // of all its workers
	faults    int
	cancelled bool // was requested
}

func newTasks(w *world) *tasks {
	return &tasks{w: w, models: map[uint64]*taskModel{}, obeyed: make([]int, len(w.gates))}
}

func taskVolume(id uint64) string { return fmt.Sprint("t", id) }

func (ts *tasks) model(id uint64) *taskModel {
	if ts.models[id] == nil {
		ts.models[id] = &taskModel{}
	}
	return ts.models[id]
}

func (ts *tasks) boot() {
	ts.w.spawn(ts.w.after, ts.w.meta.leader.assignTasks)
	ts.keepCreating()
}

// assignTasks is the leader's periodic step, at the interval of meta/server.
func (l *term) assignTasks() {
	for w := l.m.w; w.sleep(time.Second) && l.m.leader == l; {
		if err := l.Tasks(l.now()); err != nil {
			w.note("meta", "cannot assign", err.Error)
		}
	}
}

// active counts the tasks that have not ended.
func (ts *tasks) active() int {
	return len(slices.DeleteFunc(state.Tasks(ts.w.meta.kv), state.TaskEnded))
}

// keepCreating creates tasks as long as there are faults.
func (ts *tasks) keepCreating() {
	w := ts.w
	if w.faults.healed || ts.asked == maxTasks {
		return
	}
	if !ts.creating && ts.active() < tasksAtOnce {
		ts.creating = true
		ts.asked++
		op := &pb.CreateTask{Task: ts.nextTask()}
		w.operator.ask(&pb.Command{Op: &pb.Command_CreateTask{CreateTask: op}}, func(error) { ts.creating = false })
	}
	w.after(time.Second, ts.keepCreating)
}

// renew sends a host's heartbeat, and starts and stops its workers as the leader says.
func (ts *tasks) renew(g *gateway) {
	ts.workers = slices.DeleteFunc(ts.workers, func(k *worker) bool { return k.life != k.g.life })
	req := &pb.RenewRequest{Host: g.host, Session: g.session}
	for _, k := range ts.workers {
		if k.g == g && !k.frozen {
			req.Tasks = append(req.Tasks, k.at)
		}
	}
	ts.beats++
	beat := ts.beats
	g.agent.renew(req, func(rep *pb.RenewReply) {
		if beat < ts.obeyed[g.index] {
			return
		}
		ts.obeyed[g.index] = beat
		for _, k := range ts.workers {
			if k.g == g && !k.deaf && !slices.ContainsFunc(rep.Tasks, k.runs) {
				k.stopped = true
			}
		}
		for _, at := range rep.Tasks {
			if !slices.ContainsFunc(ts.workers, func(k *worker) bool { return k.g == g && k.runs(at) }) {
				ts.start(g, at)
			}
		}
	})
}

// current reports whether an attempt is running. It does not ask state.CurrentTask, which it checks.
func (ts *tasks) current(at *pb.TaskAttempt) bool {
	t := state.TaskByID(ts.w.meta.kv, at.Id)
	return t.GetState() == pb.TaskState_TASK_STATE_RUNNING && t.Attempt == at.Attempt
}

// applying is called before a command is applied, and its result afterwards. The command of an
// attempt that has ended must change nothing.
func (ts *tasks) applying(cmd *pb.Command) (applied func()) {
	at, kv := cmd.Task, ts.w.meta.kv
	if at == nil {
		at = cmd.GetAttach().GetTask()
	}
	if at == nil || ts.current(at) {
		return func() {}
	}
	ts.w.reached["command of an ended attempt"]++
	objects := func() string { return fmt.Sprint(state.Volumes(kv), state.Tasks(kv)) }
	before := objects()
	return func() {
		if objects() != before {
			ts.w.violate("task", "attempt %d of task %d has ended, but its command took effect: %v", at.Attempt, at.Id, cmd.Op)
		}
	}
}

// The faults that happen to a worker between two of its steps.
const (
	workerCrashes = "crash"
	workerFreezes = "freeze"
	workerCutOff  = "freeze without metadata" // so only the stores can stop its writes
	taskCancelled = "cancel"
	hostDies      = "kill the host"
	powerFails    = "cut all power"
)

var taskFaults = []string{workerCrashes, workerFreezes, workerCutOff, taskCancelled, hostDies, powerFails}

// inject injects a fault of the cluster as soon as the worker waits.
func (k *worker) inject(f Fault) { k.w.after(0, func() { k.w.faults.do(f) }) }

// maybeFail sometimes injects one of the given faults.
func (k *worker) maybeFail(faults ...string) {
	w := k.w
	if w.faults.healed || k.deaf || k.model.faults == faultsPerTask || !w.chance(10) {
		return
	}
	k.model.faults++
	f := faults[w.rng.IntN(len(faults))]
	w.reached[f]++
	w.note("fault", f, k.String, k.at.Id)
	switch f {
	case workerCrashes:
		k.stopped = true
	case workerFreezes:
		steps := w.rng.IntN(12)
		k.freeze(func(taken int) bool { return taken >= steps })
	case workerCutOff:
		k.g.agentCut(w.now + leader.TaskSilence + 20*time.Second)
		k.freeze(func(int) bool { return k.model.served > k.at.Attempt })
	case taskCancelled:
		k.model.cancelled, k.deaf = true, true
		w.operator.ask(&pb.Command{Op: &pb.Command_CancelTask{CancelTask: &pb.CancelTask{Id: k.at.Id}}}, func(error) {})
	case hostDies:
		k.inject(Fault{Kind: KillHost, Host: k.g.index, For: w.span(ms, 40*time.Second)})
	case powerFails:
		k.inject(Fault{Kind: PowerAll, For: 300 * ms})
	}
}

// freeze suspends the worker until its attempt has ended and later ones have taken enough steps. It
// then goes on as if nothing had happened.
func (k *worker) freeze(enough func(steps int) bool) {
	w := k.w
	k.frozen, k.deaf = true, true
	for w.tasks.current(k.at) && w.sleep(200*ms) {
	}
	until, steps := w.now+15*time.Second, k.model.steps
	for !enough(k.model.steps-steps) && w.now < until && w.sleep(50*ms) {
	}
	k.frozen = false
}

// finish waits until all tasks have ended, and checks what they have left.
func (ts *tasks) finish() {
	if ts == nil {
		return
	}
	w := ts.w
	if !w.runUntil(w.now+tasksEndWithin, func() bool { return !ts.creating && len(ts.workers) == 0 && w.meta.idle() && ts.active() == 0 }) {
		w.violate("task", "tasks do not end on a healthy cluster: %v\n%s", state.Tasks(w.meta.kv), w.picture())
	}
	for _, t := range state.Tasks(w.meta.kv) {
		m, v := ts.model(t.Id), state.VolumeByName(w.meta.kv, taskVolume(t.Id))
		stored := func(n *node) bool { return !n.up() || slices.Contains(n.held(), m.volume) }
		w.reached[t.State.String()]++
		switch {
		case t.Overwrites:
			ts.checkRestore(t)
		case t.State == pb.TaskState_TASK_STATE_DONE:
			if v == nil || v.Owner != "" || v.HolderHost != "" {
				w.violate("task", "task %d is done, but its volume is missing, owned or attached: %v", t.Id, v)
			}
		case !m.cancelled && t.Crashes < state.MaxCrashes:
			w.violate("task", "task %d has not survived its faults: %v", t.Id, t)
		case v != nil || state.VolumeByID(w.meta.kv, uint64(m.volume)) != nil:
			w.violate("task", "task %d has not finished, but has left its volume", t.Id)
		case !w.runUntil(w.now+healWithin, func() bool { return !slices.ContainsFunc(w.nodes, stored) }):
			w.violate("task", "task %d has not finished, but a store keeps its data: %s", t.Id, w.picture())
		}
	}
}

// readResults reads the volume of each task that is done, as a user.
func (ts *tasks) readResults() {
	if ts == nil {
		return
	}
	w := ts.w
	for _, t := range state.Tasks(w.meta.kv) {
		if t.State != pb.TaskState_TASK_STATE_DONE || t.Overwrites {
			continue
		}
		err := errStopped
		for tries := 0; tries < 3 && err != nil; tries++ { // a failed disk may take its host down once more
			if w.converge("to read the result of a task"); w.failed != nil {
				return
			}
			k, over := ts.newWorker(w.operator.serving().g, &pb.TaskAttempt{Id: t.Id}), false
			w.spawn(k.g.later, func() { err, over = k.readResult(), true })
			w.runUntil(w.now+healWithin, func() bool { return over })
		}
		if err != nil {
			w.violate("P7", "cannot read the volume of task %d on a healthy cluster: %v\n%s", t.Id, err, w.picture())
		}
	}
}

// readResult checks that each piece is from the newest attempt that made it durable, or a later one.
func (k *worker) readResult() error {
	defer k.release()
	if err := k.attach(nil); err != nil {
		return err
	}
	for piece, least := range k.model.flushed {
		o := pieceOp(volume.OpRead, piece)
		if err := k.submit(o); err != nil {
			return err
		}
		got, whole := decode(o.Data)
		if want := k.w.tasks.lastRestore(uint64(k.model.volume)); got>>restoreShift != want {
			k.w.violate("task", "piece %d of volume %s is from restore %d instead of %d (0: none)", piece, k.target, got>>restoreShift, want)
		}
		if !whole || got < uint64(max(least, 1)) {
			k.w.violate("task", "task %d is done, but piece %d is from attempt %d (0: missing; intact: %v), and attempt %d has flushed it", k.at.Id, piece, got, whole, least)
		}
	}
	k.detach()
	return nil
}
