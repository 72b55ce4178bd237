package leader_test

import (
	"errors"
	"fmt"
	"maps"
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

// twoSites has the VM active at a, and a standby with the value 1 at b.
type twoSites struct {
	*testing.T
	a, b *metarig.Site
}

func newTwoSites(t *testing.T) twoSites {
	backups := new([]metarig.Backup)
	r := twoSites{t, metarig.NewSite(t.Fatalf, "a", backups, "d1", "d2"), metarig.NewSite(t.Fatalf, "b", backups)}
	r.change(r.a, 1)
	r.settle()
	r.want(r.b, policy.StandbyFollowing, 1)
	return r
}

func (r twoSites) change(s *metarig.Site, value int) metarig.Backup {
	r.Helper()
	if !s.Write(value) {
		r.Fatalf("site %s cannot write", s.ID)
	}
	return s.BackUp("")
}

func (r twoSites) settle() {
	for range 4 {
		r.a.Work(30 * time.Second)
		r.b.Work(30 * time.Second)
	}
}

func (r twoSites) want(s *metarig.Site, state string, value int) {
	r.Helper()
	if st := s.Standby(); st.GetState() != state || !maps.Equal(s.Contents(""), metarig.Data{"d1": value, "d2": value}) {
		r.Fatalf("site %s should be %s with %d, and has %v: %v", s.ID, state, value, s.Contents(""), st)
	}
}

func (r twoSites) is(err error, kind status.Kind) {
	r.Helper()
	if status.Of(err) != kind {
		r.Fatalf("got %v, want %v", err, kind)
	}
}

func TestStandbyPlannedMoveAndBack(t *testing.T) {
	r := newTwoSites(t)
	r.a.Write(2)
	r.is(r.b.Promote(false), status.Conflict)
	r.is(r.a.Demote("a"), status.Invalid)
	r.is(r.a.Demote("b"), status.OK)
	r.is(r.a.Demote("b"), status.OK)
	r.is(r.a.Demote("c"), status.Conflict)
	r.settle()
	r.want(r.b, policy.StandbyReady, 2)
	r.is(r.a.Promote(false), status.Conflict)
	r.is(r.b.Promote(false), status.OK)
	r.is(r.b.Remove(), status.Conflict)
	if r.a.Write(9) || !r.b.Write(3) || !r.b.Standby().Unprotected {
		t.Fatal(r.a.Standby(), r.b.Standby())
	}
	r.is(r.b.Demote("a"), status.OK)
	r.settle()
	r.is(r.a.Promote(false), status.OK)
	r.want(r.a, policy.StandbyActive, 3)

	// The first final backup still names b, and must not promote it again.
	r.is(r.b.Remove(), status.OK)
	r.settle()
	r.is(r.b.Promote(false), status.NotFound)
	r.change(r.a, 4)
	r.settle()
	r.want(r.b, policy.StandbyFollowing, 4)
}

func TestStandbyKeepsItsPointAtEachStep(t *testing.T) {
	for step := range 4 {
		for _, want := range []string{policy.StandbyActive, policy.StandbyFollowing} {
			r, calls := newTwoSites(t), 0
			r.change(r.a, 2)
			r.b.Work(time.Minute) // the scan
			r.b.Before = func() error {
				if len(r.b.Running(policy.UpdateKind)) == 0 {
					return nil
				}
				if calls++; calls <= step {
					return nil
				} else if want == policy.StandbyActive {
					return r.b.Promote(true)
				}
				return errors.New("full")
			}
			r.b.Work(time.Second)
			if r.want(r.b, want, 1); len(r.b.Snapshots("d2")) != 1 || want == policy.StandbyFollowing && r.b.Standby().Problem != "full" {
				t.Errorf("step %d has left %v: %v", step, r.b.Snapshots("d2"), r.b.Standby())
			}
		}
	}
}

func TestStandbySplitBrainAndReturn(t *testing.T) {
	r := newTwoSites(t)
	r.is(r.b.Promote(true), status.OK)
	r.settle()
	r.want(r.b, policy.StandbyActive, 1)
	lost := r.change(r.a, 2)
	r.change(r.b, 3)
	r.settle()
	r.want(r.a, policy.StandbySplitBrain, 2)
	r.want(r.b, policy.StandbySplitBrain, 3)
	r.is(r.a.Demote("b"), status.Conflict)
	r.is(r.a.Demote(""), status.OK)
	lost.Retired = policy.StandbyDemoted
	r.settle()
	r.want(r.a, policy.StandbyFollowing, 3)
	r.want(r.b, policy.StandbyActive, 3)
	if r.is(r.a.Remove(), status.Held); r.a.Contents(r.a.Snapshots("d1")[0])["d2"] != 2 {
		t.Error("site a has lost its own data")
	}
}

func TestStandbyDistrustsOutdatedFinalBackup(t *testing.T) {
	for _, promoted := range []bool{false, true} {
		r := newTwoSites(t)
		saved, works := r.a.BackUpMetadata(), r.b.Before
		r.is(r.a.Demote("b"), status.OK)
		r.settle()
		r.b.Before = func() error { return errors.New("unreachable") }
		r.settle()
		r.is(r.b.Promote(false), status.Conflict)
		r.b.Before = works
		if r.settle(); promoted {
			r.is(r.b.Promote(false), status.OK)
		}
		r.a.RestoreMetadata(saved)
		r.a.BackUp("")
		r.settle()
		r.want(r.b, map[bool]string{false: policy.StandbyFollowing, true: policy.StandbySplitBrain}[promoted], 1)
	}
}

// The source is active again after its final backup, and its later backup is then lost.
func TestStandbyRemembersThatMoveWasCalledOff(t *testing.T) {
	for _, c := range []struct{ restored, applied bool }{{false, false}, {false, true}, {true, false}, {true, true}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			r := newTwoSites(t)
			saved := r.a.BackUpMetadata()
			r.is(r.a.Demote("b"), status.OK)
			r.settle()
			r.want(r.b, policy.StandbyReady, 1)
			if c.restored {
				r.a.RestoreMetadata(saved)
			} else {
				r.is(r.a.Promote(true), status.OK)
			}
			earlier, value := *r.a.Backups, 1
			maps.Copy(r.a.BackUp("").Data, metarig.Data{"d1": 2, "d2": 2})
			r.b.Work(time.Minute) // the scan
			if c.applied {
				r.settle()
				value = 2
			}
			*r.a.Backups = earlier
			r.settle()
			r.settle()
			r.is(r.b.Promote(false), status.Conflict)
			r.want(r.b, policy.StandbyFollowing, value)
			if st := r.b.Standby(); !st.Overdue || st.Problem == "" {
				t.Error(st)
			}
			r.a.BackUp("b") // as a new demotion does
			r.settle()
			r.is(r.b.Promote(false), status.OK)
		})
	}
}

func TestStandbyOfFutureBackupIsNotFresh(t *testing.T) {
	for ahead, want := range map[time.Duration]bool{30 * time.Second: false, 150 * time.Second: true, 24 * time.Hour: true} {
		r := newTwoSites(t)
		r.change(r.a, 2).CutUnixNs += int64(ahead)
		r.settle()
		r.want(r.b, policy.StandbyFollowing, 2)
		if st := r.b.Standby(); st.Overdue != want || r.b.Status("web").SnapshotOverdue != want || strings.Contains(st.Problem, "future") != want {
			t.Errorf("%v ahead: %v", ahead, st)
		}
		*r.a.Backups = nil
		r.change(r.a, 3)
		r.settle()
		if r.want(r.b, policy.StandbyFollowing, 3); r.b.Standby().Overdue || r.b.Standby().Problem != "" {
			t.Errorf("%v ahead, and corrected: %v", ahead, r.b.Standby())
		}
	}
}

func TestStandbyFirstCopiesLeaveRoomAndOutlastTheirBackups(t *testing.T) {
	s := metarig.NewSite(t.Fatalf, "b", new([]metarig.Backup))
	scan := func(backup string) {
		s.Lead(time.Minute)
		op, task := &pb.ReportRun{}, s.Running(policy.ScanKind)[0]
		for _, name := range []string{"u", "v", "w", "x"} {
			op.Found = append(op.Found, &pb.SourceBackup{Id: "a:" + name, Generation: 1, Cluster: "a", Name: name, Backup: backup, CutUnixNs: 1, Selected: true})
		}
		_, _, err := s.ReportRun(task, op)
		s.End(task, err)
		s.Lead(time.Second)
	}
	scan("1")
	scan("2")
	copies := s.Running(policy.UpdateKind)
	_, _, err := s.ReportRun(copies[0], &pb.ReportRun{GoneBackups: []uint64{0}})
	if got := state.StandbyByID(s.KV, copies[0].Standby); err != nil || len(copies) != 2 || got.Applying.Backup != "2" || s.Status(got.Name).Record.Run.StartedClockNs != s.Clock {
		t.Errorf("%d copies; %v: %v", len(copies), got, err)
	}
}

func TestStandbyRequestWaitsForItsScan(t *testing.T) {
	r := newTwoSites(t)
	r.b.Change(func(p *pb.ProtectionPolicy) { p.Paused = true })
	r.change(r.a, 2)
	r.b.Do(&pb.Command{Op: &pb.Command_RequestRun{RequestRun: &pb.RequestRun{Policy: "p", Subjects: []*pb.PolicySubject{{Standby: policy.Scan}, {Standby: r.b.Standby().Standby.Id}}}}})
	r.settle()
	r.want(r.b, policy.StandbyFollowing, 2)
}

func TestStandbyDemotionIsRepeatedAfterAdoption(t *testing.T) {
	r := newTwoSites(t)
	r.is(r.a.Demote("b"), status.OK)
	r.a.Do(&pb.Command{Op: &pb.Command_CancelTask{CancelTask: &pb.CancelTask{Id: r.a.Standby().Standby.Task}}})
	r.is(r.b.Promote(true), status.OK)
	r.change(r.b, 2)
	if r.a.Work(time.Minute); r.a.Standby().Standby.Policy != "p" {
		t.Fatal(r.a.Standby())
	}
	r.is(r.a.Demote(""), status.OK)
	r.want(r.a, policy.StandbyDemoting, 1)
	r.settle()
	r.want(r.a, policy.StandbyFollowing, 2)
}

func demoteVolume(id uint64, successor, repository string) *pb.Command {
	return &pb.Command{Op: &pb.Command_DemoteSubject{DemoteSubject: &pb.DemoteSubject{Subject: &pb.PolicySubject{VolumeId: id}, Successor: successor, Repository: repository}}}
}

func TestStandbysSwapNames(t *testing.T) {
	s, op := metarig.NewSite(t.Fatalf, "b", new([]metarig.Backup)), &pb.ReportRun{}
	for _, names := range [][2]string{{"u", "v"}, {"v", "u"}} {
		v := s.Do(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: names[0], SizeBytes: 1 << 30, Replicas: 1}}}).Volume
		res := s.Do(demoteVolume(v.Id, "", ""))
		s.Do(&pb.Command{Op: &pb.Command_CancelTask{CancelTask: &pb.CancelTask{Id: res.Task.Id}}})
		op.Found = append(op.Found, &pb.SourceBackup{Id: res.Standby.Id, Generation: 2, Cluster: "a", Name: names[1], Backup: "1", CutUnixNs: 1, Selected: true})
	}
	s.Lead(time.Minute)
	for _, want := range []string{"v-1 u", "v u"} {
		_, _, err := s.ReportRun(s.Running(policy.ScanKind)[0], op)
		if got := state.VolumeByID(s.KV, 1).Name + " " + state.VolumeByID(s.KV, 2).Name; err != nil || got != want {
			t.Fatalf("got %s, want %s: %v", got, want, err)
		}
	}
}

func TestStandbyFinalBackupIsNotBackdated(t *testing.T) {
	r := newPolicyRig(t, "v")
	r.Do(metarig.PutPolicy(metarig.Hourly("safe")))
	r.run(time.Minute, time.Minute)
	r.Do(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: 1, Epoch: 1}}})
	r.SetToday(r.Today() - int64(time.Hour))
	if _, err := r.Try(demoteVolume(1, "b", "safe")); status.Of(err) != status.Conflict {
		t.Fatal(err)
	}
	r.SetToday(r.Today() + int64(2*time.Hour))
	r.Do(demoteVolume(1, "b", "safe"))
}

func TestStandbyRefusesChanges(t *testing.T) {
	r := newTwoSites(t)
	point, tries := r.b.Standby().Point.Name, 0
	try := func() error {
		running, other := r.b.VM(), r.b.VM()
		running.Desired, running.Host, other.Name = "running", "a", "other"
		for _, cmd := range []*pb.Command{
			{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "d1", Host: "a", Session: "s", Takeover: true, Borrow: true}}},
			{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "web", Revision: running.Revision, Host: "a", Desired: "running"}}},
			{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: running}}},
			{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: other, Create: true}}},
			{Op: &pb.Command_DeleteVm{DeleteVm: &pb.DeleteVM{Name: "web"}}},
			{Op: &pb.Command_RollbackVm{RollbackVm: &pb.RollbackVM{Vm: "web", Snapshot: point}}},
			{Op: &pb.Command_DeleteVmSnapshot{DeleteVmSnapshot: &pb.DeleteVMSnapshot{Vm: "web", Name: point}}},
			{Op: &pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{Volume: "d2", SizeBytes: 2 << 30}}},
			{Op: &pb.Command_RenameVolume{RenameVolume: &pb.RenameVolume{Volume: "d2", Name: "x"}}},
			{Op: &pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: &pb.Task{Kind: "x", Scope: &pb.TaskScope{InPlace: true, WriteVolumes: []uint64{1}}}}}},
		} {
			if _, err := r.b.Try(cmd); status.Of(err) != status.Held || !strings.Contains(err.Error(), "standby") {
				t.Fatalf("%v: %v", cmd, err)
			}
		}
		prepared := r.b.VM()
		prepared.Kernel, tries = "/boot/k", tries+1
		r.b.Do(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: prepared}}})
		r.b.Do(&pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: "d2", Snapshot: point, Name: fmt.Sprint("copy", tries)}}})
		if len(state.Inventory(r.b.KV).VMs) > 0 {
			t.Fatal("policies would back the standby up")
		}
		return nil
	}
	r.change(r.a, 2)
	r.b.Before = try
	r.b.Work(time.Minute) // the scan
	r.b.Work(time.Second) // the update
	if r.want(r.b, policy.StandbyFollowing, 2); r.b.VM().Kernel != "/boot/k" {
		t.Error("the update has replaced the administrator's kernel")
	}
}

func TestStandbyHistoryOutlastsIntruder(t *testing.T) {
	r := newTwoSites(t)
	point := r.b.Standby().Point.Name
	for i := range 24 { // a backup for each of many days, without the second disk
		b := r.change(r.a, 100+i)
		b.CutUnixNs += int64(i+1) * int64(24*time.Hour)
		delete(b.Data, "d2")
		r.b.Work(15 * time.Second)
	}
	if runs := r.b.Status("web").Record.Sequence; runs < 4 || runs > 8 {
		t.Errorf("%d updates in 6 minutes", runs-1)
	}
	*r.a.Backups = (*r.a.Backups)[:1]
	r.settle()
	r.settle()
	if st := r.b.Standby(); !st.Overdue || r.b.Contents("")["d1"] < 100 {
		t.Errorf("it has gone back to %v, or believes a forged time: %v", r.b.Contents(""), st)
	}
	(*r.a.Backups)[0].Retired = policy.StandbyDeleted
	r.settle()
	if got := r.b.Contents(point); r.b.Standby().State != policy.StandbyDeleted || got["d1"] != 1 || got["d2"] != 1 || len(r.b.Snapshots("d1")) > 4 {
		t.Errorf("the first point has %v, of %v: %v", got, r.b.Snapshots("d1"), r.b.Standby())
	}
}

// The standby may have been promoted and used after the metadata was backed up.
func TestStandbyAfterMetadataRestore(t *testing.T) {
	r := newTwoSites(t)
	saved := r.b.BackUpMetadata()
	r.is(r.b.Promote(true), status.OK)
	r.b.Write(7)
	r.b.RestoreMetadata(saved)
	r.b.Do(&pb.Command{Op: &pb.Command_ResumeTasks{ResumeTasks: &pb.ResumeTasks{}}})
	r.change(r.a, 2)
	r.settle()
	r.want(r.b, policy.StandbyFollowing, 2)
	if !slices.ContainsFunc(r.b.Snapshots("d1"), func(name string) bool { return r.b.Contents(name)["d2"] == 7 }) {
		t.Error("the guest's write is lost")
	}
}

func TestStandbyOutlivesItsPolicyAndNamesMissingKey(t *testing.T) {
	r := newTwoSites(t)
	p := state.PolicyByName(r.b.KV, "p")
	r.b.Do(&pb.Command{Op: &pb.Command_DeletePolicy{DeletePolicy: &pb.DeletePolicy{Name: "p"}}})
	r.want(r.b, policy.StandbyUnfollowed, 1)
	p.Revision = 0
	r.b.Do(metarig.PutPolicy(p))
	r.change(r.a, 2).Keys = []string{"gold"}
	r.settle()
	r.want(r.b, policy.StandbyFollowing, 2)
	r.is(r.b.Remove(), status.OK)
	r.settle()
	if r.is(r.b.Promote(true), status.Conflict); !strings.Contains(r.b.Standby().Problem, `encryption key "gold"`) {
		t.Error(r.b.Standby())
	}
}

func TestPolicyRetiresDeletedSubjectOnce(t *testing.T) {
	r := newPolicyRig(t, "v")
	r.Housekeep(&pb.Housekeeping{Format: state.Format, ClusterUuid: "a"})
	r.Do(metarig.PutPolicy(metarig.Hourly("safe")))
	r.run(time.Minute, time.Minute)
	r.Do(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: 1, Epoch: 1}}})
	r.Do(&pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "v"}}})
	r.run(2*time.Minute, time.Minute)
	tasks := r.Running(policy.RetireKind)
	if len(tasks) != 1 || string(tasks[0].Arguments) != `{"id":"a:volume:0000000000000001","generation":1,"retired":"deleted"}` {
		t.Fatal(tasks)
	}
	r.End(tasks[0], nil)
	if r.Lead(time.Minute); len(r.Running(policy.RetireKind))+len(state.Protections(r.KV, "p")) > 0 {
		t.Error(state.Protections(r.KV, "p"))
	}
}

func TestReadOnlyRepositoryGetsNoWriter(t *testing.T) {
	r := metarig.New(t.Fatalf, "v")
	row := state.RepositoryByName(r.KV, "safe")
	row.ReadOnly = true
	r.Do(&pb.Command{Op: &pb.Command_PutRepository{PutRepository: &pb.PutRepository{Repository: row}}})
	for _, cmd := range []*pb.Command{
		metarig.PutPolicy(metarig.Hourly("safe")),
		{Op: &pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: state.SweepTask("safe")}}},
		{Op: &pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: &pb.Task{Kind: "backup", Scope: &pb.TaskScope{Repository: "safe", ReadVolumes: []uint64{1}}}}}},
	} {
		if _, err := r.Try(cmd); status.Of(err) != status.Permission {
			t.Errorf("%v: %v", cmd, err)
		}
	}
	r.Do(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "b", Features: []string{state.FeatureTasks}}}}})
	if due, err := state.SweepsDue(r.KV, 2*r.Clock), state.CheckRepositoryHost(r.KV, "safe", "b"); !slices.Equal(due, []string{"plain"}) || status.Of(err) != status.Unsupported {
		t.Errorf("sweeps: %v; an older host: %v", due, err)
	}
}
