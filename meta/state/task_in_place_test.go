package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// restoreRig restores the VM web, with the disks a and b, in place.
type restoreRig struct {
	*cluster
	at      *pb.TaskAttempt
	sizes   map[string]uint64 // to expect after a rollback
	written map[string]uint32 // the layer to which the task has written
}

var rigDisks = []string{"a", "b"}

func rigScope() *pb.TaskScope {
	return &pb.TaskScope{InPlace: true, Vm: "web", WriteVolumes: []uint64{2, 3}}
}

func newRestoreRig(t *testing.T) *restoreRig {
	r := &restoreRig{cluster: newTaskCluster(t), sizes: map[string]uint64{}, written: map[string]uint32{}}
	for _, name := range rigDisks {
		r.sizes[name] = r.ok(detachOf(r.filled(name, 1))).Volume.SizeBytes
	}
	vm := stoppedVM("web", "a")
	vm.GetPutVm().Vm.Disks = []string{"b"}
	r.ok(vm)
	return r
}

// steps returns what happens before the task is done.
func (r *restoreRig) steps() []func() {
	cuts := &pb.NameSnapshots{}
	cut := func(name string) func() {
		return func() {
			r.ok(borrowFor(r.at, name, "host-2"))
			cuts.Cuts = append(cuts.Cuts, r.cutOf(name, "", "").GetNameSnapshots().Cuts...)
		}
	}
	write := func(name string) func() {
		return func() { r.written[name] = r.ok(borrowFor(r.at, name, TaskByID(r.kv, r.at.Id).Host)).Volume.Top }
	}
	return []func(){
		func() { r.at = r.runTask(rigScope()) },
		cut("a"), cut("b"),
		func() {
			cuts.Name = UndoSnapshot(r.at.Id)
			r.ok(sentBy(r.at, &pb.Command{Op: &pb.Command_SnapshotVm{SnapshotVm: &pb.SnapshotVM{Vm: "web", Revision: VMByName(r.kv, "web").Revision, Snapshots: cuts}}}))
		},
		func() {
			r.ok(sentBy(r.at, &pb.Command{Op: &pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{Volume: "a", SizeBytes: 2 * r.sizes["a"]}}}))
		},
		write("a"),
		func() { r.assignTask(r.at.Id, ""); r.at = r.assignTask(r.at.Id, "host-3") },
		write("b"),
	}
}

func (r *restoreRig) copyAll() *restoreRig {
	for _, step := range r.steps() {
		step()
	}
	return r
}

func (r *restoreRig) finish(change func(*pb.VM)) {
	cmd, vm := reportOf(r.at, &pb.UpdateTask{State: taskDone}), VMByName(r.kv, "web")
	change(vm)
	cmd.InPlace = &pb.InPlaceResult{Vm: vm, Backups: map[uint64]string{2: "a@1", 3: "b@1"}}
	r.ok(cmd)
}

// wantRestored requires that users have the disks back, and that all or none show the task's writes.
func (r *restoreRig) wantRestored(want bool) {
	r.t.Helper()
	for _, name := range rigDisks {
		v, shown := r.volume(name), false
		for l := layer(v, v.Top); l.GetHasParent(); l = layer(v, l.Parent) {
			shown = shown || l.Id == r.written[name]
		}
		if shown != want || !want && v.SizeBytes != r.sizes[name] || v.HolderHost != "" || LockHolder(r.kv, idName(v.Id)) != 0 {
			r.t.Fatalf("restored: %v, want %v: %v", shown, want, v)
		}
	}
	if all := fmt.Sprint(Volumes(r.kv), VMs(r.kv)); strings.Contains(all, "task:") || !TaskEnded(TaskByID(r.kv, r.at.Id)) {
		r.t.Fatalf("the task has left %s", all)
	}
	r.audit()
}

func TestInPlaceIsRolledBackAfterEachStep(t *testing.T) {
	for name, end := range map[string]func(*restoreRig){
		"cancelled":          func(r *restoreRig) { r.ok(cancelOf(r.at.Id)) },
		"failed":             func(r *restoreRig) { r.ok(reportOf(r.at, &pb.UpdateTask{State: taskFailed})) },
		"invalid definition": func(r *restoreRig) { r.finish(func(vm *pb.VM) { vm.Cpus, vm.Firmware = 4, "none" }) },
		"foreign disk":       func(r *restoreRig) { r.finish(func(vm *pb.VM) { vm.Cpus, vm.Disks = 4, []string{"v"} }) },
	} {
		for last := range newRestoreRig(t).steps() {
			t.Run(fmt.Sprint(name, last), func(t *testing.T) {
				r := newRestoreRig(t)
				for _, step := range r.steps()[:last+1] {
					step()
				}
				end(r)
				r.wantRestored(false)
				r.rejected(borrowFor(r.at, "a", "host-2"), status.Fenced)
				if vm := VMByName(r.kv, "web"); vm.Cpus != 1 || len(VMSnapshots(r.kv, vm))+len(r.volume("a").Tags) > 0 {
					t.Errorf("left %v and %v", vm, r.volume("a"))
				}
			})
		}
	}
}

func TestInPlaceCommitsAndCanBeUndone(t *testing.T) {
	r := newRestoreRig(t).copyAll()
	r.finish(func(vm *pb.VM) { vm.Cpus, vm.Needs = 4, &pb.VMNeeds{Priority: 9} })
	r.wantRestored(true)
	if vm := VMByName(r.kv, "web"); vm.Cpus != 4 || vm.Needs != nil || r.volume("b").Tags[RestoredFromTag] != "b@1" {
		t.Errorf("restored %v and %v", vm, r.volume("b"))
	}
	vm := r.ok(&pb.Command{Op: &pb.Command_RollbackVm{RollbackVm: &pb.RollbackVM{Vm: "web", Snapshot: UndoSnapshot(r.at.Id)}}}).Vm
	if r.wantRestored(false); vm.Cpus != 1 {
		t.Errorf("rolled back to %v", vm)
	}
}

// The disk may have been used elsewhere since the restore.
func TestUndoTakesARemovedDiskBackAsItIs(t *testing.T) {
	r := newRestoreRig(t).copyAll()
	r.finish(func(vm *pb.VM) { vm.Disks = nil })
	a, b := r.volume("a"), r.volume("b")
	vm := r.ok(commandOf(&pb.RollbackVM{Vm: "web", Snapshot: UndoSnapshot(r.at.Id)})).Vm
	if !slices.Equal(vm.Disks, []string{"b"}) || r.volume("a").Top == a.Top || r.volume("b").Top != b.Top {
		t.Errorf("the undo has left %v, %v and %v", vm, r.volume("a"), r.volume("b"))
	}
}

func TestInPlaceExcludesOthers(t *testing.T) {
	r := newRestoreRig(t)
	r.rejected(newTaskOf(&pb.TaskScope{InPlace: true, WriteVolumes: []uint64{1}}), status.Held, "detach it")
	r.rejected(newTaskOf(&pb.TaskScope{InPlace: true, Vm: "web", WriteVolumes: []uint64{2}}), status.Conflict)
	reader := r.runTask(&pb.TaskScope{ReadVolumes: []uint64{3}})
	r.copyAll()
	start := &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "web", Revision: VMByName(r.kv, "web").Revision, Host: "host-1", Desired: "running"}}}
	for _, cmd := range []*pb.Command{newTaskOf(rigScope()), attach("a", "host-1", true), remove("a"), deleteSnap("a", UndoSnapshot(r.at.Id)), dropVM("web", 0), start} {
		r.rejected(cmd, status.Held, "is being restored by task")
	}
	r.rejected(sentBy(r.at, remove("a")), status.Permission)
	r.rejected(sentBy(r.at, dropVM("web", 0)), status.Permission)

	// Policies keep their subjects, and tasks that read them wait.
	run, err := (&apply{kv: r.kv}).startTask(&pb.Task{Kind: "test", Policy: "hourly", Scope: &pb.TaskScope{ReadVolumes: []uint64{2}}})
	if inv := Inventory(r.kv); err != nil || len(inv.Volumes) != 3 || len(inv.VMs) != 1 {
		t.Fatalf("%v; policies select from %v", err, inv)
	}
	for _, want := range []pb.TaskState{taskQueued, taskRunning} {
		for _, id := range []uint64{reader.Id, run.Id} {
			r.assignTask(id, "host-1")
			r.taskIs(id, want)
		}
		r.ok(cancelOf(r.at.Id))
	}
}

func TestInPlaceAfterMetadataRestore(t *testing.T) {
	commit, cancel := func(r *restoreRig) { r.finish(func(*pb.VM) {}) }, func(r *restoreRig) { r.ok(cancelOf(r.at.Id)) }
	for name, c := range map[string]struct {
		afterBackup func(*restoreRig)
		known       []string // the volumes whose stores have learnt of that
		restored    bool
	}{
		"running":        {func(*restoreRig) {}, rigDisks, false},
		"done":           {commit, rigDisks, true},
		"just done":      {commit, rigDisks[1:], true},
		"cancelled":      {cancel, rigDisks, false},
		"just cancelled": {cancel, rigDisks[:1], false},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRestoreRig(t).copyAll()
			restored, original := r.restored(77), r.cluster
			c.afterBackup(r)
			if r.cluster = restored; TaskEnded(TaskByID(original.kv, r.at.Id)) {
				r.sizes["a"] *= 2 // as in the backup: a survey never shrinks a volume
			}
			r.ok(&pb.Command{Op: &pb.Command_ResumeTasks{ResumeTasks: &pb.ResumeTasks{}}})
			for _, name := range rigDisks {
				r.taskIs(r.at.Id, taskPaused)
				r.rejected(attach("a", "host-1", false), status.Held, "volume trust")
				found := &pb.FoundVolume{}
				if v := original.volume(name); slices.Contains(c.known, name) {
					found.Layers, found.LastLayer = v.Layers, v.LastLayer
				}
				r.ok(r.trust(name, found))
			}
			for _, name := range c.known {
				if was := original.volume(name); was.Owner == "" && r.volume(name).Top != was.Top {
					t.Errorf("volume %s has lost the layer with its guest's writes", name)
				}
			}
			r.wantRestored(c.restored)
		})
	}
}

func TestInPlaceWithUnknownOutcomeIsTagged(t *testing.T) {
	for _, begun := range []bool{false, true} {
		r := newRestoreRig(t)
		if begun {
			r.cluster = r.copyAll().restored(77)
			r.ok(cancelOf(r.at.Id))
		} else {
			r.steps()[0]()
			r.cluster = r.restored(77)
		}
		if r.wantRestored(begun); r.volume("a").Tags[UnfinishedTag] == "" {
			t.Errorf("begun: %v; the volume is %v", begun, r.volume("a"))
		}
	}
}

func TestInPlaceNeedsVersion8(t *testing.T) {
	c := newTaskClusterAt(t, inPlaceFormat-1)
	cmd := newTaskOf(&pb.TaskScope{InPlace: true, WriteVolumes: []uint64{1}})
	if err := CheckFormat(c.kv, cmd); status.Of(err) != status.Unsupported {
		t.Errorf("the leader answers %v", err)
	}
	if task := c.ok(cmd).Task; task.Overwrites || c.volume("v").Owner != "" { // an older leader has logged it
		t.Errorf("it has taken effect: %v", task)
	}
}
