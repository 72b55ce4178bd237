// This file stores standbys, and promotes, demotes and deletes them. standby_run.go updates them.
//
// A standby owns its volumes and its VM as a task would, so every command refuses them unless it
// makes an exception. It lends them to its tasks, which are restores in place.

package state

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// StandbyFormat is the first state version with standbys and read-only repositories.
const StandbyFormat = 8

const (
	standbyOwner = "standby:" // followed by its id
	demotedHold  = "demoted"  // keeps the data of a subject that was demoted without a final backup
)

func standbyKey(id string) []byte { return key(tMeta, "standby/", id) }

// lineageKey holds the pb.SubjectLineage of a subject that has been a standby.
func lineageKey(s *pb.PolicySubject) []byte { return key(tMeta, "lineage/", policy.Key(s)) }

// StandbyByID returns a standby, or nil.
func StandbyByID(kv KV, id string) *pb.Standby { return one[pb.Standby](kv, standbyKey(id)) }

// Standbys returns all standbys, including promoted ones, ordered by id.
func Standbys(kv KV) []*pb.Standby {
	if FormatOf(kv) < StandbyFormat {
		return nil
	}
	return all[pb.Standby](kv, standbyKey(""), nil, 0)
}

func (a *apply) putStandby(s *pb.Standby) { put(a.kv, standbyKey(s.Id), s) }

// LineageOf returns the identity of a volume or VM among clusters.
func LineageOf(kv KV, s *pb.PolicySubject) *pb.SubjectLineage {
	return cmp.Or(one[pb.SubjectLineage](kv, lineageKey(s)), policy.FirstLineage(ClusterUUID(kv), s))
}

func (a *apply) setLineage(s *pb.PolicySubject, l *pb.SubjectLineage) {
	put(a.kv, lineageKey(s), l)
	if v := VolumeByID(a.kv, s.VolumeId); v != nil {
		v.Lineage = l
		put(a.kv, key(tVolume, v.Id), v)
	}
}

// LiveSubject is SubjectOf for a volume or VM that is not deleted. s may be nil.
func LiveSubject(kv KV, s *pb.PolicySubject) (_ policy.Subject, exists bool) {
	subject, _ := SubjectOf(kv, s)
	return subject, len(subject.Volumes) > 0 && subject.Volumes[0].DeletedUnixNs == 0
}

// roleOf returns the row of a subject, or a new one.
func roleOf(kv KV, subject policy.Subject) *pb.Standby {
	l := LineageOf(kv, subject.ID)
	s := cmp.Or(StandbyByID(kv, l.Id), &pb.Standby{Id: l.Id, Generation: l.Generation, OwnGeneration: l.Generation, Active: true, Subject: subject.ID})
	s.Name, s.Vm = subject.Name, subject.ID.Vm != ""
	return s
}

// CheckNotStandby refuses a volume or VM whose owner is a standby.
func CheckNotStandby(what, name, owner string) error {
	if !strings.HasPrefix(owner, standbyOwner) {
		return nil
	}
	return status.Errorf(status.Held, "%s %s is a standby, which cannot be used or changed: clone one of its snapshots, or see `cairn standby promote` and `cairn standby rm`", what, name)
}

// owningStandby returns the standby for which an owner holds a volume or VM, or nil.
func owningStandby(kv KV, owner string) *pb.Standby {
	id, idle := strings.CutPrefix(owner, standbyOwner)
	if !idle {
		id = owningTask(kv, owner).GetStandby()
	}
	if id == "" || FormatOf(kv) < StandbyFormat {
		return nil
	}
	return StandbyByID(kv, id)
}

// findEvenStandby is find for the commands that leave a standby's data as it is. With a snapshot, they
// must not concern one that its task may yet remove.
func (a *apply) findEvenStandby(name, snap string) (*pb.Volume, error) {
	v, err := a.find(name)
	if s := owningStandby(a.kv, v.GetOwner()); s != nil && (s.Task == 0 || beingRestored(a.kv, v) && snapshot(v, snap).GetOwner() != v.Owner) {
		return v, nil
	}
	return v, err
}

// releasePoint lets a snapshot be deleted, unless a standby falls back on it.
func (a *apply) releasePoint(v *pb.Volume, name string) error {
	s := owningStandby(a.kv, v.Owner)
	if s == nil || a.task != nil {
		return nil
	}
	if name == s.Point.GetName() {
		return status.Errorf(status.Held, "snapshot %s is the last complete point of standby %s: promote the standby first, or delete it with `cairn standby rm %[2]s`", name, s.Name)
	}
	s.Expire = true // only its own task can merge the layer
	a.putStandby(s)
	return nil
}

// preparesStandby reports whether a new definition of a standby's VM neither starts it nor changes its disks.
func (a *apply) preparesStandby(old, vm *pb.VM) bool {
	return owningStandby(a.kv, old.GetOwner()) != nil && vm.Desired == "stopped" && slices.Equal(VolumesOf(old), VolumesOf(vm))
}

// setStandbyOwner gives a standby's volumes and VM to an owner.
func (a *apply) setStandbyOwner(s *pb.Standby, owner string) {
	subject, _ := LiveSubject(a.kv, s.Subject)
	for _, v := range subject.Volumes {
		v.Owner = owner
		put(a.kv, key(tVolume, v.Id), v)
	}
	a.setVMOwner(s.Subject.GetVm(), owner)
}

func (a *apply) demoteSubject(op *pb.DemoteSubject) (*pb.Result, error) {
	subject, exists := LiveSubject(a.kv, op.Subject)
	if !exists {
		return nil, status.Errorf(status.NotFound, "the volume or VM to demote no longer exists")
	}
	s := roleOf(a.kv, subject)
	if err := a.checkDemotion(s, subject, op); err != nil {
		return nil, err
	}
	if !s.Active && (s.Point != nil || s.Task != 0) { // the command was repeated
		return &pb.Result{Task: TaskByID(a.kv, s.Task), Standby: s}, nil
	}
	if err := a.endTasksOn(subject); err != nil {
		return nil, err
	}
	point := fmt.Sprintf("demoted-%s-%d", time.Unix(0, a.now).UTC().Format("20060102-150405"), next(a.kv, policyChanges))
	args, _ := json.Marshal(policy.StandbyTask{Point: point, Successor: op.Successor}) // it has only strings
	t, err := a.startStandbyTask(s, &pb.Task{Kind: policy.DemoteKind, Arguments: args, Summary: fmt.Sprint("demote ", subject), Creator: a.cmd.Owner,
		Scope: &pb.TaskScope{Repository: op.Repository}})
	if err != nil {
		return nil, err
	}
	s.Active, s.Successor, s.Rival, s.Newest, s.Policy = false, cmp.Or(op.Successor, s.Successor), nil, nil, ""
	a.putStandby(s)
	a.event("%v demoted: it is a standby", subject)
	return &pb.Result{Task: t, Standby: s}, nil
}

func (a *apply) checkDemotion(s *pb.Standby, subject policy.Subject, op *pb.DemoteSubject) error {
	users := vmsUsing(a.kv, subject.Volumes[0])
	switch {
	case !s.Vm && len(users) > 0:
		return status.Errorf(status.Held, "%v is a disk of VM %s: demote the VM", subject, users[0].Name)
	case s.Active && !s.Vm && subject.Volumes[0].HolderSession != "" && !subject.Volumes[0].Maintenance:
		return inUse(subject.Volumes[0], "")
	case (op.Successor == "") != (op.Repository == "") || len(op.Successor) > maxNameBytes:
		return status.Errorf(status.Invalid, "a final backup needs both a repository and the id of a cluster")
	case op.Successor == "":
		return nil
	case op.Successor == ClusterUUID(a.kv):
		return status.Errorf(status.Invalid, "%s is the id of this cluster: `cairn standby ls` on the other cluster shows its id", op.Successor)
	case s.Rival != nil:
		return status.Errorf(status.Conflict, "%v has also been active in cluster %s: run `cairn standby demote %s --force` in the cluster whose data you give up; "+
			"if you have done that there, let this cluster learn of it with `cairn protect run POLICY`", subject, s.Rival.Cluster, s.Name)
	case !s.Active && s.Successor != op.Successor: // a final backup may exist even if its task has failed
		return status.Errorf(status.Conflict, "%v is already a standby, and cannot be handed to another cluster: if no cluster has promoted it, run `cairn standby promote %s --force` first", subject, s.Name)
	}
	for _, p := range Policies(a.kv) {
		r := a.protection(p.Name, subject.ID)
		for _, point := range r.Backups.Points {
			if r.Repository == op.Repository && point.Complete && point.UnixNs > a.now {
				return status.Errorf(status.Conflict, "backup %s@%s is dated %s, and would hide the final backup: correct the clocks, wait until then, or delete it", point.StoredAs, point.Name, stamp(point.UnixNs))
			}
		}
	}
	return cmp.Or(CheckBackupOf(a.kv, &pb.ProtectionPolicy{Repository: op.Repository}, subject), checkWritable(a.kv, op.Repository))
}

// endTasksOn cancels the policies' tasks that use a subject, and refuses if a user's task does. O(tasks).
func (a *apply) endTasksOn(subject policy.Subject) error {
	for _, t := range Tasks(a.kv) {
		switch {
		case TaskEnded(t) || !slices.ContainsFunc(TaskVolumes(a.kv, t), func(v *pb.Volume) bool { return slices.Contains(subject.VolumeIDs(), v.Id) }):
		case t.Policy == "" || slices.Contains(t.OwnedVolumes, subject.Volumes[0].Id):
			return status.Errorf(status.Held, "task %d (%s) is using %v: wait with `cairn task wait %[1]d`, or cancel it", t.Id, t.Summary, subject)
		default:
			a.endTask(t, taskCancelled, fmt.Sprint(subject, " was demoted"))
		}
	}
	return nil
}

// idleStandby returns a standby after it has cancelled its task, which rolls it back to its last complete point.
func (a *apply) idleStandby(id, why string) (*pb.Standby, error) {
	s := StandbyByID(a.kv, id)
	if s == nil {
		return nil, status.Errorf(status.NotFound, "there is no standby %q: `cairn standby ls` lists them", id)
	}
	if t := TaskByID(a.kv, s.Task); !TaskEnded(t) {
		a.endTask(t, taskCancelled, why)
	}
	return StandbyByID(a.kv, id), nil
}

func (a *apply) promoteStandby(op *pb.PromoteStandby) (*pb.Result, error) {
	s, err := a.idleStandby(op.Id, "its standby was promoted")
	if err != nil {
		return nil, err
	}
	subject, exists := LiveSubject(a.kv, s.Subject)
	switch {
	case !exists:
		return nil, status.Errorf(status.Conflict, "standby %s has no complete point yet: `cairn standby ls` says why", s.Name)
	case op.Force:
		s.ForcedUnixNs = a.now
	case s.Active && s.Rival == nil:
		return &pb.Result{}, nil
	default:
		if err := a.checkHandedOver(s, subject); err != nil {
			return nil, err
		}
		s.ForcedUnixNs = 0
	}
	if !s.Active {
		a.setStandbyOwner(s, "")
	}
	generation := max(s.Generation, s.Newest.GetGeneration(), s.Rival.GetGeneration()) + 1
	a.setLineage(s.Subject, &pb.SubjectLineage{Id: s.Id, Generation: generation})
	a.putStandby(&pb.Standby{Id: s.Id, Generation: generation, OwnGeneration: generation, Active: true, Subject: s.Subject, Name: s.Name, Vm: s.Vm,
		Newest: cmp.Or(s.Rival, s.Newest), ForcedUnixNs: s.ForcedUnixNs})
	a.requestBackups(s.Subject)
	a.event("%v promoted to generation %d%s", subject, generation, map[bool]string{true: ", by force"}[op.Force])
	return &pb.Result{Standby: s}, nil
}

// checkHandedOver refuses a promotion without force unless the standby is known to have all writes.
func (a *apply) checkHandedOver(s *pb.Standby, subject policy.Subject) error {
	switch scan := a.protection(s.Policy, &pb.PolicySubject{Standby: policy.Scan}).Run.Last; {
	case s.Applied.GetSuccessor() == ClusterUUID(a.kv) && !s.Exact:
		return status.Errorf(status.Conflict, "the metadata was restored from a backup since %v got its final backup: make sure that it is active in no other cluster, and add --force", subject)
	case policy.StandbyState(s, ClusterUUID(a.kv)) != policy.StandbyReady:
		return status.Errorf(status.Conflict, "%v does not equal a final backup that names this cluster: run `cairn standby demote %s --to %s` in the cluster where it is active; "+
			"if that cluster is lost, add --force", subject, s.Name, ClusterUUID(a.kv))
	case slices.ContainsFunc(subject.Volumes, func(v *pb.Volume) bool { l := snapshot(v, s.Point.Name); return l == nil || LossAffects(v, l) }):
		return status.Errorf(status.Conflict, "%v may have lost data since its last update: have it copied again with `cairn standby rm %s`, or accept that with --force", subject, s.Name)
	case scan == nil || scan.Failed:
		return status.Errorf(status.Conflict, "cannot confirm that the final backup of %v is still its newest: %s; correct that, or add --force", subject, cmp.Or(scan.GetReason(), "no policy has scanned its repository"))
	}
	return nil
}

// requestBackups lets other clusters learn soon of a subject's new generation.
func (a *apply) requestBackups(s *pb.PolicySubject) {
	for _, p := range Policies(a.kv) {
		if r := a.protection(p.Name, s); r.Repository != "" && !p.Paused {
			r.Run.Requested = true
			a.putProtection(r)
		}
	}
	next(a.kv, policyChanges)
}

func (a *apply) deleteStandby(op *pb.DeleteStandby) (*pb.Result, error) {
	s, err := a.idleStandby(op.Id, "its standby was deleted")
	if err != nil {
		return nil, err
	}
	if s.Active {
		return nil, status.Errorf(status.Conflict, "%s is active in this cluster: remove it with `cairn vm rm` or `cairn volume rm`", s.Name)
	}
	subject, exists := LiveSubject(a.kv, s.Subject)
	if a.setStandbyOwner(s, ""); exists && s.Vm {
		_, err = a.deleteVM(&pb.DeleteVM{Name: s.Subject.Vm, KeepSeconds: retiredKeepSeconds})
	}
	for _, id := range subject.VolumeIDs() {
		if err == nil && VolumeByID(a.kv, id).GetDeletedUnixNs() == 0 { // the VM has taken its auxiliary volumes along
			_, err = a.deleteVolume(&pb.DeleteVolume{Volume: idName(id), KeepSeconds: retiredKeepSeconds})
		}
	}
	a.forgetStandby(s)
	return &pb.Result{}, err
}

// forgetStandby keeps only the generation in which a subject was last active here, so that the final
// backup that brought it here cannot promote it again. If it is undeleted, it is an unrelated copy.
func (a *apply) forgetStandby(s *pb.Standby) {
	if s.Subject != nil {
		a.setLineage(s.Subject, policy.FirstLineage(fmt.Sprint(ClusterUUID(a.kv), "+", next(a.kv, policyChanges)), s.Subject))
	}
	for _, p := range Policies(a.kv) {
		a.kv.Delete(protectionKey(p.Name, &pb.PolicySubject{Standby: s.Id}))
	}
	if a.kv.Delete(standbyKey(s.Id)); s.OwnGeneration > 0 {
		a.putStandby(&pb.Standby{Id: s.Id, Name: s.Name, Vm: s.Vm, Active: true, Generation: s.OwnGeneration, OwnGeneration: s.OwnGeneration})
	}
}

// doubtStandbys is part of the first entry after a restore of the metadata. A standby may have been
// promoted and used since the backup, so nothing may roll it back to its point.
func (a *apply) doubtStandbys() {
	for _, s := range Standbys(a.kv) {
		s.Exact = false
		a.putStandby(s)
		if t := TaskByID(a.kv, s.Task); t != nil {
			t.Undo = ""
			a.storeTask(t)
		}
	}
}

// Follows reports whether a policy, which may be nil, keeps standbys.
func Follows(kv KV, p *pb.ProtectionPolicy) bool {
	return p.GetFrom() != "" && p.Tenant == "" && FormatOf(kv) >= StandbyFormat
}

func (a *apply) checkFollower(p, old *pb.ProtectionPolicy) error {
	switch {
	case old != nil && Follows(a.kv, old) != Follows(a.kv, p):
		return status.Errorf(status.Invalid, "--from cannot be added to policy %s or removed from it: create another policy", p.Name)
	case p.From != "":
		return checkFollowable(a.kv, p.From)
	}
	return checkWritable(a.kv, p.Repository)
}

func checkFollowable(kv KV, repository string) error {
	if tenant := RepositoryByName(kv, repository).GetTenant(); tenant != "" {
		return status.Errorf(status.Permission, "repository %s belongs to tenant %s, whose users could then change any standby: choose another repository", repository, tenant)
	}
	return MayUseRepository(kv, repository, "")
}

// checkWritable refuses a repository that is registered as read-only.
func checkWritable(kv KV, repository string) error {
	if FormatOf(kv) < StandbyFormat || !RepositoryByName(kv, repository).GetReadOnly() {
		return nil
	}
	return status.Errorf(status.Permission, "repository %s is registered as read-only: choose another repository, or register it again without --read-only", repository)
}
