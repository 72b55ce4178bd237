// This file runs tasks against the real state machine and leader, with models of workers, stores and
// the network. It checks that no command or write of an ended attempt takes effect, and that a
// finished task leaves only its result. A seed determines everything.

package leader

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	modelTick   = 10 * time.Second
	modelPieces = 3
	modelSteps  = 14 // ticks in which a task finishes if nothing fails
)

// modelWorker runs one attempt. It snapshots v, creates a volume, fills it and creates a VM on it.
type modelWorker struct {
	at      *pb.TaskAttempt
	host    string
	session string
	seq     uint64
	sent    *pb.Command // it repeats this until it has the answer
	row     *pb.Task    // nil until it has begun
	step    string
	piece   int
	volume  *pb.Volume // as attached
	frozen  int        // ticks for which it stays frozen after its attempt has ended; 0: it runs
	deaf    bool       // its host's orders no longer reach it
	ended   bool
}

// modelStore holds a volume's pieces. Like a real store, it accepts only the newest epoch.
type modelStore struct {
	sealed uint32
	pieces [modelPieces]uint32 // the attempt that wrote each
}

type taskModel struct {
	*taskRig
	rand    *rand.Rand
	workers []*modelWorker
	down    map[string]int // ticks
	stores  map[uint64]*modelStore
	late    []*pb.Command // delayed copies of commands
	lose    bool          // the answers of this tick are lost
	began   map[[2]uint64]string
	backup  *state.Mem
	history []string
	fenced  int // commands and writes of ended attempts that arrived
}

func newTaskModel(t *testing.T, seed uint64) *taskModel {
	m := &taskModel{taskRig: newTaskRig(t), rand: rand.New(rand.NewPCG(seed, 0)), down: map[string]int{}, stores: map[uint64]*modelStore{}, began: map[[2]uint64]string{}}
	m.history = []string{fmt.Sprint("seed ", seed)}
	m.start()
	m.backup = m.kv.Clone()
	return m
}

func (m *taskModel) start() {
	s := &pb.TaskScope{ReadVolumes: []uint64{1}, Creates: true}
	if m.rand.IntN(3) == 0 {
		s.WriteVolumes = []uint64{1}
	}
	m.create(s)
}

func (m *taskModel) fail(format string, args ...any) {
	m.t.Helper()
	m.t.Fatalf("%s; after %s", fmt.Sprintf(format, args...), strings.Join(m.history, ", "))
}

func (m *taskModel) current(at *pb.TaskAttempt) bool {
	task := state.TaskByID(m.kv, at.Id)
	return task.GetState() == pb.TaskState_TASK_STATE_RUNNING && task.Attempt == at.Attempt
}

func (m *taskModel) objects() string {
	return fmt.Sprint(state.Volumes(m.kv), state.VMs(m.kv), state.Tasks(m.kv))
}

// deliver applies a command, and checks that it changes nothing if its attempt has ended.
func (m *taskModel) deliver(cmd *pb.Command) *pb.Result {
	at := cmd.Task
	if at == nil {
		at = cmd.GetAttach().GetTask()
	}
	if at == nil || m.current(at) {
		return m.apply(proto.CloneOf(cmd))
	}
	m.fenced++
	before := m.objects()
	res := m.apply(proto.CloneOf(cmd))
	if after := m.objects(); after != before {
		m.fail("a command of an ended attempt took effect: %v", cmd)
	}
	return res
}

func modelName(id uint64) string { return fmt.Sprint("t", id) }

// next returns the worker's next command, or nil if it has written a piece instead.
func (m *taskModel) next(w *modelWorker) *pb.Command {
	name := modelName(w.at.Id)
	cmd := &pb.Command{Task: w.at}
	update := func(op *pb.UpdateTask) { cmd.Op = &pb.Command_UpdateTask{UpdateTask: op} }
	switch {
	case w.row == nil:
		update(&pb.UpdateTask{Begin: true})
	case w.step == "":
		v := state.VolumeByID(m.kv, 1) // its gateway cuts it
		m.do(&pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: &pb.PrepareSnapshot{VolumeId: 1, Epoch: v.Epoch, Current: v.Top}}})
		cmd.Op = &pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{Name: name, Cuts: []*pb.Cut{{VolumeId: 1, Layer: v.Top}}}}
		cmd.TaskProgress = &pb.TaskProgress{Step: "create"}
	case w.step == "create":
		cmd.Op = &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: name, SizeBytes: 1 << 20}}
		cmd.TaskProgress = &pb.TaskProgress{Step: "fill", Cursor: []byte{0}}
	case w.step == "fill" && w.volume == nil:
		return &pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: name, Host: w.host, Session: "gw-" + w.host, Borrow: true, Task: w.at}}}
	case w.step == "fill" && w.piece < modelPieces:
		m.write(w)
		return nil
	case w.step == "commit":
		update(&pb.UpdateTask{Progress: &pb.TaskProgress{Step: "fill", Cursor: []byte{byte(w.piece)}}})
	case w.step == "fill":
		cmd.Op = &pb.Command_PutVm{PutVm: &pb.PutVM{Create: true, Vm: &pb.VM{Name: name, Volume: name, Desired: "stopped"}}}
		cmd.TaskProgress = &pb.TaskProgress{Step: "end"}
	default:
		update(&pb.UpdateTask{State: pb.TaskState_TASK_STATE_DONE})
	}
	return cmd
}

func (m *taskModel) write(w *modelWorker) {
	s := m.stores[w.volume.Id]
	if w.volume.Epoch < s.sealed {
		m.fenced++
		w.ended = true
		return
	}
	if slices.Max(s.pieces[:]) > w.at.Attempt {
		m.fail("attempt %v wrote a volume that a later one has written", w.at)
	}
	s.pieces[w.piece] = w.at.Attempt
	w.piece, w.step = w.piece+1, "commit"
}

// answered moves a worker on.
func (m *taskModel) answered(w *modelWorker, cmd *pb.Command, res *pb.Result) {
	p := cmd.TaskProgress
	switch op := cmd.GetUpdateTask(); {
	case status.Kind(res.Status) == status.Fenced, status.Kind(res.Status) == status.Expired, op.GetState() != 0:
		w.ended = true
	case status.Kind(res.Status) == status.Conflict: // another task's cut came in between
	case res.Status != 0:
		m.fail("%v: %s", cmd, res.Detail)
	case op.GetBegin():
		attempt := [2]uint64{w.at.Id, uint64(w.at.Attempt)}
		if m.began[attempt] != "" {
			m.fail("attempt %v has two workers", w.at)
		}
		m.began[attempt], w.row, p = w.session, res.Task, res.Task.Progress
	case op != nil:
		p = op.Progress
	case cmd.GetAttach() != nil:
		if w.volume = res.Volume; m.stores[w.volume.Id] == nil {
			m.stores[w.volume.Id] = &modelStore{}
		}
		s := m.stores[w.volume.Id]
		s.sealed = max(s.sealed, w.volume.Epoch)
	}
	if res.Status == 0 && p != nil {
		if w.step = p.Step; len(p.Cursor) > 0 {
			w.piece = int(p.Cursor[0])
		}
	}
}

func (m *taskModel) work(w *modelWorker) {
	if w.frozen > 0 && !m.current(w.at) {
		w.frozen--
	}
	if w.ended || w.frozen > 0 {
		return
	}
	if w.sent == nil {
		if w.sent = m.next(w); w.sent == nil {
			return
		}
		w.seq++
		w.sent.Session, w.sent.Seq = w.session, w.seq
	}
	if cmd, res := w.sent, m.deliver(w.sent); !m.lose {
		w.sent = nil
		m.answered(w, cmd, res)
	}
}

// heartbeat makes a host start and stop workers as the leader says.
func (m *taskModel) heartbeat(host string) {
	var runs []*pb.TaskAttempt
	for _, w := range m.workers {
		if w.host == host {
			runs = append(runs, w.at)
		}
	}
	orders := m.beat(host, runs)
	for _, w := range m.workers {
		if w.host == host && !w.deaf && !slices.ContainsFunc(orders, func(at *pb.TaskAttempt) bool { return proto.Equal(at, w.at) }) {
			w.ended = true
		}
	}
	for _, at := range orders {
		if !slices.ContainsFunc(runs, func(r *pb.TaskAttempt) bool { return proto.Equal(r, at) }) {
			m.workers = append(m.workers, &modelWorker{at: at, host: host, session: m.session()})
		}
	}
}

func (m *taskModel) tick() {
	m.now += modelTick
	for _, host := range taskRigHosts {
		if m.down[host]--; m.down[host] < 0 {
			m.heartbeat(host)
		}
	}
	m.pass()
	for _, w := range m.workers {
		m.work(w)
	}
	m.workers = slices.DeleteFunc(m.workers, func(w *modelWorker) bool { return w.ended })
	m.late = slices.DeleteFunc(m.late, func(cmd *pb.Command) bool {
		return !m.current(cmp.Or(cmd.Task, cmd.GetAttach().GetTask())) && m.rand.IntN(3) == 0 && m.deliver(cmd) != nil
	})
	m.lose = false
	writers := slices.DeleteFunc(state.RunningTasks(m.kv), func(task *pb.Task) bool { return len(task.Scope.WriteVolumes) == 0 })
	if len(writers) > 1 {
		m.fail("two tasks write one volume: %v", writers)
	}
}

// modelFaults happen to a worker, or to the cluster while it works.
var modelFaults = map[string]func(*taskModel, *modelWorker){
	"crash":  func(_ *taskModel, w *modelWorker) { w.ended = true },
	"freeze": func(m *taskModel, w *modelWorker) { w.frozen, w.deaf = 1+m.rand.IntN(8), true },
	"freeze the host": func(m *taskModel, w *modelWorker) {
		w.frozen, w.deaf, m.down[w.host] = 1+m.rand.IntN(8), true, 4+m.rand.IntN(4)
	},
	"lose heartbeats": func(m *taskModel, w *modelWorker) { w.deaf, m.down[w.host] = true, 4+m.rand.IntN(4) },
	"lose answers":    func(m *taskModel, _ *modelWorker) { m.lose = true },
	"crash with a command in flight": func(m *taskModel, w *modelWorker) {
		if w.sent != nil || w.frozen > 0 {
			return
		}
		if cmd := m.next(w); cmd != nil {
			cmd.Session, cmd.Seq = w.session, w.seq+1
			m.late = append(m.late, cmd)
		}
		w.ended = true
	},
	"wait": func(m *taskModel, w *modelWorker) { m.end(w, pb.TaskState_TASK_STATE_WAITING) },
	"fail": func(m *taskModel, w *modelWorker) { m.end(w, pb.TaskState_TASK_STATE_FAILED) },
	"cancel": func(m *taskModel, w *modelWorker) {
		w.deaf = true
		m.do(&pb.Command{Op: &pb.Command_CancelTask{CancelTask: &pb.CancelTask{Id: w.at.Id}}})
	},
	"a user attaches": func(m *taskModel, w *modelWorker) {
		attach := &pb.Attach{Volume: modelName(w.at.Id), Host: w.host, Session: "gw-" + w.host, Takeover: true}
		if !state.TaskEnded(state.TaskByID(m.kv, w.at.Id)) && m.do(&pb.Command{Op: &pb.Command_Attach{Attach: attach}}).Status == 0 {
			m.fail("a user has attached the unfinished volume %s", attach.Volume)
		}
	},
	"new leader":   func(m *taskModel, _ *modelWorker) { m.elect() },
	"another task": func(m *taskModel, _ *modelWorker) { m.start() },
	"back up":      func(m *taskModel, _ *modelWorker) { m.backup = m.kv.Clone() },
	"restore":      (*taskModel).restore,
}

func (m *taskModel) end(w *modelWorker, how pb.TaskState) {
	w.deaf = true // it goes on nevertheless
	m.deliver(&pb.Command{Session: m.session(), Seq: 1, Task: w.at, Op: &pb.Command_UpdateTask{UpdateTask: &pb.UpdateTask{State: how}}})
}

// restore replaces the metadata with its backup. The workers go on, in new sessions.
func (m *taskModel) restore(*modelWorker) {
	r := &state.Restorer{MadeUnixNs: 1}
	m.kv = state.NewMem()
	m.backup.Scan(nil, nil, func(k, v []byte) bool {
		if k, v = r.Pair(k, v); k != nil {
			m.kv.Set(k, v)
		}
		return true
	})
	for _, mark := range r.Marks() {
		m.kv.Set(mark[0], mark[1])
	}
	m.apply(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Restored: m.rand.Uint64() | 1}}})
	m.elect()
	for _, v := range state.Volumes(m.kv) {
		m.ok(&pb.Command{Op: &pb.Command_TrustVolume{TrustVolume: &pb.TrustVolume{Volume: v.Name}}})
	}
	m.ok(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "h2", Session: "gw"}}})
	for _, w := range m.workers {
		w.deaf, w.session, w.seq, w.sent = true, m.session(), 0, nil
	}
	m.tick()
	if running := state.RunningTasks(m.kv); len(running) > 0 {
		m.fail("tasks run before they are resumed: %v", running)
	}
	m.ok(&pb.Command{Op: &pb.Command_ResumeTasks{ResumeTasks: &pb.ResumeTasks{}}})
}

func (m *taskModel) inject(fault string) {
	if len(m.workers) > 0 {
		w := m.workers[m.rand.IntN(len(m.workers))]
		m.history = append(m.history, fmt.Sprintf("%s at %v (attempt %d.%d)", fault, m.now, w.at.Id, w.at.Attempt))
		modelFaults[fault](m, w)
	}
}

// finish runs until nothing is left to do, and checks what the tasks have left.
func (m *taskModel) finish() {
	active := func(task *pb.Task) bool { return !state.TaskEnded(task) }
	for ticks := 0; len(m.workers)+len(m.late) > 0 || slices.ContainsFunc(state.Tasks(m.kv), active); ticks++ {
		if m.tick(); ticks > 1000 {
			m.fail("tasks do not end: %v", state.Tasks(m.kv))
		}
	}
	left := 1 // volumes
	for _, task := range state.Tasks(m.kv) {
		name, done := modelName(task.Id), task.State == pb.TaskState_TASK_STATE_DONE
		v, vm := state.VolumeByName(m.kv, name), state.VMByName(m.kv, name)
		snapshot := slices.ContainsFunc(state.VolumeByID(m.kv, 1).Layers, func(l *pb.Layer) bool { return l.Name == name })
		if v != nil {
			left++
		}
		switch {
		case v.GetTags()[state.UnfinishedTag] != "":
			if done {
				m.fail("task %d is done with a volume that the restore has marked", task.Id)
			}
		case v != nil != done || vm != nil != done || snapshot != done:
			m.fail("%v has left volume %v, VM %v, snapshot %v", task, v, vm, snapshot)
		case done && (slices.Min(m.stores[v.Id].pieces[:]) == 0 || v.HolderHost != ""):
			m.fail("task %d is done, but its volume is incomplete or attached: %v", task.Id, v)
		}
	}
	all := fmt.Sprint(state.Volumes(m.kv), state.VMs(m.kv))
	if strings.Contains(all, "task:") || len(state.Volumes(m.kv)) != left || len(state.DeletedVolumes(m.kv)) > 0 || len(state.DueTasks(m.kv, 1<<62)) > 0 {
		m.fail("ended tasks have left something: %s", all)
	}
}

func TestTaskModelWithEachFaultAtEachStep(t *testing.T) {
	fenced := 0
	for _, fault := range slices.Sorted(maps.Keys(modelFaults)) {
		for step := range 2 * modelSteps {
			m := newTaskModel(t, uint64(step))
			for range step / 2 {
				m.tick()
			}
			m.inject(fault)
			m.finish()
			fenced += m.fenced
			if task := state.TaskByID(m.kv, 1); task.State != pb.TaskState_TASK_STATE_DONE && fault != "cancel" && fault != "fail" {
				m.fail("the task has not survived: %v", task)
			}
		}
	}
	if fenced < 50 {
		t.Errorf("only %d commands and writes of ended attempts arrived", fenced)
	}
}

func TestTaskModelWithRandomFaults(t *testing.T) {
	faults := slices.Sorted(maps.Keys(modelFaults))
	for seed := range uint64(100) {
		m := newTaskModel(t, seed)
		m.start()
		for range 4 * modelSteps {
			if m.tick(); m.rand.IntN(3) == 0 {
				m.inject(faults[m.rand.IntN(len(faults))])
			}
		}
		m.finish()
	}
}
