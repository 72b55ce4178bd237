package leader_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestRunsAreSpreadOverTheIntervalAndNoneIsMissed(t *testing.T) {
	var names []string
	for i := range 120 {
		names = append(names, fmt.Sprint("v", i))
	}
	r := newPolicyRig(t, names...)
	r.do(putPolicy(hourly("")))
	r.run(2*time.Hour, time.Minute/2)
	total := func() (runs uint64) {
		for _, rec := range state.Protections(r.kv, "p") {
			runs += rec.Sequence
		}
		return runs
	}
	first := total()
	for range 6 {
		before := total()
		if r.run(10*time.Minute, time.Minute/2); total()-before > 40 {
			t.Errorf("%d of 120 hourly runs fall into ten minutes", total()-before)
		}
	}
	if got := total() - first; got != 120 {
		t.Errorf("%d runs in an hour, want one for each of 120 volumes", got)
	}
	for _, rec := range state.Protections(r.kv, "p") {
		if rec.Missed > 0 {
			t.Fatalf("missed runs: %v", rec)
		}
	}
}

func TestRunIsSkippedWhileThePreviousLastsAndMissedRunsBecomeOne(t *testing.T) {
	r := newPolicyRig(t, "v")
	r.do(putPolicy(hourly("")))
	r.run(3*time.Hour, 5*time.Minute)
	runs := r.status("v").Record.Sequence
	for range 5 * 12 {
		r.lead(5 * time.Minute) // no worker finishes
	}
	if st := r.status("v"); st.Record.Sequence != runs+1 || !st.SnapshotOverdue {
		t.Fatalf("after %d runs, and five hours with a slow one: %v", runs, st)
	}
	r.run(15*time.Minute, 5*time.Minute)
	if st := r.status("v"); st.Record.Sequence != runs+2 || st.Record.Missed < 3 || st.SnapshotOverdue {
		t.Fatalf("after %d runs, a slow one and one to catch up: %v", runs, st)
	}
}

func TestOutdatedDecisionOfALeaderIsRefused(t *testing.T) {
	r := newPolicyRig(t, "v")
	p := r.do(putPolicy(hourly(""))).Policy
	op := &pb.SchedulePolicy{Action: pb.SchedulePolicy_RUN, Policy: "p", PolicyRevision: p.Revision, Subject: &pb.PolicySubject{VolumeId: state.VolumeByName(r.kv, "v").Id},
		Run: &pb.PolicyRun{Name: "x"}, Task: &pb.Task{Kind: policy.RunKind, Policy: "p"}}
	r.run(time.Second, time.Second)
	if _, err := r.try(&pb.Command{Op: &pb.Command_SchedulePolicy{SchedulePolicy: op}}); status.Of(err) != status.Conflict || len(state.Tasks(r.kv)) != 1 {
		t.Fatalf("a second start of the same run: %v", err)
	}
}

func TestSnapshotsGoOnWhileBackupsCannotBeMade(t *testing.T) {
	for name, breakIt := range map[string]func(r *policyRig){
		"is unreachable": func(r *policyRig) {
			r.before = func(action string) error {
				if action == "backup" {
					return status.Errorf(status.Unavailable, "the repository is unreachable")
				}
				return nil
			}
		},
		"none of the hosts": func(r *policyRig) { r.up = "a" },
	} {
		r := newPolicyRig(t, "v")
		r.do(putPolicy(hourly("safe")))
		r.run(3*time.Hour, 5*time.Minute)
		kept := len(r.backups)
		breakIt(r)
		r.run(8*time.Hour, 5*time.Minute)
		st := r.status("v")
		if st.SnapshotOverdue || !st.BackupOverdue || !strings.Contains(st.Record.Run.Last.Reason, name) || len(r.backups) != kept || len(r.snapshots("v")) > 5 {
			t.Errorf("%s: %d of %d backups, snapshots %v: %v", name, len(r.backups), kept, r.snapshots("v"), st)
		}
		r.before, r.up = func(string) error { return nil }, "ab"
		if r.run(2*time.Hour, 5*time.Minute); r.status("v").BackupOverdue || r.status("v").Record.Run.Last.Failed {
			t.Errorf("%s: the policy does not recover: %v", name, r.status("v"))
		}
	}
}

func TestEncryptedDataStaysOutOfAnUnencryptedRepository(t *testing.T) {
	r := newPolicyRig(t, "v")
	withMetadata := hourly("plain")
	withMetadata.Selector.Metadata = true
	if _, err := r.try(putPolicy(withMetadata)); status.Of(err) != status.Permission {
		t.Errorf("the metadata into an unencrypted repository: %v", err)
	}
	r.do(putPolicy(hourly("plain")))
	r.create(&pb.CreateVolume{Name: "secret", WrappedBy: "k"})
	r.run(2*time.Hour, 5*time.Minute)
	if st := r.status("secret"); st.Snapshot == nil || st.Backup != nil || !strings.Contains(st.Record.Run.Last.Reason, "is not encrypted") || r.status("v").Backup == nil {
		t.Errorf("an encrypted volume that appeared later: %v", st)
	}
	other := hourly("plain")
	other.Name = "other"
	if _, err := r.term.Prepare(putPolicy(other), r.boot); status.Of(err) != status.Permission {
		t.Errorf("a new policy for it: %v", err)
	}
	if _, err := r.try(&pb.Command{Op: &pb.Command_DeleteRepository{DeleteRepository: &pb.DeleteRepository{Name: "plain"}}}); status.Of(err) != status.Held {
		t.Errorf("removing a policy's repository: %v", err)
	}
}

func TestFullStoresLeaveOnlyTheSnapshotsOfBackups(t *testing.T) {
	r := newPolicyRig(t, "v")
	v := state.VolumeByName(r.kv, "v")
	r.do(&pb.Command{Op: &pb.Command_Allocate{Allocate: &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Indices: []uint32{0}, Chunks: []*pb.Chunk{{Stores: [][]byte{storeOf('a')}}}}}})
	p := hourly("safe")
	p.BackupEverySeconds, p.DrillEverySeconds = 4*3600, 3600
	r.percent = 95
	r.do(putPolicy(p))
	r.run(10*time.Hour, 5*time.Minute)
	st := r.status("v")
	if len(r.snapshots("v")) != 1 || st.BackupOverdue || st.Record.Missed == 0 || state.Drilling(r.kv) != nil || !strings.Contains(st.DrillBlocked, "70 %") || !st.DrillOverdue {
		t.Fatalf("snapshots %v: %v", r.snapshots("v"), st)
	}
}

func TestDrillsRunOneAtATimeAndAMismatchCausesAFullBackup(t *testing.T) {
	r := newPolicyRig(t, "v", "w")
	p := hourly("safe")
	p.BackupEverySeconds, p.EverySeconds, p.DrillEverySeconds = 24*3600, 24*3600, 30*24*3600
	r.do(putPolicy(p))
	r.run(time.Minute, 10*time.Second)
	drills := r.running(policy.DrillKind)
	if len(drills) != 1 || !strings.Contains(drills[0].Summary, "volume v") {
		t.Fatalf("drills: %v", drills)
	}
	r.end(drills[0], status.Errorf(status.Corrupt, "piece 3 differs"))
	if st := r.status("v"); st.Backup != nil || st.Volumes[0].Backup != nil || !st.Record.Drill.Last.Mismatch {
		t.Fatalf("a wrong backup counts as good: %v", st)
	}
	r.run(time.Minute, 10*time.Second)
	points := r.status("v").Record.Backups.Points
	if len(points) != 2 || !points[0].Bad || !points[1].Full || !slices.Contains(points[1].Tiers, "monthly") || r.status("v").Record.NeedsFull {
		t.Fatalf("after the mismatch: %v", points)
	}
	r.end(r.running(policy.DrillKind)[0], nil)
	if st := r.status("w"); st.Record.Passed != 1 {
		t.Fatalf("the second drill: %v", st)
	}
	r.run(13*time.Hour, 10*time.Minute)
	if d := r.running(policy.DrillKind); len(d) != 1 || !strings.Contains(d[0].Summary, "volume v") {
		t.Fatalf("the failed drill is not repeated: %v", d)
	}
}

func TestRemovingAVolumeOrAPolicyLeavesItsBackups(t *testing.T) {
	r := newPolicyRig(t, "v", "w")
	r.do(putPolicy(hourly("safe")))
	r.run(4*time.Hour, 5*time.Minute)
	var before []string
	for name := range r.backups {
		before = append(before, name)
	}
	snapshots := r.snapshots("w")
	r.do(&pb.Command{Op: &pb.Command_DeletePolicy{DeletePolicy: &pb.DeletePolicy{Name: "p"}}})
	r.do(putPolicy(hourly("safe")))
	r.run(6*time.Hour, 5*time.Minute)
	v := state.VolumeByName(r.kv, "v")
	before = append(before, "v@"+r.status("v").Backup.Name)
	r.do(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: v.Id, Epoch: v.Epoch}}})
	r.do(&pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "v"}}})
	r.housekeep(&pb.Housekeeping{})
	r.create(&pb.CreateVolume{Name: "v"})
	r.run(6*time.Hour, 5*time.Minute)
	for _, name := range before {
		if r.backups[name] == nil {
			t.Errorf("backup %s has expired", name)
		}
	}
	if now := r.snapshots("w"); !slices.Equal(now[:len(snapshots)], snapshots) || len(state.Protections(r.kv, "p")) != 2 {
		t.Errorf("snapshots %v, were %v; %d records", now, snapshots, len(state.Protections(r.kv, "p")))
	}
}

func TestTenantSeesAndChangesOnlyItsOwnPolicies(t *testing.T) {
	r := newPolicyRig(t, "other")
	r.create(&pb.CreateVolume{Name: "acme.db", Tenant: "acme"})
	clusters := r.do(putPolicy(hourly("safe"))).Policy
	as := func(cmd *pb.Command) error {
		if err := state.Narrow(r.kv, "acme", cmd); err != nil {
			return err
		}
		_, err := r.try(cmd)
		return err
	}
	own := func(edit func(p *pb.ProtectionPolicy)) *pb.Command {
		p := hourly("")
		p.Name = "acme.p"
		edit(p)
		return putPolicy(p)
	}
	for what, c := range map[string]struct {
		cmd  *pb.Command
		want status.Kind
	}{
		"change the cluster's": {putPolicy(clusters), status.NotFound},
		"remove the cluster's": {&pb.Command{Op: &pb.Command_DeletePolicy{DeletePolicy: &pb.DeletePolicy{Name: "p"}}}, status.NotFound},
		"run the cluster's":    {&pb.Command{Op: &pb.Command_RequestRun{RequestRun: &pb.RequestRun{Policy: "p"}}}, status.NotFound},
		"name without prefix":  {own(func(p *pb.ProtectionPolicy) { p.Name = "q" }), status.Invalid},
		"another tenant":       {own(func(p *pb.ProtectionPolicy) { p.Selector = &pb.PolicySelector{Tenant: "x"} }), status.Permission},
		"the metadata":         {own(func(p *pb.ProtectionPolicy) { p.Selector.Metadata = true }), status.Permission},
		"cluster's repository": {own(func(p *pb.ProtectionPolicy) { p.Repository, p.BackupEverySeconds, p.KeepBackups = "safe", 3600, p.Keep }), status.NotFound},
	} {
		if err := as(c.cmd); status.Of(err) != c.want {
			t.Errorf("%s: %v, want %v", what, err, c.want)
		}
	}
	if err := as(own(func(p *pb.ProtectionPolicy) { p.Selector.Volumes = []string{"other"} })); err != nil {
		t.Fatal(err)
	}
	r.run(time.Minute, 10*time.Second)
	report, seen, err := r.term.Protection(r.kv, "acme", nil, r.boot)
	if err != nil || len(report.Policies) != 1 || len(report.Missing) != 1 || len(seen) != 2 || len(r.snapshots("other")) != 1 || len(r.snapshots("acme.db")) != 2 {
		t.Fatalf("%v: %v, %v", err, report, seen)
	}
	for _, st := range seen {
		if st.Name != "acme.db" || st.Snapshot == nil || st.Record.Repository != "" {
			t.Errorf("the tenant sees %v", st)
		}
	}
}

func TestPoliciesAreUnknownBeforeTheirStateVersion(t *testing.T) {
	apply := func(cmd *pb.Command) (*pb.Result, uint64) {
		kv := state.NewMem()
		state.Apply(kv, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: 6}}})
		state.Apply(kv, &pb.Command{Session: "s", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
		cmd.Session, cmd.Seq = "s", 1
		return state.Apply(kv, cmd), state.HashAll(kv)
	}
	_, unknown := apply(&pb.Command{})
	if res, hash := apply(putPolicy(hourly(""))); status.Kind(res.Status) != status.Unsupported || hash != unknown || state.NeedsFormat(putPolicy(nil)) != 7 {
		t.Fatalf("%v", res)
	}
}

func TestLeaderStartsTheWeeklySweep(t *testing.T) {
	r := newPolicyRig(t)
	for day, want := range []int{0, 0, 0, 0, 0, 0, 2, 2} {
		r.lead(24 * time.Hour)
		if err := r.term.Sweep(r.boot); err != nil || len(state.Tasks(r.kv)) != want {
			t.Fatalf("day %d: %v, %d tasks", day+1, err, len(state.Tasks(r.kv)))
		}
	}
}

func TestRunsDoNotCrowdOutOtherEvents(t *testing.T) {
	r := newPolicyRig(t, "v")
	detach := func() {
		v := state.VolumeByName(r.kv, "v")
		r.do(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: v.Id, Epoch: v.Epoch}}})
	}
	r.do(putPolicy(hourly("safe")))
	before := len(state.Events(r.kv, 0, 0))
	r.run(6*time.Hour, 5*time.Minute)
	detach() // by its user, which is logged
	r.lead(2 * time.Hour)
	task := r.running(policy.RunKind)[0]
	r.do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "b", Session: "gateway", Borrow: true, Task: &pb.TaskAttempt{Id: task.Id, Attempt: task.Attempt}}}})
	r.work(task)
	detach()
	if added := state.Events(r.kv, 0, 0)[before:]; len(added) != 1 {
		t.Fatalf("events: %v", added)
	}
}

func TestSnapshotThatIsDeletedDuringItsRunReplacesNoOther(t *testing.T) {
	r := newPolicyRig(t, "v")
	r.do(putPolicy(hourly("")))
	r.run(5*time.Hour, 5*time.Minute)
	before := r.snapshots("v")
	r.before = func(action string) error {
		if now := r.snapshots("v"); action == "after report" && len(now) > len(before) {
			r.do(&pb.Command{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{Volume: "v", Name: now[len(before)]}}})
		}
		return nil
	}
	if r.run(3*time.Hour, 5*time.Minute); !slices.Equal(r.snapshots("v"), before) {
		t.Fatalf("snapshots %v, were %v", r.snapshots("v"), before)
	}
}

func TestVMSnapshotThatLacksADiskIsNoRecoveryPoint(t *testing.T) {
	r := newPolicyRig(t, "v", "w")
	r.do(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Create: true, Vm: &pb.VM{Name: "web", Volume: "v", Disks: []string{"w"}, Desired: "stopped"}}}})
	r.do(putPolicy(hourly("")))
	r.run(5*time.Hour, 5*time.Minute)
	names := r.snapshots("w")
	r.do(&pb.Command{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{Volume: "w", Name: names[2]}}})
	if st := r.status("web"); st.Snapshot.GetName() != names[1] {
		t.Errorf("the newest recovery point of %v is %v", names, st.Snapshot)
	}
	if r.run(time.Hour, 5*time.Minute); len(r.snapshots("w")) != 3 {
		t.Errorf("it took the place of a whole one: %v, were %v", r.snapshots("w"), names)
	}
	if r.run(4*time.Hour, 5*time.Minute); slices.Contains(r.snapshots("v"), names[2]) {
		t.Errorf("its other part does not expire: %v", r.snapshots("v"))
	}
}

func TestShorterRetentionFreesAFullStore(t *testing.T) {
	r := newPolicyRig(t, "v")
	v := state.VolumeByName(r.kv, "v")
	r.do(&pb.Command{Op: &pb.Command_Allocate{Allocate: &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Indices: []uint32{0}, Chunks: []*pb.Chunk{{Stores: [][]byte{storeOf('a')}}}}}})
	r.do(putPolicy(hourly("")))
	r.run(5*time.Hour, 5*time.Minute)
	before := r.snapshots("v")
	r.percent = 95
	r.change(func(p *pb.ProtectionPolicy) { p.Keep["hourly"] = 1 })
	r.run(policy.ShorterAfter+2*time.Hour, 10*time.Minute)
	if last := r.status("v").Record.Run.Last; !slices.Equal(r.snapshots("v"), before[2:]) || !strings.Contains(last.Reason, "nearly full") {
		t.Errorf("snapshots %v, were %v: %v", r.snapshots("v"), before, last)
	}
}

func TestRunWaitsForAFlatten(t *testing.T) {
	r := newPolicyRig(t, "v")
	scope := &pb.TaskScope{WriteVolumes: []uint64{state.VolumeByName(r.kv, "v").Id}}
	r.do(&pb.Command{Op: &pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: &pb.Task{Kind: state.FlattenKind, Scope: scope}}}})
	r.do(putPolicy(hourly("")))
	if r.run(2*time.Hour, time.Minute); len(r.snapshots("v")) > 0 {
		t.Fatalf("snapshots during the flatten: %v", r.snapshots("v"))
	}
	r.end(r.running(state.FlattenKind)[0], nil)
	if r.run(time.Minute, time.Minute); len(r.snapshots("v")) != 1 {
		t.Errorf("snapshots after the flatten: %v", r.snapshots("v"))
	}
}
