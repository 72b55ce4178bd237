package leader_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/sim/metarig"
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
	r.Do(metarig.PutPolicy(metarig.Hourly("")))
	r.run(2*time.Hour, time.Minute/2)
	total := func() (runs uint64) {
		for _, rec := range state.Protections(r.KV, "p") {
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
	for _, rec := range state.Protections(r.KV, "p") {
		if rec.Missed > 0 {
			t.Fatalf("missed runs: %v", rec)
		}
	}
}

func TestRunIsSkippedWhileThePreviousLastsAndMissedRunsBecomeOne(t *testing.T) {
	r := newPolicyRig(t, "v")
	r.Do(metarig.PutPolicy(metarig.Hourly("")))
	r.run(3*time.Hour, 5*time.Minute)
	runs := r.Status("v").Record.Sequence
	for range 5 * 12 {
		r.Lead(5 * time.Minute) // no worker finishes
	}
	if st := r.Status("v"); st.Record.Sequence != runs+1 || !st.SnapshotOverdue {
		t.Fatalf("after %d runs, and five hours with a slow one: %v", runs, st)
	}
	r.run(15*time.Minute, 5*time.Minute)
	if st := r.Status("v"); st.Record.Sequence != runs+2 || st.Record.Missed < 3 || st.SnapshotOverdue {
		t.Fatalf("after %d runs, a slow one and one to catch up: %v", runs, st)
	}
}

func TestOutdatedDecisionOfALeaderIsRefused(t *testing.T) {
	r := newPolicyRig(t, "v")
	p := r.Do(metarig.PutPolicy(metarig.Hourly(""))).Policy
	op := &pb.SchedulePolicy{Action: pb.SchedulePolicy_RUN, Policy: "p", PolicyRevision: p.Revision, Subject: &pb.PolicySubject{VolumeId: state.VolumeByName(r.KV, "v").Id},
		Run: &pb.PolicyRun{Name: "x"}, Task: &pb.Task{Kind: policy.RunKind, Policy: "p"}}
	r.run(time.Second, time.Second)
	if _, err := r.Try(&pb.Command{Op: &pb.Command_SchedulePolicy{SchedulePolicy: op}}); status.Of(err) != status.Conflict || len(state.Tasks(r.KV)) != 1 {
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
		"none of the hosts": func(r *policyRig) { r.Up = "a" },
	} {
		r := newPolicyRig(t, "v")
		r.Do(metarig.PutPolicy(metarig.Hourly("safe")))
		r.run(3*time.Hour, 5*time.Minute)
		kept := len(r.backups)
		breakIt(r)
		r.run(8*time.Hour, 5*time.Minute)
		st := r.Status("v")
		if st.SnapshotOverdue || !st.BackupOverdue || !strings.Contains(st.Record.Run.Last.Reason, name) || len(r.backups) != kept || len(r.Snapshots("v")) > 5 {
			t.Errorf("%s: %d of %d backups, snapshots %v: %v", name, len(r.backups), kept, r.Snapshots("v"), st)
		}
		r.before, r.Up = func(string) error { return nil }, "ab"
		if r.run(2*time.Hour, 5*time.Minute); r.Status("v").BackupOverdue || r.Status("v").Record.Run.Last.Failed {
			t.Errorf("%s: the policy does not recover: %v", name, r.Status("v"))
		}
	}
}

func TestEncryptedDataStaysOutOfAnUnencryptedRepository(t *testing.T) {
	r := newPolicyRig(t, "v")
	withMetadata := metarig.Hourly("plain")
	withMetadata.Selector.Metadata = true
	if _, err := r.Try(metarig.PutPolicy(withMetadata)); status.Of(err) != status.Permission {
		t.Errorf("the metadata into an unencrypted repository: %v", err)
	}
	r.Do(metarig.PutPolicy(metarig.Hourly("plain")))
	r.Create(&pb.CreateVolume{Name: "secret", WrappedBy: "k"})
	r.run(2*time.Hour, 5*time.Minute)
	if st := r.Status("secret"); st.Snapshot == nil || st.Backup != nil || !strings.Contains(st.Record.Run.Last.Reason, "is not encrypted") || r.Status("v").Backup == nil {
		t.Errorf("an encrypted volume that appeared later: %v", st)
	}
	other := metarig.Hourly("plain")
	other.Name = "other"
	if _, err := r.Term.Prepare(metarig.PutPolicy(other), r.Boot); status.Of(err) != status.Permission {
		t.Errorf("a new policy for it: %v", err)
	}
	if _, err := r.Try(&pb.Command{Op: &pb.Command_DeleteRepository{DeleteRepository: &pb.DeleteRepository{Name: "plain"}}}); status.Of(err) != status.Held {
		t.Errorf("removing a policy's repository: %v", err)
	}
}

func TestFullStoresLeaveOnlyTheSnapshotsOfBackups(t *testing.T) {
	r := newPolicyRig(t, "v")
	v := state.VolumeByName(r.KV, "v")
	r.Do(&pb.Command{Op: &pb.Command_Allocate{Allocate: &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Indices: []uint32{0}, Chunks: []*pb.Chunk{{Stores: [][]byte{storeOf('a')}}}}}})
	p := metarig.Hourly("safe")
	p.BackupEverySeconds = 4 * 3600
	r.Percent = 95
	r.Do(metarig.PutPolicy(p))
	r.run(10*time.Hour, 5*time.Minute)
	st := r.Status("v")
	if len(r.Snapshots("v")) != 1 || st.BackupOverdue || st.Record.Missed == 0 || st.DrillBlocked != "" {
		t.Fatalf("snapshots %v: %v", r.Snapshots("v"), st)
	}
}

func TestDrillsRunOneAtATimeAndAMismatchCausesAFullBackup(t *testing.T) {
	r := newPolicyRig(t, "v", "w")
	p := metarig.Hourly("safe")
	p.BackupEverySeconds, p.EverySeconds, p.DrillEverySeconds = 24*3600, 24*3600, 30*24*3600
	r.Do(metarig.PutPolicy(p))
	r.run(time.Minute, 10*time.Second)
	drills := r.Running(policy.DrillKind)
	if len(drills) != 1 || !strings.Contains(drills[0].Summary, "volume v") {
		t.Fatalf("drills: %v", drills)
	}
	r.End(drills[0], status.Errorf(status.Corrupt, "piece 3 differs"))
	if st := r.Status("v"); st.Backup != nil || st.Volumes[0].Backup != nil || !st.Record.Drill.Last.Mismatch {
		t.Fatalf("a wrong backup counts as good: %v", st)
	}
	r.run(time.Minute, 10*time.Second)
	points := r.Status("v").Record.Backups.Points
	if len(points) != 2 || !points[0].Bad || !points[1].Full || !slices.Contains(points[1].Tiers, "monthly") || r.Status("v").Record.NeedsFull {
		t.Fatalf("after the mismatch: %v", points)
	}
	r.End(r.Running(policy.DrillKind)[0], nil)
	if st := r.Status("w"); st.Record.Passed != 1 {
		t.Fatalf("the second drill: %v", st)
	}
	r.run(13*time.Hour, 10*time.Minute)
	if d := r.Running(policy.DrillKind); len(d) != 1 || !strings.Contains(d[0].Summary, "volume v") {
		t.Fatalf("the failed drill is not repeated: %v", d)
	}
}

func TestRemovingAVolumeOrAPolicyLeavesItsBackups(t *testing.T) {
	r := newPolicyRig(t, "v", "w")
	r.Do(metarig.PutPolicy(metarig.Hourly("safe")))
	r.run(4*time.Hour, 5*time.Minute)
	var before []string
	for name := range r.backups {
		before = append(before, name)
	}
	snapshots := r.Snapshots("w")
	r.Do(&pb.Command{Op: &pb.Command_DeletePolicy{DeletePolicy: &pb.DeletePolicy{Name: "p"}}})
	r.Do(metarig.PutPolicy(metarig.Hourly("safe")))
	r.run(6*time.Hour, 5*time.Minute)
	v := state.VolumeByName(r.KV, "v")
	before = append(before, "v@"+r.Status("v").Backup.Name)
	r.Do(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: v.Id, Epoch: v.Epoch}}})
	r.Do(&pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "v"}}})
	r.Housekeep(&pb.Housekeeping{})
	r.Create(&pb.CreateVolume{Name: "v"})
	r.run(6*time.Hour, 5*time.Minute)
	r.End(r.Running(policy.RetireKind)[0], nil)
	r.Lead(time.Minute)
	for _, name := range before {
		if r.backups[name] == nil {
			t.Errorf("backup %s has expired", name)
		}
	}
	if now := r.Snapshots("w"); !slices.Equal(now[:len(snapshots)], snapshots) || len(state.Protections(r.KV, "p")) != 2 {
		t.Errorf("snapshots %v, were %v; %d records", now, snapshots, len(state.Protections(r.KV, "p")))
	}
}

func TestTenantSeesAndChangesOnlyItsOwnPolicies(t *testing.T) {
	r := newPolicyRig(t, "other")
	r.Create(&pb.CreateVolume{Name: "acme.db", Tenant: "acme"})
	clusters := r.Do(metarig.PutPolicy(metarig.Hourly("safe"))).Policy
	as := func(cmd *pb.Command) error {
		if err := state.Narrow(r.KV, "acme", cmd); err != nil {
			return err
		}
		_, err := r.Try(cmd)
		return err
	}
	own := func(edit func(p *pb.ProtectionPolicy)) *pb.Command {
		p := metarig.Hourly("")
		p.Name = "acme.p"
		edit(p)
		return metarig.PutPolicy(p)
	}
	for what, c := range map[string]struct {
		cmd  *pb.Command
		want status.Kind
	}{
		"change the cluster's": {metarig.PutPolicy(clusters), status.NotFound},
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
	report, seen, err := r.Term.Protection(r.KV, "acme", nil, r.Boot)
	if err != nil || len(report.Policies) != 1 || len(report.Missing) != 1 || len(seen) != 2 || len(r.Snapshots("other")) != 1 || len(r.Snapshots("acme.db")) != 2 {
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
	if res, hash := apply(metarig.PutPolicy(metarig.Hourly(""))); status.Kind(res.Status) != status.Unsupported || hash != unknown || state.NeedsFormat(metarig.PutPolicy(nil)) != 7 {
		t.Fatalf("%v", res)
	}
}

func TestLeaderStartsTheWeeklySweep(t *testing.T) {
	r := newPolicyRig(t)
	for day, want := range []int{0, 0, 0, 0, 0, 0, 2, 2} {
		r.Lead(24 * time.Hour)
		if err := r.Term.Sweep(r.Boot); err != nil || len(state.Tasks(r.KV)) != want {
			t.Fatalf("day %d: %v, %d tasks", day+1, err, len(state.Tasks(r.KV)))
		}
	}
}

func TestRunsDoNotCrowdOutOtherEvents(t *testing.T) {
	r := newPolicyRig(t, "v")
	detach := func() {
		v := state.VolumeByName(r.KV, "v")
		r.Do(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: v.Id, Epoch: v.Epoch}}})
	}
	r.Do(metarig.PutPolicy(metarig.Hourly("safe")))
	before := len(state.Events(r.KV, 0, 0))
	r.run(6*time.Hour, 5*time.Minute)
	detach() // by its user, which is logged
	r.Lead(2 * time.Hour)
	task := r.Running(policy.RunKind)[0]
	r.Do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "b", Session: "gateway", Borrow: true, Task: &pb.TaskAttempt{Id: task.Id, Attempt: task.Attempt}}}})
	r.work(task)
	detach()
	if added := state.Events(r.KV, 0, 0)[before:]; len(added) != 1 {
		t.Fatalf("events: %v", added)
	}
}

func TestSnapshotThatIsDeletedDuringItsRunReplacesNoOther(t *testing.T) {
	r := newPolicyRig(t, "v")
	r.Do(metarig.PutPolicy(metarig.Hourly("")))
	r.run(5*time.Hour, 5*time.Minute)
	before := r.Snapshots("v")
	r.before = func(action string) error {
		if now := r.Snapshots("v"); action == "after report" && len(now) > len(before) {
			r.Do(&pb.Command{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{Volume: "v", Name: now[len(before)]}}})
		}
		return nil
	}
	if r.run(3*time.Hour, 5*time.Minute); !slices.Equal(r.Snapshots("v"), before) {
		t.Fatalf("snapshots %v, were %v", r.Snapshots("v"), before)
	}
}

func TestVMSnapshotThatLacksADiskIsNoRecoveryPoint(t *testing.T) {
	r := newPolicyRig(t, "v", "w")
	r.Do(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Create: true, Vm: &pb.VM{Name: "web", Volume: "v", Disks: []string{"w"}, Desired: "stopped"}}}})
	r.Do(metarig.PutPolicy(metarig.Hourly("")))
	r.run(5*time.Hour, 5*time.Minute)
	names := r.Snapshots("w")
	r.Do(&pb.Command{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{Volume: "w", Name: names[2]}}})
	if st := r.Status("web"); st.Snapshot.GetName() != names[1] {
		t.Errorf("the newest recovery point of %v is %v", names, st.Snapshot)
	}
	if r.run(time.Hour, 5*time.Minute); len(r.Snapshots("w")) != 3 {
		t.Errorf("it took the place of a whole one: %v, were %v", r.Snapshots("w"), names)
	}
	if r.run(4*time.Hour, 5*time.Minute); slices.Contains(r.Snapshots("v"), names[2]) {
		t.Errorf("its other part does not expire: %v", r.Snapshots("v"))
	}
}

func TestShorterRetentionFreesAFullStore(t *testing.T) {
	r := newPolicyRig(t, "v")
	v := state.VolumeByName(r.KV, "v")
	r.Do(&pb.Command{Op: &pb.Command_Allocate{Allocate: &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Indices: []uint32{0}, Chunks: []*pb.Chunk{{Stores: [][]byte{storeOf('a')}}}}}})
	r.Do(metarig.PutPolicy(metarig.Hourly("")))
	r.run(5*time.Hour, 5*time.Minute)
	before := r.Snapshots("v")
	r.Percent = 95
	r.Change(func(p *pb.ProtectionPolicy) { p.Keep["hourly"] = 1 })
	r.run(policy.ShorterAfter+2*time.Hour, 10*time.Minute)
	if last := r.Status("v").Record.Run.Last; !slices.Equal(r.Snapshots("v"), before[2:]) || !strings.Contains(last.Reason, "nearly full") {
		t.Errorf("snapshots %v, were %v: %v", r.Snapshots("v"), before, last)
	}
}

func TestRunWaitsForAFlatten(t *testing.T) {
	r := newPolicyRig(t, "v")
	scope := &pb.TaskScope{WriteVolumes: []uint64{state.VolumeByName(r.KV, "v").Id}}
	r.Do(&pb.Command{Op: &pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: &pb.Task{Kind: state.FlattenKind, Scope: scope}}}})
	r.Do(metarig.PutPolicy(metarig.Hourly("")))
	if r.run(2*time.Hour, time.Minute); len(r.Snapshots("v")) > 0 {
		t.Fatalf("snapshots during the flatten: %v", r.Snapshots("v"))
	}
	r.End(r.Running(state.FlattenKind)[0], nil)
	if r.run(time.Minute, time.Minute); len(r.Snapshots("v")) != 1 {
		t.Errorf("snapshots after the flatten: %v", r.Snapshots("v"))
	}
}
