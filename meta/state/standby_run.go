// This file records what policies find in the repositories that they follow, and starts and ends the
// tasks of standbys.

package state

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	maxStandbys    = 2048
	maxSourceBytes = 640 // of a pb.SourceBackup
)

// ValidSource reports whether the state can record a backup.
func ValidSource(b *pb.SourceBackup) bool {
	plain := !strings.ContainsFunc(b.Id+b.Cluster+b.Successor+b.Retired+strings.Join(b.Keys, ""), func(c rune) bool { return c <= ' ' || c > '~' })
	return plain && strings.Contains(b.Id, ":") && proto.Size(b) <= maxSourceBytes && b.Generation < math.MaxInt64 &&
		(b.Backup == "" || validName(b.Name) && validName(b.Backup) && b.Generation > 0 && b.CutUnixNs > 0 && b.Cluster != "")
}

// reportFound takes the findings of a scan, or the rivals that a run has met in its own repository.
func (a *apply) reportFound(found []*pb.SourceBackup) (*pb.Result, error) {
	p := PolicyByName(a.kv, a.task.GetPolicy())
	if p == nil || slices.ContainsFunc(found, func(b *pb.SourceBackup) bool { return !ValidSource(b) || b.Cluster == ClusterUUID(a.kv) }) {
		return nil, status.Errorf(status.Invalid, "only a policy's task can report backups, and only valid ones of other clusters")
	}
	if err := checkFollowable(a.kv, a.task.Scope.Repository); err != nil {
		return nil, err
	}
	res, room := &pb.Result{}, maxStandbys
	a.kv.Scan(standbyKey(""), nil, func(_, _ []byte) bool { room--; return true })
	for _, b := range found {
		s := cmp.Or(StandbyByID(a.kv, b.Id), a.nativeRole(b.Id))
		_, live := LiveSubject(a.kv, s.GetSubject())
		wanted := Follows(a.kv, p) && b.Selected && b.Backup != "" && b.Retired != policy.StandbyDeleted
		switch {
		case s != nil && (live || !s.Active):
			a.observe(s, p.Name, b, wanted)
		case !wanted || b.Generation <= s.GetGeneration():
		case room <= 0:
			res.Detail = fmt.Sprintf("the limit of %d standbys has been reached: select fewer, or remove some with `cairn standby rm`", maxStandbys)
		default:
			if room--; s != nil { // it was deleted here, and is active elsewhere
				a.forgetStandby(s)
			}
			a.putStandby(&pb.Standby{Id: b.Id, Generation: b.Generation, OwnGeneration: s.GetOwnGeneration(), Name: b.Name, Vm: b.Vm, Policy: p.Name, Newest: b})
		}
	}
	next(a.kv, policyChanges)
	return res, nil
}

// nativeRole returns a new row for the subject that this cluster has given an id, or nil.
func (a *apply) nativeRole(id string) *pb.Standby {
	s := &pb.PolicySubject{}
	switch parts := strings.Split(id, ":"); len(parts) { // an invalid number finds no subject
	case 3:
		s.VolumeId, _ = strconv.ParseUint(parts[2], 16, 64)
	case 4:
		s.Vm = parts[2]
		s.VmCreatedUnixNs, _ = strconv.ParseInt(parts[3], 10, 64)
	}
	if subject, exists := SubjectOf(a.kv, s); exists && LineageOf(a.kv, s).Id == id {
		return roleOf(a.kv, subject)
	}
	return nil
}

func (a *apply) observe(s *pb.Standby, by string, b *pb.SourceBackup, wanted bool) {
	old := proto.CloneOf(s)
	if b.Backup != "" && b.Vm != s.Vm || s.Task != 0 && s.Policy != by {
		return
	}
	if policy.Observe(s, by, b); s.Rival != nil && old.Rival == nil {
		a.event("split brain: %s is also active in cluster %s", s.Name, b.Cluster)
	}
	if s.Subject == nil && s.Task == 0 && s.Policy == by {
		if s.Name = cmp.Or(b.Name, s.Name); !wanted {
			a.forgetStandby(s)
			return
		}
	}
	if v := VolumeByID(a.kv, s.Subject.GetVolumeId()); v != nil && s.Policy == by && s.Task == 0 && b.Name != s.Name {
		a.renameStandby(s, v, b.Name)
	}
	if !proto.Equal(old, s) {
		a.putStandby(s)
	}
}

// renameStandby follows a rename at the source. If the name is taken, the volume still gives up its old
// one, so that two volumes can swap names.
func (a *apply) renameStandby(s *pb.Standby, v *pb.Volume, name string) {
	if VolumeByName(a.kv, name) != nil {
		name = SupersededName(name, v.Id)
	}
	if name == v.Name {
		return
	}
	a.setStandbyOwner(s, "")
	if _, err := a.renameVolume(&pb.RenameVolume{Volume: v.Name, Name: name}); err == nil { // otherwise the leader reports the difference
		s.Name = name
	}
	a.setStandbyOwner(s, standbyOwner+s.Id)
}

// unfollow leaves the standbys of a removed policy as they are.
func (a *apply) unfollow(name string) {
	for _, s := range Standbys(a.kv) {
		if s.Policy != name {
			continue
		}
		s, _ = a.idleStandby(s.Id, "") // it exists
		if s.Policy = ""; s.Subject == nil {
			a.forgetStandby(s)
		} else {
			a.putStandby(s)
		}
	}
}

// scheduleStandby handles the actions FOLLOW, EXPIRE and RETIRE.
func (a *apply) scheduleStandby(p *pb.ProtectionPolicy, r *pb.Protection, op *pb.SchedulePolicy) (t *pb.Task, err error) {
	s := StandbyByID(a.kv, r.Subject.Standby)
	switch ofStandby := op.Action != pb.SchedulePolicy_RETIRE && r.Subject.Standby != policy.Scan; {
	case r.Run.Task != 0, ofStandby && (s.GetPolicy() != p.Name || s.Task != 0 || op.Run != nil && !policy.Outdated(s)):
		return nil, status.Errorf(status.Conflict, "a subject of policy %s has changed since the leader read it", p.Name)
	case ofStandby && op.Action == pb.SchedulePolicy_EXPIRE:
		if s.Expire = false; op.Task != nil {
			t, err = a.startStandbyTask(s, op.Task)
		}
		a.putStandby(s)
		return t, err
	case op.Task == nil && op.Reason != "":
		policy.Skip(p, r, op.Reason, a.policyNow())
	case op.Task == nil: // a user has asked for a run, and the standby is up to date
		r.Run.Requested = false
		policy.EndRun(r, &pb.PolicyOutcome{UnixNs: a.now})
	case ofStandby:
		err = a.startUpdate(p, r, s, op)
	default:
		r.Run.Requested, r.Run.StartedClockNs, r.Current = false, a.clock, &pb.PolicyRun{}
		r.Run.Task, err = a.startPolicyTask(r, op.Task)
	}
	r.Retired = op.Action == pb.SchedulePolicy_RETIRE
	a.putProtection(r)
	return TaskByID(a.kv, r.Run.Task), err
}

func (a *apply) startUpdate(p *pb.ProtectionPolicy, r *pb.Protection, s *pb.Standby, op *pb.SchedulePolicy) error {
	t, err := a.startStandbyTask(s, op.Task)
	if err = cmp.Or(checkFollowable(a.kv, p.From), err); err != nil {
		return err
	}
	if s.Applying = s.Newest; s.Exact {
		t.Undo = s.Point.Name
		a.storeTask(t)
	}
	a.putStandby(s)
	a.kv.Set(policyTaskKey(t.Id), protectionKey(r.Policy, r.Subject))
	a.dropLostSnapshots(r)
	missed := r.Missed // an interval without a new backup needs no run
	policy.Begin(p, r, &pb.PolicyRun{Name: op.Run.GetName(), StoredAs: s.Name, Volumes: t.Scope.WriteVolumes}, t.Id, a.policyNow())
	r.Missed = missed
	return nil
}

// startStandbyTask lends a standby's volumes to a new task. The caller stores s, or discards all writes.
func (a *apply) startStandbyTask(s *pb.Standby, spec *pb.Task) (*pb.Task, error) {
	subject, exists := LiveSubject(a.kv, s.Subject)
	spec = proto.CloneOf(spec)
	spec.Standby, spec.Scope = s.Id, cmp.Or(spec.Scope, &pb.TaskScope{})
	spec.Scope.InPlace, spec.Scope.WriteVolumes, spec.Scope.Vm = exists, subject.VolumeIDs(), s.Subject.GetVm()
	if !s.Active {
		a.setStandbyOwner(s, "")
	}
	t, err := a.startTask(spec)
	s.Task = t.GetId()
	return t, err
}

// reportStandby returns the standby of a task, with its policy and record, after it has deleted expired points.
// A first copy that reports its backup as gone continues with the newest one.
func (a *apply) reportStandby(s *pb.Standby, op *pb.ReportRun) (*pb.Result, error) {
	p := PolicyByName(a.kv, s.Policy)
	if p == nil {
		return nil, NoPolicy(s.Policy)
	}
	r := a.protection(p.Name, &pb.PolicySubject{Standby: s.Id})
	if len(op.GoneBackups) > 0 {
		cut := slices.ContainsFunc(a.ownedVolumes(a.task), func(v *pb.Volume) bool { return snapshot(v, r.Current.GetName()) != nil })
		if s.Subject != nil || cut || !policy.Outdated(s) {
			return nil, status.Errorf(status.Conflict, "task %d cannot continue with another backup", s.Task)
		}
		s.Applying, r.Run.StartedClockNs = s.Newest, a.clock
		a.putStandby(s)
	}
	res := a.expireSnapshots(p, r, op.ExpireSnapshots)
	res.Standby = s
	return res, nil
}

// commitStandby is the commit point of a standby's task.
func (a *apply) commitStandby(t *pb.Task, s *pb.Standby, result *pb.InPlaceResult) error {
	var args policy.StandbyTask
	if err := json.Unmarshal(t.Arguments, &args); err != nil || t.Kind == policy.ExpireKind {
		return err
	}
	a.detachOwned(t)
	if s.Applying != nil {
		if err := a.defineStandby(t, s, result); err != nil {
			return err
		}
	}
	subject, _ := LiveSubject(a.kv, s.Subject)
	for _, v := range subject.Volumes {
		l := snapshot(v, args.Point)
		if l == nil || v.Owner != TaskOwner(t.Id) {
			return noSnapshot(v, args.Point)
		}
		if s.Applying == nil && args.Successor == "" {
			l.Holds = append(l.Holds, demotedHold)
		}
		if err := cmp.Or(a.keepOwnData(t, v), tagRestored(v, result.GetBackups()[v.Id])); err != nil {
			return err
		}
		a.handBack(t, v)
	}
	for _, v := range a.ownedVolumes(t) { // only an earlier backup had it
		a.discardVolume(v)
	}
	s.Point, s.Exact = &pb.RecoveryPoint{Name: args.Point, UnixNs: a.now, ClockNs: a.clock}, true
	if r := a.protectionOfTask(t.Id); r != nil {
		s.Applied, s.Generation, s.Successor, s.Omitted = s.Applying, s.Applying.Generation, "", shortened(result.GetOmitted())
		began := a.now - (a.clock - r.Run.StartedClockNs)
		s.Point.UnixNs, s.Point.ClockNs = min(s.Applied.CutUnixNs, began), r.Run.StartedClockNs
		policy.TookSnapshot(PolicyByName(a.kv, r.Policy), r, subject.VolumeIDs(), policy.Now{Unix: began, Clock: s.Point.ClockNs})
		policy.Find(r.Snapshots, r.Sequence).UnixNs = s.Point.UnixNs // only now: its tiers go by this cluster's clock
		a.putProtection(r)
		a.setLineage(s.Subject, &pb.SubjectLineage{Id: s.Id, Generation: s.Generation})
	}
	a.putStandby(s)
	if s.Vm && s.Applying != nil {
		return a.recordVMPoint(VMByName(a.kv, s.Name), subject.Volumes, args.Point)
	}
	return nil
}

// keepOwnData holds the undo snapshot that an update has taken because the standby may have had a guest's writes.
func (a *apply) keepOwnData(t *pb.Task, v *pb.Volume) error {
	if t.Undo != "" || !hasUndo(t, v) {
		return nil
	}
	l := snapshot(v, undoOf(t))
	l.Holds = append(l.Holds, demotedHold)
	return a.closeWritten(t, v)
}

// defineStandby gives a standby the volume or the VM that its update has restored.
func (a *apply) defineStandby(t *pb.Task, s *pb.Standby, result *pb.InPlaceResult) error {
	switch {
	case !s.Vm && s.Subject != nil:
		return nil
	case !s.Vm && len(a.ownedVolumes(t)) == 1:
		s.Subject = policy.OfVolume(a.ownedVolumes(t)[0]).ID
		return nil
	case !s.Vm || result.GetVm().GetVolume() == "":
		return status.Errorf(status.Invalid, "task %d has not restored %s", t.Id, s.Name)
	}
	old, vm := VMByName(a.kv, s.Subject.GetVm()), definitionOf(result.Vm)
	vm.Name, vm.Kernel, vm.Initrd, vm.Append, vm.PublicBoot, vm.Transports = s.Name, old.GetKernel(), old.GetInitrd(), old.GetAppend(), old.GetPublicBoot(), nil
	if old != nil {
		vm.Host, vm.Needs = old.Host, old.Needs
	}
	for _, name := range VolumesOf(vm) {
		if err := (taskRights{a.kv, t}).volume(name, mayWrite); err != nil {
			return err
		}
		if transport := old.GetTransports()[name]; transport != "" {
			SetTransport(vm, name, transport)
		}
	}
	KeepAddresses(vm)
	res, err := a.withinLimits(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: vm, Create: old == nil, Revision: old.GetRevision()}}})
	if err != nil {
		return err
	}
	s.Subject = policy.OfVM(res.Vm, nil).ID
	a.renewGenerations(res.Vm)
	for _, v := range a.overwritten(t) {
		if !slices.Contains(VolumesOf(vm), v.Name) { // it is not deleted, because earlier points need it; the source may reuse its name
			a.handBack(t, v)
			_, renamed := a.renameVolume(&pb.RenameVolume{Volume: v.Name, Name: SupersededName(v.Name, v.Id)})
			err = cmp.Or(err, renamed)
		}
	}
	return err
}

// SupersededName returns the name under which a standby's volume is kept when another may need its own.
func SupersededName(name string, id uint64) string {
	suffix := fmt.Sprint("-", id)
	return name[:min(len(name), maxNameBytes-len(suffix))] + suffix
}

// recordVMPoint makes the snapshots of a VM's volumes a snapshot of the VM.
func (a *apply) recordVMPoint(vm *pb.VM, volumes []*pb.Volume, name string) error {
	a.identify(vm)
	snap := &pb.VMSnapshot{Name: name, Vm: definitionOf(vm), CreatedUnixNs: a.now}
	for _, v := range volumes {
		l := snapshot(v, name)
		snap.Volumes = append(snap.Volumes, &pb.VMVolume{Name: v.Name, VolumeId: v.Id, Layer: l.Id, SizeBytes: l.SizeBytes})
	}
	err := a.makeRoomForSnapshot(vm, name)
	put(a.kv, key(tVMSnapshot, vm.Id, name), snap)
	return err
}

// standbyOfTask returns the standby that a task, which may be nil, works on, or nil.
func (a *apply) standbyOfTask(t *pb.Task) *pb.Standby {
	if t.GetStandby() == "" {
		return nil
	}
	if s := StandbyByID(a.kv, t.Standby); s.GetTask() == t.Id {
		return s
	}
	return nil
}

// standbyTaskEnded returns the volumes of a task that has just ended to their standby.
func (a *apply) standbyTaskEnded(t *pb.Task) {
	s := a.standbyOfTask(t)
	if s == nil {
		return
	}
	if r := a.protectionOfTask(t.Id); r != nil && t.State != taskDone {
		a.deletePoint(r, policy.Find(r.Snapshots, r.Sequence)) // or else it expires later
	}
	s.Expire = s.Expire || s.Applying != nil
	s.Task, s.Applying = 0, nil
	a.setStandbyOwner(s, standbyOwner+s.Id)
	a.putStandby(s)
}
