package state

import (
	"fmt"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func putRepositoryOf(change func(*pb.Repository)) *pb.Command {
	r := &pb.Repository{Name: "nas", Url: "/mnt/backup", Id: "1", Hosts: []string{"host-2", "host-1"}, WrappedBy: "default", Secrets: &pb.RepositorySecrets{Sealed: []byte("x")}}
	change(r)
	return &pb.Command{Op: &pb.Command_PutRepository{PutRepository: &pb.PutRepository{Repository: r}}}
}

func deleteRepositoryOf(name string) *pb.Command {
	return &pb.Command{Op: &pb.Command_DeleteRepository{DeleteRepository: &pb.DeleteRepository{Name: name}}}
}

func TestRepositoryNeedsItsStateVersion(t *testing.T) {
	c := newCluster(t)
	c.raise(6)
	cmd := putRepositoryOf(func(*pb.Repository) {})
	if res := c.do(cmd); status.Kind(res.Status) != status.Unsupported || CheckFormat(c.kv, cmd) == nil || len(Repositories(c.kv)) > 0 {
		t.Errorf("before its state version: %v", res)
	}
}

func TestRepositoryRegistration(t *testing.T) {
	c := newTaskCluster(t)
	c.ok(putRepositoryOf(func(r *pb.Repository) { r.Tenant = "acme" }))
	for what, want := range map[string]struct {
		kind   status.Kind
		change func(*pb.Repository)
	}{
		"the same name":      {status.Exists, func(*pb.Repository) {}},
		"a second name":      {status.Exists, func(r *pb.Repository) { r.Name = "other" }},
		"an old revision":    {status.Conflict, func(r *pb.Repository) { r.Revision = 5 }},
		"another repository": {status.Conflict, func(r *pb.Repository) { r.Revision, r.Id = 1, "2" }},
		"a relative path":    {status.Invalid, func(r *pb.Repository) { r.Revision, r.Url = 1, "backup" }},
		"a locked directory": {status.Invalid, func(r *pb.Repository) { r.Revision, r.LockSeconds = 1, 3600 }},
		"no hosts":           {status.Invalid, func(r *pb.Repository) { r.Revision, r.Hosts = 1, nil }},
		"an unknown host":    {status.NotFound, func(r *pb.Repository) { r.Revision, r.Hosts = 1, []string{"host-9"} }},
		"another key only":   {status.Invalid, func(r *pb.Repository) { r.Revision, r.WrappedBy, r.Secrets = 1, "other", nil }},
	} {
		if res := c.do(putRepositoryOf(want.change)); status.Kind(res.Status) != want.kind {
			t.Errorf("%s: %v", what, res)
		}
	}
	c.ok(putRepositoryOf(func(r *pb.Repository) { r.Revision, r.Tenant, r.Secrets = 1, "acme", nil }))
	if r := RepositoryByName(c.kv, "nas"); r.Revision != 2 || r.Secrets == nil {
		t.Errorf("after a change without secrets: %v", r)
	}
	for tenant, want := range map[string]int{"": 1, "acme": 1, "zeta": 0} {
		all, _ := RepositoriesFor(c.kv, tenant, "")
		one, err := RepositoriesFor(c.kv, tenant, "nas")
		if len(all) != want || len(one) != want || want == 0 && status.Of(err) != status.NotFound || want == 1 && (all[0].Secrets != nil || one[0].Secrets != nil) {
			t.Errorf("tenant %q sees %v and %v, %v", tenant, all, one, err)
		}
	}
	if err := MayUseRepository(c.kv, "nas", "", c.volume("v")); status.Of(err) != status.Permission {
		t.Errorf("a volume of no tenant in the repository of one: %v", err)
	}
	if !keyInUse(c.kv, "default") {
		t.Error("the key of its secrets could be replaced unnoticed")
	}
}

// Only a listed host with the key is eligible, and a new host does not inherit from a removed one.
func TestRepositoryHosts(t *testing.T) {
	c := newTaskCluster(t)
	register := func(name string) {
		c.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: name, DataAddr: name + ":1", Wraps: map[string]string{"default": "f"}}}}})
	}
	register("listed")
	register("other")
	c.ok(putRepositoryOf(func(r *pb.Repository) { r.Hosts = []string{"listed", "host-1"} }))
	for host, want := range map[string]bool{"listed": true, "other": false, "host-1": false} {
		if err := CheckRepositoryHost(c.kv, "nas", host); (err == nil) != want {
			t.Errorf("host %s: %v", host, err)
		}
	}
	c.ok(&pb.Command{Op: &pb.Command_RemoveHost{RemoveHost: &pb.RemoveHost{Host: "listed"}}})
	register("listed")
	if CheckRepositoryHost(c.kv, "nas", "listed") == nil {
		t.Error("a new host has taken the place of a removed one")
	}
}

func TestSweepSchedule(t *testing.T) {
	c := newTaskCluster(t)
	c.ok(putRepositoryOf(func(r *pb.Repository) { r.WrappedBy, r.Secrets = "", nil }))
	c.ok(putRepositoryOf(func(r *pb.Repository) { r.Name, r.Id, r.Url, r.LockSeconds = "locked", "2", "s3://disks", 6*3600 }))
	began := RepositoryByName(c.kv, "nas").SweptClockNs
	for after, want := range map[time.Duration]string{time.Hour - 1: "[]", time.Hour: "[locked]", sweepInterval: "[locked nas]"} {
		if got := fmt.Sprint(SweepsDue(c.kv, began+int64(after))); got != want {
			t.Errorf("after %v: %s", after, got)
		}
	}
	sweep := func(clock int64) *pb.Task {
		res, err := (&apply{kv: c.kv, clock: began + clock}).sweepRepository(&pb.SweepRepository{Name: "nas"})
		if err != nil {
			t.Fatal(err)
		}
		return res.Task
	}
	week := int64(sweepInterval)
	early, first, repeated, meanwhile := sweep(week-1), sweep(week), sweep(week), sweep(2*week)
	if early != nil || first == nil || repeated != nil || meanwhile != nil {
		t.Fatalf("tasks: early %v, due %v, repeated %v, while that one lasts %v", early, first, repeated, meanwhile)
	}
	backup := c.ok(newTaskOf(&pb.TaskScope{Repository: "nas"})).Task
	if res := c.do(deleteRepositoryOf("nas")); status.Kind(res.Status) != status.Held || TaskEnded(TaskByID(c.kv, first.Id)) {
		t.Errorf("removing a repository in use: %v", res)
	}
	c.ok(cancelOf(backup.Id))
	c.ok(deleteRepositoryOf("nas"))
	c.taskIs(first.Id, taskCancelled)
}

// A backup that the original cluster may have completed is never begun again.
func TestRestoredMetadataFailsBegunBackups(t *testing.T) {
	c := newTaskCluster(t)
	c.ok(putRepositoryOf(func(r *pb.Repository) { r.WrappedBy, r.Secrets = "", nil }))
	scope := &pb.TaskScope{Repository: "nas", ReadVolumes: []uint64{1}}
	begun, queued := c.runTask(scope), c.ok(newTaskOf(scope)).Task
	c.taskIs(begun.Id, taskRunning)
	n := c.restored(77)
	n.taskIs(begun.Id, taskFailed)
	n.taskIs(queued.Id, taskPaused)
}

func TestExtendedLockMustFitThePolicies(t *testing.T) {
	c := newTaskCluster(t)
	lock := func(revision uint64, days int64) *pb.Command {
		return putRepositoryOf(func(r *pb.Repository) { r.Revision, r.Url, r.LockSeconds = revision, "s3://disks", days*24*3600 })
	}
	c.ok(lock(0, 30))
	put(c.kv, key(tPolicy, "hourly"), &pb.ProtectionPolicy{Name: "hourly", Repository: "nas", BackupEverySeconds: 3600})
	put(c.kv, key(tPolicy, "snapshots"), &pb.ProtectionPolicy{Name: "snapshots"})
	if res := c.do(lock(1, 365)); status.Kind(res.Status) != status.TooBig {
		t.Errorf("a year of hourly backups: %v", res)
	}
	c.ok(lock(1, 40))
}

func TestSweepStaysDueWhileTheTaskQueueIsFull(t *testing.T) {
	for _, version := range []uint32{TaskFormat, Format} {
		c := newTaskClusterAt(t, version)
		c.ok(putRepositoryOf(func(r *pb.Repository) { r.Url, r.LockSeconds = "s3://disks", 3600 }))
		for range MaxTasks {
			(&apply{kv: c.kv}).countTask(&pb.Task{}, 1)
		}
		sweep := commandOf(&pb.SweepRepository{Name: "nas"})
		sweep.ClockNs = Clock(c.kv) + int64(30*time.Minute)
		wantKind(t, c.do(sweep), status.TooBig, "unfinished tasks")
		if due := SweepsDue(c.kv, sweep.ClockNs); len(due) != 1 {
			t.Errorf("sweeps due after the refusal: %v", due)
		}
	}
}
