package state

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// newTaskCluster returns a cluster whose hosts run tasks, with the volume v (id 1) attached on host-1.
func newTaskCluster(t *testing.T) *cluster { return newTaskClusterAt(t, Format) }

func newTaskClusterAt(t *testing.T, format uint32) *cluster {
	c := newCluster(t)
	c.raise(format)
	for _, h := range Hosts(c.kv) {
		h.Features, h.KeepsTags, h.Cpus, h.MemoryBytes = []string{FeatureTasks}, true, 8, 1<<40
		c.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: h}}})
	}
	c.filled("v", 1)
	return c
}

func newTaskOf(s *pb.TaskScope) *pb.Command {
	return &pb.Command{Who: "ann", Op: &pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: &pb.Task{Kind: "test", Summary: "a test", Scope: s}}}}
}

func cancelOf(id uint64) *pb.Command {
	return &pb.Command{Op: &pb.Command_CancelTask{CancelTask: &pb.CancelTask{Id: id}}}
}

func sentBy(at *pb.TaskAttempt, cmd *pb.Command) *pb.Command {
	cmd.Task = at
	return cmd
}

func reportOf(at *pb.TaskAttempt, op *pb.UpdateTask) *pb.Command {
	return sentBy(at, &pb.Command{Op: &pb.Command_UpdateTask{UpdateTask: op}})
}

func borrowFor(at *pb.TaskAttempt, name, host string) *pb.Command {
	cmd := attach(name, host, false)
	cmd.GetAttach().Borrow, cmd.GetAttach().Task = true, at
	return cmd
}

func stoppedVM(name, disk string) *pb.Command {
	return &pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Create: true, Vm: &pb.VM{Name: name, Volume: disk, Cpus: 1, MemoryBytes: 1 << 28, Desired: "stopped"}}}}
}

// assignTask assigns a task to a host, or queues it again if host is "". It returns its last attempt.
func (c *cluster) assignTask(id uint64, host string) *pb.TaskAttempt {
	c.t.Helper()
	as := &pb.TaskAssignment{Task: &pb.TaskAttempt{Id: id, Attempt: TaskByID(c.kv, id).Attempt}, Host: host}
	c.ok(&pb.Command{Op: &pb.Command_AssignTasks{AssignTasks: &pb.AssignTasks{Assignments: []*pb.TaskAssignment{as}}}})
	return &pb.TaskAttempt{Id: id, Attempt: TaskByID(c.kv, id).Attempt}
}

func (c *cluster) runTask(s *pb.TaskScope) *pb.TaskAttempt {
	c.t.Helper()
	return c.assignTask(c.ok(newTaskOf(s)).Task.Id, "host-2")
}

func (c *cluster) taskIs(id uint64, want pb.TaskState) *pb.Task {
	c.t.Helper()
	t := TaskByID(c.kv, id)
	if t.GetState() != want {
		c.t.Fatalf("task %d is not %v: %v", id, want, t)
	}
	return t
}

// cutOf prepares a snapshot of an attached volume, and returns the command that names it.
func (c *cluster) cutOf(volume, name, owner string) *pb.Command {
	c.t.Helper()
	v := c.volume(volume)
	c.ok(prepare(v, v.Top))
	cmd := nameCuts(name, &pb.Cut{VolumeId: v.Id, Layer: v.Top, SizeBytes: v.SizeBytes})
	cmd.GetNameSnapshots().Owner = owner
	return cmd
}

// makeEverything lets a task create an attached volume, a snapshot of v, a clone of that and a VM,
// and hold a user's snapshot.
func (c *cluster) makeEverything() *pb.TaskAttempt {
	c.t.Helper()
	c.snap("v", "users")
	at := c.runTask(&pb.TaskScope{ReadVolumes: []uint64{1}, Creates: true})
	c.ok(sentBy(at, create("new")))
	v := c.ok(borrowFor(at, "new", "host-2")).Volume
	c.ok(allocate(v, v.Epoch, 0))
	c.ok(sentBy(at, c.cutOf("v", "tasks", "")))
	c.ok(sentBy(at, cloneOf("v", "tasks", "clone")))
	c.ok(sentBy(at, stoppedVM("vm", "clone")))
	c.ok(sentBy(at, &pb.Command{Op: &pb.Command_UpdateSnapshot{UpdateSnapshot: &pb.UpdateSnapshot{Volume: "v", Name: "users", Hold: TaskOwner(at.Id)}}}))
	return at
}

func TestTaskReleasesOrRemovesWhatItOwns(t *testing.T) {
	for name, end := range map[string]func(*pb.TaskAttempt) *pb.Command{
		"done": func(at *pb.TaskAttempt) *pb.Command { return reportOf(at, &pb.UpdateTask{State: taskDone}) },
		"discarded": func(at *pb.TaskAttempt) *pb.Command {
			return reportOf(at, &pb.UpdateTask{State: taskDone, Discard: true})
		},
		"failed":    func(at *pb.TaskAttempt) *pb.Command { return reportOf(at, &pb.UpdateTask{State: taskFailed}) },
		"cancelled": func(at *pb.TaskAttempt) *pb.Command { return cancelOf(at.Id) },
	} {
		c := newTaskCluster(t)
		at := c.makeEverything()
		c.ok(sentBy(at, &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "vm", Revision: 1, Host: "host-3", Desired: "running"}}}))
		c.ok(attach("clone", "host-3", false)) // by the VM's host
		c.ok(end(at))
		c.audit()
		kept := name == "done"
		for what, exists := range map[string]bool{"volume": c.volume("new") != nil, "clone": c.volume("clone") != nil, "VM": VMByName(c.kv, "vm") != nil,
			"snapshot": snapshot(c.volume("v"), "tasks") != nil, "running VM": len(VMsOn(c.kv, "host-3")) > 0 || !RemovedByTask(c.kv, "vm")} {
			if exists != kept {
				t.Errorf("%s: the %s exists: %v", name, what, exists)
			}
		}
		if all := fmt.Sprint(Volumes(c.kv), VMs(c.kv)); strings.Contains(all, "task:") || len(DeletedVolumes(c.kv)) > 0 || snapshot(c.volume("v"), "users") == nil {
			t.Errorf("%s: left %s and %v", name, all, DeletedVolumes(c.kv))
		}
		if kept {
			c.ok(attach("new", "host-1", false))
		}
	}
}

func TestUnfinishedVolumeIsOnlyForItsTask(t *testing.T) {
	c := newTaskCluster(t)
	at, other := c.makeEverything(), c.runTask(&pb.TaskScope{Creates: true})
	v := c.volume("new")
	for _, cmd := range []*pb.Command{
		attach("new", "host-1", true), attach("new", "host-2", false), borrowFor(nil, "new", "host-2"), borrowFor(other, "new", "host-2"),
		remove("new"), stoppedVM("users", "new"), newTaskOf(&pb.TaskScope{ReadVolumes: []uint64{v.Id}}),
		{Op: &pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{Volume: "new", SizeBytes: 2 << 30}}},
		{Op: &pb.Command_HandOver{HandOver: &pb.HandOver{VolumeId: v.Id, Epoch: v.Epoch, Host: "host-1", Session: "gw"}}},
		{Op: &pb.Command_DeleteVm{DeleteVm: &pb.DeleteVM{Name: "vm"}}},
		{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "vm", Revision: 1, Host: "host-3", Desired: "running"}}},
	} {
		c.rejected(cmd, status.Held, "cairn task cancel 1")
	}
	forged := stoppedVM("forged", "v")
	forged.GetPutVm().Vm.Owner = TaskOwner(at.Id)
	if vm := c.ok(forged).Vm; vm.Owner != "" {
		t.Errorf("a user's VM belongs to %s", vm.Owner)
	}
}

func TestEndedAttemptIsFenced(t *testing.T) {
	c := newTaskCluster(t)
	old := c.makeEverything()
	epoch := c.volume("new")
	c.assignTask(old.Id, "")
	at := c.assignTask(old.Id, "host-2")
	for _, cmd := range []*pb.Command{sentBy(old, create("late")), sentBy(old, remove("new")), reportOf(old, &pb.UpdateTask{State: taskDone}),
		borrowFor(old, "new", "host-2"), borrowFor(old, "v", "host-1"), allocate(epoch, epoch.Epoch, 1)} {
		c.rejected(cmd, status.Fenced)
	}
	if v := c.ok(borrowFor(at, "new", "host-3")).Volume; v.Epoch <= epoch.Epoch || !v.Moved {
		t.Errorf("the new attempt neither has a new epoch nor waits for the old lease: %v", v)
	}
}

func TestTaskProgressIsCommittedWithItsCommand(t *testing.T) {
	c := newTaskCluster(t)
	at := c.runTask(&pb.TaskScope{Creates: true})
	for _, x := range []struct{ volume, step, want string }{{"v", "refused", ""}, {"new", "created", "created"}} {
		cmd := sentBy(at, create(x.volume))
		cmd.TaskProgress = &pb.TaskProgress{Step: x.step}
		if c.do(cmd); TaskByID(c.kv, at.Id).Progress.GetStep() != x.want {
			t.Errorf("after creating %s: %v", x.volume, TaskByID(c.kv, at.Id))
		}
	}
	c.rejected(reportOf(at, &pb.UpdateTask{Progress: &pb.TaskProgress{Cursor: make([]byte, maxTaskCursor+1)}}), status.TooBig)
	c.ok(reportOf(at, &pb.UpdateTask{Log: append(slices.Repeat([]string{"old"}, 200), strings.Repeat("ü", 3000)[2:]+"x")}))
	if row := TaskByID(c.kv, at.Id); row.LogLines != 201 || len(row.Log) != maxTaskLogLines || len(row.Log[len(row.Log)-1]) > maxTextBytes {
		t.Errorf("%d of %d lines are kept", len(row.Log), row.LogLines)
	}
}

func TestTaskFailsAfterCrashesWithoutProgress(t *testing.T) {
	c := newTaskCluster(t)
	id := c.ok(newTaskOf(nil)).Task.Id
	crash := func(cursor string) {
		at := c.assignTask(id, "host-1")
		c.ok(reportOf(at, &pb.UpdateTask{Begin: true}))
		c.ok(reportOf(at, &pb.UpdateTask{Progress: &pb.TaskProgress{Cursor: []byte(cursor), DoneBytes: uint64(at.Attempt)}}))
		c.rejected(reportOf(at, &pb.UpdateTask{Begin: true}), status.Fenced)
	}
	for i := range 2 * MaxCrashes {
		crash(fmt.Sprint(i))
	}
	for range MaxCrashes - 1 {
		c.taskIs(id, taskQueued)
		crash(fmt.Sprint(2*MaxCrashes - 1))
	}
	if row := c.taskIs(id, taskFailed); !strings.Contains(row.Reason, "crashed 5 times") || row.Status == 0 {
		t.Errorf("%v", row)
	}
}

func TestWaitingTaskBacksOff(t *testing.T) {
	c := newTaskCluster(t)
	id := c.ok(newTaskOf(nil)).Task.Id
	wait := func(p *pb.TaskProgress) time.Duration {
		c.ok(reportOf(c.assignTask(id, "host-1"), &pb.UpdateTask{State: taskWaiting, Reason: "the target is full", Progress: p}))
		due := c.taskIs(id, taskWaiting).RetryClockNs
		if len(DueTasks(c.kv, due-1)) != 0 || len(DueTasks(c.kv, due)) != 1 {
			t.Fatal("the task is not due at its time")
		}
		return time.Duration(due - Clock(c.kv))
	}
	for want, i := firstRetry, 0; i < 70; want, i = min(2*want, lastRetry), i+1 {
		if got := wait(nil); got != want {
			t.Fatalf("wait %d lasts %v, not %v", i, got, want)
		}
	}
	if got := wait(&pb.TaskProgress{Step: "next"}); got != firstRetry {
		t.Errorf("after progress it waits %v", got)
	}
}

func TestAssignmentRespectsLocksAndSlots(t *testing.T) {
	for _, s := range []*pb.TaskScope{{WriteVolumes: []uint64{1}}, {Locks: []string{"drill"}}} {
		c := newTaskCluster(t)
		first, second := c.runTask(s), c.runTask(s)
		c.ok(reportOf(first, &pb.UpdateTask{State: taskWaiting}))
		c.assignTask(second.Id, "host-1")
		c.taskIs(second.Id, taskQueued)
		c.ok(cancelOf(first.Id))
		c.assignTask(second.Id, "host-1")
		c.taskIs(second.Id, taskRunning)
	}
	c := newTaskCluster(t)
	for range TasksPerHost + 1 {
		c.runTask(nil)
	}
	if n := len(TasksOn(c.kv, "host-2")); n != TasksPerHost {
		t.Errorf("a host runs %d tasks", n)
	}
}

func TestTaskThatNoHostCanRunIsRefused(t *testing.T) {
	c := newTaskCluster(t)
	c.rejected(newTaskOf(&pb.TaskScope{ReadVolumes: []uint64{9}}), status.NotFound)
	c.rejected(newTaskOf(&pb.TaskScope{Vm: "none"}), status.NotFound)
	c.rejected(newTaskOf(&pb.TaskScope{Repository: "none"}), status.NotFound)
	c.rejected(newTaskOf(&pb.TaskScope{Keys: []string{"none"}}), status.NotFound, "no host has")
	c.ok(register("host-1", "")) // downgraded
	c.rejected(newTaskOf(&pb.TaskScope{ReadVolumes: []uint64{1}}), status.Unsupported, "attached on host host-1")
	id := c.ok(newTaskOf(nil)).Task.Id
	c.assignTask(id, "host-1")
	c.taskIs(id, taskQueued)
	c.ok(register("host-2", ""))
	c.ok(register("host-3", ""))
	c.rejected(newTaskOf(nil), status.Unsupported)
}

func TestTaskHistoryIsBounded(t *testing.T) {
	c := newTaskCluster(t)
	active, ended := c.ok(newTaskOf(nil)).Task.Id, c.ok(newTaskOf(nil)).Task.Id
	c.ok(cancelOf(ended))
	a, events := &apply{kv: c.kv}, len(Events(c.kv, 0, 0))
	for range KeptTasks + 10 {
		row, err := a.startTask(&pb.Task{Kind: "test", Policy: "hourly"})
		if err != nil {
			t.Fatal(err)
		}
		a.endTask(row, taskDone, "")
	}
	c.taskIs(active, taskQueued)
	c.taskIs(ended, taskCancelled)
	if n, more := len(Tasks(c.kv)), len(Events(c.kv, 0, 0))-events; n != KeptTasks+2 || more != 0 || activeTasks(c.kv, "") != 1 {
		t.Errorf("%d tasks are kept, %d count as active, and they logged %d events", n, activeTasks(c.kv, ""), more)
	}
}

func TestRemovingUserCancelsTheirTasks(t *testing.T) {
	c := newTaskCluster(t)
	var ids []uint64
	for i, user := range []string{"ann", "bob", "eve"} {
		c.ok(trustChange(&pb.ChangeTrust{Add: []*pb.Identity{{Name: UserKind + user, Key: bytes.Repeat([]byte{byte(i)}, 32), Role: "operator"}}}))
		cmd := newTaskOf(nil)
		cmd.Owner = UserKind + user
		ids = append(ids, c.ok(cmd).Task.Id)
	}
	for _, user := range []string{"ann", "bob"} { // ann only logs out
		cmd := trustChange(&pb.ChangeTrust{Remove: []string{UserKind + user}})
		cmd.Who = "ann"
		c.ok(cmd)
	}
	for i, want := range []pb.TaskState{taskQueued, taskCancelled, taskQueued} {
		c.taskIs(ids[i], want)
	}
}

func TestRestorePausesTasks(t *testing.T) {
	c := newTaskCluster(t)
	writer, maker := c.runTask(&pb.TaskScope{WriteVolumes: []uint64{1}}), c.runTask(&pb.TaskScope{Creates: true})
	c.ok(sentBy(maker, create("new")))
	n := c.restored(77)
	n.taskIs(writer.Id, taskPaused)
	n.rejected(reportOf(writer, &pb.UpdateTask{State: taskDone}), status.Fenced)
	n.assignTask(writer.Id, "host-1")
	n.taskIs(writer.Id, taskPaused)
	if _, err := (&apply{kv: n.kv}).startTask(&pb.Task{Kind: "test", Policy: "hourly"}); status.Of(err) != status.Held {
		t.Errorf("a policy starts a task: %v", err)
	}

	// The original may have finished the volume, so it must be neither overwritten nor removed.
	n.taskIs(maker.Id, taskFailed)
	if v := n.volume("new"); v == nil || v.Owner != "" || v.Tags[UnfinishedTag] == "" {
		t.Errorf("the unfinished volume: %v", v)
	}

	n.ok(&pb.Command{Op: &pb.Command_TrustVolume{TrustVolume: &pb.TrustVolume{Volume: "v"}}})
	users := n.runTask(&pb.TaskScope{WriteVolumes: []uint64{1}}) // a paused task does not block it
	n.ok(reportOf(users, &pb.UpdateTask{State: taskDone}))
	if again := n.restored(78).ok(newTaskOf(nil)).Task.Id; users.Id < idGap || again < users.Id+idGap/2 {
		t.Errorf("ids after two restores: %d, %d", users.Id, again)
	}
	n.ok(&pb.Command{Op: &pb.Command_ResumeTasks{ResumeTasks: &pb.ResumeTasks{}}})
	if at := n.assignTask(writer.Id, "host-1"); TasksPaused(n.kv) || at.Attempt <= attemptGap {
		t.Errorf("resumed as attempt %d", at.Attempt)
	}
	n.taskIs(writer.Id, taskRunning)
}

func TestRestoreRepeatsADrill(t *testing.T) {
	for format, repeats := range map[uint32]bool{TaskFormat: false, Format: true} {
		c := newTaskClusterAt(t, format)
		a, subject := &apply{kv: c.kv}, &pb.PolicySubject{VolumeId: 1}
		spec := &pb.Task{Kind: "test", Summary: "a drill", Policy: "p", Scope: &pb.TaskScope{Creates: true}}
		if err := a.startDrill(&pb.ProtectionPolicy{Name: "p"}, a.protection("p", subject), &pb.SchedulePolicy{Task: spec}); err != nil {
			t.Fatal(err)
		}
		c.ok(sentBy(c.assignTask(Drilling(c.kv).Id, "host-2"), create("scratch")))
		n := c.restored(77)
		job, kept := Protections(n.kv, "p")[0].Drill, n.volume("scratch") != nil
		if Drilling(n.kv) != nil || job.Requested != repeats || job.Last.GetFailed() == repeats || kept == repeats {
			t.Errorf("version %d: the drill is {%v}; its volume is kept: %v", format, job, kept)
		}
	}
}

// An older node sees no operation in a task's command, and ignores Command.task.
func TestTasksAreUnknownBeforeVersion7(t *testing.T) {
	at := &pb.TaskAttempt{Id: 1, Attempt: 1}
	var sums []uint64
	for _, cmds := range [][]*pb.Command{
		{newTaskOf(nil), cancelOf(1), reportOf(at, &pb.UpdateTask{}), sentBy(at, create("v")), borrowFor(at, "v", "host-1")},
		{{}, {}, {}, create("v"), borrowFor(nil, "v", "host-1")},
	} {
		c := newCluster(t)
		c.raise(TaskFormat - 1)
		for _, cmd := range cmds {
			if err := CheckFormat(c.kv, cmd); (err != nil) != (sums == nil) {
				t.Errorf("%v: %v", cmd, err)
			}
			c.do(cmd)
		}
		sums = append(sums, HashAll(c.kv))
	}
	if sums[0] != sums[1] {
		t.Error("the states differ")
	}
}

func TestTaskHintsAndWords(t *testing.T) {
	row := &pb.Task{Id: 7, State: taskRunning, Reason: "one wording"}
	k, old := key(tTask, row.Id), encode(row)
	row.Progress, row.ProgressClockNs = &pb.TaskProgress{DoneBytes: 1}, 5
	if h := Hint(k, old, encode(row)); h != nil {
		t.Errorf("progress wakes all watchers: %v", h)
	}
	old, row.Reason = encode(row), "another"
	if Hint(k, old, encode(row)).GetTask() != 7 {
		t.Error("a new reason is not announced")
	}
	if HashPair(k, old)-HashWords(k, old) != HashPair(k, encode(row))-HashWords(k, encode(row)) {
		t.Error("nodes that word a reason differently have diverged")
	}
}

// Unsupported makes a flatten or rekey run in its command, on the host that has the key.
func TestTaskWhoseKeyIsOnlyOnAnOldHostIsUnsupported(t *testing.T) {
	c := newTaskCluster(t)
	h := HostByName(c.kv, "host-3")
	h.Features, h.Wraps = nil, map[string]string{"k": "mark"}
	c.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: h}}})
	v := c.ok(create("secret")).Volume
	v.WrappedBy = "k"
	put(c.kv, key(tVolume, v.Id), v)
	c.refused(status.Unsupported, "host-3", newTaskOf(&pb.TaskScope{WriteVolumes: []uint64{v.Id}}))
}

// The command then does the work itself, or fails at once.
func TestTaskIsRefusedIfAllHostsAreDrained(t *testing.T) {
	c := newTaskCluster(t)
	for _, h := range Hosts(c.kv) {
		c.ok(newTaskOf(nil))
		c.ok(drain(h.Name, true))
	}
	c.rejected(newTaskOf(&pb.TaskScope{WriteVolumes: []uint64{1}}), status.Unsupported, "drained")
}
