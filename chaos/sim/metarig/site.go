// This file models the data and the workers of clusters that follow each other's backups.

package metarig

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Data is the contents of a VM's disks, by name.
type Data map[string]int

// Backup is a backup of the VM web.
type Backup struct {
	*pb.SourceBackup
	Data Data
}

// Site is a cluster whose policy p keeps a standby of the VM web, every minute.
type Site struct {
	*Cluster
	ID      string
	Backups *[]Backup // shared by all sites
	// Before is called before each action of a worker, whose attempt ends with the error that it returns.
	Before func() error

	written map[[2]uint64]int // by volume and layer
}

// NewSite returns a site. With disks, the VM is active there.
func NewSite(fail func(format string, args ...any), id string, backups *[]Backup, disks ...string) *Site {
	s := &Site{New(fail), id, backups, func() error { return nil }, map[[2]uint64]int{}}
	s.Housekeep(&pb.Housekeeping{Format: state.Format, ClusterUuid: id})
	s.Do(PutPolicy(&pb.ProtectionPolicy{Name: "p", From: "safe", Selector: &pb.PolicySelector{All: true}, EverySeconds: 60, Keep: map[string]uint32{"last": 2, "hourly": 3}}))
	for _, name := range disks {
		s.Do(newDisk(nil, name))
	}
	if len(disks) > 0 {
		s.Do(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: web(disks), Create: true}}})
	}
	return s
}

func newDisk(at *pb.TaskAttempt, name string) *pb.Command {
	return &pb.Command{Task: at, Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: name, SizeBytes: 1 << 30, Replicas: 1}}}
}

func web(disks []string) *pb.VM {
	return &pb.VM{Name: "web", Cpus: 1, MemoryBytes: 1 << 30, Desired: "stopped", Volume: disks[0], Disks: disks[1:]}
}

// VM returns the VM, or nil.
func (s *Site) VM() *pb.VM { return state.VMByName(s.KV, "web") }

func (s *Site) subject() *pb.PolicySubject { return policy.OfVM(cmp.Or(s.VM(), &pb.VM{}), nil).ID }

// Standby returns the leader's assessment of the VM, or nil.
func (s *Site) Standby() *pb.StandbyStatus {
	report, _, err := s.Term.Protection(s.KV, "", nil, s.Boot)
	if err != nil {
		s.fail("%v", err)
	}
	return append(report.Standbys, nil)[0]
}

// Contents returns what a snapshot of the VM holds, or the VM itself if the name is "".
func (s *Site) Contents(snapshot string) Data {
	data := Data{}
	if snapshot == "" {
		for _, name := range state.VolumesOf(s.VM()) {
			v := state.VolumeByName(s.KV, name)
			data[name] = s.read(v, v.Top)
		}
		return data
	}
	for _, snap := range state.VMSnapshotsNamed(s.KV, s.VM(), snapshot) {
		for _, m := range slices.DeleteFunc(snap.Volumes, (*pb.VMVolume).GetMissing) {
			data[m.Name] = s.read(state.VolumeByID(s.KV, m.VolumeId), m.Layer)
		}
	}
	return data
}

func (s *Site) read(v *pb.Volume, layer uint32) int {
	value, written := s.written[[2]uint64{v.Id, uint64(layer)}]
	if i := slices.IndexFunc(v.Layers, func(l *pb.Layer) bool { return l.Id == layer && l.HasParent }); i >= 0 && !written {
		return s.read(v, v.Layers[i].Parent)
	}
	return value
}

func (s *Site) open(at *pb.TaskAttempt, name string) (*pb.Volume, error) {
	res, err := s.Try(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: name, Host: "b", Session: "gateway", Task: at, Borrow: at != nil}}})
	return res.Volume, err
}

// Write writes a value to all disks as a guest does, and reports whether any has taken it.
func (s *Site) Write(value int) (taken bool) {
	for _, name := range state.VolumesOf(s.VM()) {
		if v, err := s.open(nil, name); err == nil {
			s.written[[2]uint64{v.Id, uint64(v.Top)}], taken = value, true
			s.Do(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: v.Id, Epoch: v.Epoch}}})
		}
	}
	return taken
}

// BackUp backs the VM up as it is. The caller may forge the result.
func (s *Site) BackUp(successor string) Backup {
	l := state.LineageOf(s.KV, s.subject())
	s.sessions++
	b := Backup{&pb.SourceBackup{Id: l.Id, Generation: l.Generation, Cluster: s.ID, Name: "web", Vm: true, Backup: fmt.Sprint(s.ID, s.sessions),
		CutUnixNs: s.Today(), Successor: successor, Selected: true}, s.Contents("")}
	*s.Backups = append(*s.Backups, b)
	return b
}

// Demote demotes the VM, by force if there is no successor.
func (s *Site) Demote(successor string) error {
	op := &pb.DemoteSubject{Subject: s.subject(), Successor: successor}
	if successor != "" {
		op.Repository = "safe"
	}
	_, err := s.Try(&pb.Command{Op: &pb.Command_DemoteSubject{DemoteSubject: op}})
	return err
}

// Promote promotes the VM.
func (s *Site) Promote(force bool) error {
	_, err := s.Try(&pb.Command{Op: &pb.Command_PromoteStandby{PromoteStandby: &pb.PromoteStandby{Id: s.Standby().GetStandby().GetId(), Force: force}}})
	return err
}

// Remove deletes the standby.
func (s *Site) Remove() error {
	_, err := s.Try(&pb.Command{Op: &pb.Command_DeleteStandby{DeleteStandby: &pb.DeleteStandby{Id: s.Standby().GetStandby().GetId()}}})
	return err
}

// Work lets time pass, and runs one attempt of each task.
func (s *Site) Work(d time.Duration) {
	s.Lead(d)
	for _, t := range state.RunningTasks(s.KV) {
		var args policy.StandbyTask
		err := json.Unmarshal(t.Arguments, &args)
		for _, step := range s.steps(t, args) {
			if err == nil {
				err = s.Before()
			}
			if err == nil {
				err = step()
			}
		}
		s.End(t, err)
	}
}

func (s *Site) steps(t *pb.Task, args policy.StandbyTask) []func() error {
	report := func(op *pb.ReportRun) []func() error {
		return []func() error{func() error { _, _, err := s.ReportRun(t, op); return err }}
	}
	switch t.Kind {
	case policy.ScanKind:
		return report(&pb.ReportRun{Found: s.newest()})
	case policy.UpdateKind:
		return s.updateSteps(t, args.Point)
	case policy.ExpireKind: // it asks for all points, and the state machine must keep the right ones
		op := &pb.ReportRun{}
		_, r, _ := s.ReportRun(t, &pb.ReportRun{})
		for _, point := range r.GetSnapshots().GetPoints() {
			op.ExpireSnapshots = append(op.ExpireSnapshots, point.Sequence)
		}
		return report(op)
	}
	final := func() error {
		if _, err := state.CurrentTask(s.KV, Attempt(t)); err == nil && args.Successor != "" {
			s.BackUp(args.Successor)
		}
		return s.Before()
	}
	return []func() error{func() error { return s.cut(t, args.Point, "", state.VolumesOf(s.VM())) }, final}
}

func (s *Site) newest() (found []*pb.SourceBackup) {
	for _, b := range *s.Backups {
		if b.Cluster != s.ID && (found == nil || b.Generation >= found[0].Generation) {
			found = []*pb.SourceBackup{proto.CloneOf(b.SourceBackup)}
		}
	}
	return found
}

func (s *Site) updateSteps(t *pb.Task, point string) (steps []func() error) {
	at, want := Attempt(t), state.StandbyByID(s.KV, t.Standby).GetApplying()
	i := slices.IndexFunc(*s.Backups, func(b Backup) bool { return b.Backup == want.GetBackup() })
	if i < 0 {
		return append(steps, func() error { return status.Errorf(status.NotFound, "the backup has expired") })
	}
	if t.Overwrites && t.Undo == "" {
		steps = append(steps, func() error { return s.cut(t, state.UndoSnapshot(t.Id), "", state.VolumesOf(s.VM())) })
	}
	data := (*s.Backups)[i].Data
	disks := slices.Sorted(maps.Keys(data))
	for _, name := range disks {
		steps = append(steps, func() error {
			_, _ = s.Try(newDisk(at, name)) // it may exist
			v, err := s.open(at, name)
			if err == nil {
				s.written[[2]uint64{v.Id, uint64(v.Top)}] = data[name]
			}
			return err
		})
	}
	return append(steps, func() error { return s.cut(t, point, policy.Owner("p"), disks) }, func() error {
		_, err := s.Try(&pb.Command{Task: at, InPlace: &pb.InPlaceResult{Vm: web(disks)}, Op: &pb.Command_UpdateTask{UpdateTask: &pb.UpdateTask{State: pb.TaskState_TASK_STATE_DONE}}})
		return err
	})
}

// cut takes a snapshot unless it exists. Without an owner, it is a snapshot of the VM.
func (s *Site) cut(t *pb.Task, name, owner string, disks []string) error {
	op := &pb.NameSnapshots{Name: name, Owner: owner}
	for _, disk := range disks {
		v, err := s.open(Attempt(t), disk)
		if err != nil || slices.Contains(s.Snapshots(disk), name) {
			return err
		}
		s.Do(&pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: &pb.PrepareSnapshot{VolumeId: v.Id, Epoch: v.Epoch, Current: v.Top}}})
		op.Cuts = append(op.Cuts, &pb.Cut{VolumeId: v.Id, Layer: v.Top, SizeBytes: v.SizeBytes})
	}
	cmd := &pb.Command{Task: Attempt(t), Op: &pb.Command_NameSnapshots{NameSnapshots: op}}
	if owner == "" {
		cmd.Op = &pb.Command_SnapshotVm{SnapshotVm: &pb.SnapshotVM{Vm: "web", Revision: s.VM().GetRevision(), Snapshots: op}}
	}
	_, err := s.Try(cmd)
	return err
}
