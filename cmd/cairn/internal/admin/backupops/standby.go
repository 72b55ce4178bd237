// This file lists, demotes, promotes and removes standbys.

package backupops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// StandbyService moves volumes and VMs between clusters.
type StandbyService struct{ *admin.Session }

// Standbys returns the session's StandbyService.
func Standbys(s *admin.Session) StandbyService { return StandbyService{s} }

// Promote selects the standbys to promote.
type Promote struct {
	request.Acts

	Names []string `json:"names,omitempty" doc:"VMs or volumes"`
	All   bool     `json:"all,omitempty" flag:"all" doc:"all standbys, except those that were deleted at the source or demoted here"`
	Force bool     `json:"force,omitempty" flag:"force" doc:"use the last complete point, without a final backup; this does not stop the other cluster"`
	admin.Seen
}

// Demote selects the volumes and VMs to demote.
type Demote struct {
	request.Acts

	Names      []string `json:"names,omitempty" doc:"stopped VMs or detached volumes"`
	All        bool     `json:"all,omitempty" flag:"all" doc:"all VMs and volumes that a policy backs up, or that were promoted here"`
	To         string   `json:"to,omitempty" flag:"to" doc:"id of the cluster that takes over"`
	Repository string   `json:"repository,omitempty" flag:"repo" doc:"registered repository for the final backups (default: that of their policy)"`
	Force      bool     `json:"force,omitempty" flag:"force" doc:"write no final backup, and keep the data in a held snapshot"`
	admin.Seen
}

// loanPatience is how long a demotion waits for a backup to return a volume.
const loanPatience = time.Minute

var clusterIDForm = lazy.Regexp(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)

func checkClusterID(id string) error {
	if id == "" || clusterIDForm().MatchString(id) {
		return nil
	}
	return status.Errorf(status.Invalid, "%.64q is not a valid id of a cluster: `cairn standby ls` in that cluster shows its id", id)
}

var errNamesOrAll = status.Errorf(status.Invalid, "specify either the names of VMs and volumes, or --all")

// List returns the standbys, including promoted ones, and the cluster's id.
func (s StandbyService) List(ctx context.Context) (_ []health.Standby, cluster string, err error) {
	rep, err := Policies(s.Session).query(ctx, "", false)
	return health.ViewStandbys(rep.GetPolicies().GetStandbys()), rep.GetClusterUuid(), err
}

// only returns the present state of the standbys with these ids, and failure.
func (s StandbyService) only(ctx context.Context, ids []string, failure error) ([]health.Standby, error) {
	all, _, err := s.List(ctx)
	return slices.DeleteFunc(all, func(w health.Standby) bool { return !slices.Contains(ids, w.ID) }), cmp.Or(failure, err)
}

// findStandby finds a standby by its name or id. It prefers one that has data, and then a VM.
func findStandby(all []health.Standby, name string) (health.Standby, error) {
	for _, pending := range []bool{false, true} {
		for _, w := range all {
			if (w.Name == name || w.ID == name) && pending == (w.State == policy.StandbyPending) {
				return w, nil
			}
		}
	}
	return health.Standby{}, status.Errorf(status.NotFound, "there is no standby %q: `cairn standby ls` lists them", name)
}

// mayHaveOwnData reports whether a standby has had no update since its demotion, or since a restore of the metadata.
func mayHaveOwnData(s *pb.Standby) bool {
	return !s.Active && s.Subject != nil && (s.Applied == nil || !s.Exact)
}

// RemoveStandby describes the deletion of a standby.
type RemoveStandby struct {
	request.Removes `kind:"standby"`

	Name  string `json:"-" path:"name" doc:"name of the standby"`
	Force bool   `json:"-" query:"force" flag:"force" doc:"also if it was demoted, and still holds this cluster's own data"`
}

// Remove deletes a standby with its volumes. Without force, it must hold a copy of another cluster's data.
func (s StandbyService) Remove(ctx context.Context, r RemoveStandby) error {
	rep, err := Policies(s.Session).query(ctx, "", false)
	all := rep.GetPolicies().GetStandbys()
	w, missing := findStandby(health.ViewStandbys(all), r.Name)
	if !r.Force && slices.ContainsFunc(all, func(st *pb.StandbyStatus) bool { return st.Standby.Id == w.ID && mayHaveOwnData(st.Standby) }) {
		return status.Errorf(status.Held, "%s may hold the only copy of data that was written in this cluster: if another cluster has that data, add --force", w.Label())
	}
	if err = cmp.Or(err, missing, s.CheckAgain(ctx, admin.Object{Kind: "standby", Name: r.Name})); err == nil {
		err = s.Do(ctx, &pb.Command{Op: &pb.Command_DeleteStandby{DeleteStandby: &pb.DeleteStandby{Id: w.ID}}})
	}
	if err == nil && w.Policy != "" && w.State != policy.StandbyDeleted {
		s.Say("policy %s creates the standby again if it still selects %s", w.Policy, w.Label())
	}
	return err
}

// Promote makes standbys writable, each in one step. It goes on after a failure, and returns those that it has promoted.
func (s StandbyService) Promote(ctx context.Context, r Promote) ([]health.Standby, error) {
	if r.All == (len(r.Names) > 0) {
		return nil, errNamesOrAll
	}
	seen, err := s.pinSeen(ctx, r)
	if err == nil && !r.Force {
		err = s.catchUp(ctx, r.Names)
	}
	if err != nil {
		return nil, err
	}
	chosen, err := s.toPromote(ctx, seen)
	if err != nil {
		return nil, err
	}
	var promoted []string
	for _, w := range chosen {
		revoked := r.Force && s.callOff(ctx, w.ID)
		res, failure := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_PromoteStandby{PromoteStandby: &pb.PromoteStandby{Id: w.ID, Force: r.Force}}})
		if err = errors.Join(err, failure); failure == nil {
			promoted = append(promoted, w.ID)
			if successor := res.Standby.GetSuccessor(); successor != "" && !revoked {
				s.Say("warning: cluster %s can still promote the final backup of %s, until it sees this cluster's next backup", successor, w.Label())
			}
			s.sayPromoted(w, res.Standby)
		}
	}
	if r.Force && len(promoted) > 0 {
		s.Say("warning: a forced promotion does not stop the old site: isolate it before it returns, because it restarts its VMs, and then run `cairn standby demote --force` there")
	}
	now, err := s.only(ctx, promoted, err)
	if slices.ContainsFunc(now, func(w health.Standby) bool { return w.Unprotected }) {
		s.Say("this cluster needs its own backups now: set a policy with `cairn protect set POLICY --to REPOSITORY`")
	}
	return now, err
}

// pinSeen checks the condition of a promotion, and returns the promotion with its standby's id. The
// last update can change the standby's name and tag.
func (s StandbyService) pinSeen(ctx context.Context, r Promote) (Promote, error) {
	if r.ETag == "" {
		return r, nil
	}
	all, _, err := s.List(ctx)
	if err = cmp.Or(err, s.CheckSeen(ctx, r.Seen, r.Names, "standby")); err != nil {
		return r, err
	}
	w, err := findStandby(all, r.Names[0])
	r.Names = []string{w.ID}
	return r, err
}

// callOffPatience is how long a forced promotion waits for a repository. The task goes on afterwards.
const callOffPatience = 20 * time.Second

// callOff revokes the final backup of a standby that this cluster has demoted, and reports whether that is done.
func (s StandbyService) callOff(ctx context.Context, id string) (revoked bool) {
	ctx, cancel := context.WithTimeout(ctx, callOffPatience)
	defer cancel()
	rep, _ := Policies(s.Session).query(ctx, "", false) // the promotion reports errors
	i := slices.IndexFunc(rep.GetPolicies().GetStandbys(), func(st *pb.StandbyStatus) bool { return st.Standby.Id == id && st.Standby.Successor != "" })
	if i < 0 {
		return false
	}
	row := rep.Policies.Standbys[i].Standby
	repositories := repositoriesOf(rep, row.Subject)
	tasks, err := admin.Tasks(s.Session).List(ctx)
	for _, t := range tasks { // --repo may have named another
		if name := t.Scope.GetRepository(); t.Kind == policy.DemoteKind && t.Standby == id && name != "" && !slices.Contains(repositories, name) {
			repositories = append(repositories, name)
		}
	}
	var started []*pb.Task
	for _, name := range repositories {
		t, failure := admin.Tasks(s.Session).Start(ctx, admin.TaskSpec{Kind: policy.RetireKind, Summary: "revoke the final backup of " + row.Name, Scope: &pb.TaskScope{Repository: name},
			Arguments: policy.StandbyTask{ID: id, Generation: row.Generation, Retired: backup.Resumed}})
		if err = cmp.Or(err, failure); failure == nil {
			started = append(started, t)
		}
	}
	for _, t := range started {
		_, failure := admin.Tasks(s.Session).Wait(ctx, t.Id)
		err = cmp.Or(err, failure)
	}
	if err != nil {
		s.Say("warning: the final backup of %s is not revoked yet: %s", row.Name, status.Plain(err))
	}
	return err == nil && len(started) > 0
}

// sayPromoted tells the user which data a standby had when it was promoted.
func (s StandbyService) sayPromoted(w health.Standby, was *pb.Standby) {
	if w.State == policy.StandbyDeleted {
		s.Say("warning: %s was deleted or replaced at the source", w.Label())
	}
	point := was.GetPoint()
	if point == nil {
		return
	}
	s.Say("%s is promoted with the data of %s, which is %v old", w.Label(), units.Time(point.UnixNs), &health.PointAge{AgeSeconds: max(0, time.Now().Unix()-point.UnixNs/1e9)})
	if was.Applied.GetSuccessor() == "" && policy.Postdated(was.Applied, point.UnixNs) {
		s.Say("warning: the backup of %s was dated in the future, so its data may be older than that", w.Label())
	}
	if name := was.Newest.GetName(); name != "" && name != was.Name {
		s.Say("warning: %s has the name %s at the source", w.Label(), name)
	}
	if !was.Exact {
		s.Say("warning: the metadata was restored since, so %s may hold later or incomplete data: check it, or roll it back to snapshot %s", w.Label(), point.Name)
	}
	if was.Omitted != "" {
		s.Say("warning: %s has not taken the following from the source: %s", w.Label(), was.Omitted)
	}
}

// catchUp runs the policies that keep standbys once more. Whether that was enough is for the promotion to decide.
func (s StandbyService) catchUp(ctx context.Context, names []string) error {
	rep, err := Policies(s.Session).query(ctx, "", false)
	for _, p := range rep.GetPolicies().GetPolicies() {
		if p.From == "" {
			continue
		}
		s.Say("waiting for a run of policy %s; `cairn task ls` shows its progress", p.Name)
		_, err := Policies(s.Session).Request(ctx, RequestRuns{Policy: p.Name, Names: names, anyOf: true})
		if err != nil && status.Of(err) != status.IO { // the metadata has recorded no outcome
			return err
		} else if err != nil {
			s.Say("warning: %s", status.Plain(err))
		}
	}
	return err
}

func (s StandbyService) toPromote(ctx context.Context, r Promote) (chosen []health.Standby, err error) {
	all, _, err := s.List(ctx)
	for _, name := range r.Names {
		w, missing := findStandby(all, name)
		chosen, err = append(chosen, w), cmp.Or(err, missing)
	}
	if !r.All || err != nil {
		return chosen, err
	}
	if len(all) == 0 {
		return nil, status.Errorf(status.NotFound, "this cluster has no standbys: create them with `cairn protect set POLICY --from REPOSITORY`")
	}
	for _, w := range all {
		switch w.State {
		case policy.StandbyActive, policy.StandbySplitBrain:
		case policy.StandbyDeleted, policy.StandbyDemoted, policy.StandbyDemoting:
			s.Say("leaving out %s, whose state is %s: to promote it, name it", w.Label(), w.State)
		default:
			chosen = append(chosen, w)
		}
	}
	return chosen, nil
}

// Demote turns volumes and VMs into standbys, and waits for their final backups. It goes on after a failure.
func (s StandbyService) Demote(ctx context.Context, r Demote) ([]health.Standby, error) {
	switch {
	case r.All == (len(r.Names) > 0):
		return nil, errNamesOrAll
	case r.Force == (r.To != "") || r.Force && r.Repository != "":
		return nil, status.Errorf(status.Invalid, "specify either --to with the id of the cluster that takes over, or --force to write no final backup")
	}
	rep, err := Policies(s.Session).query(ctx, "", false)
	if err = cmp.Or(checkClusterID(r.To), err); err != nil {
		return nil, err
	}
	chosen, err := s.toDemote(ctx, r, rep)
	if err = cmp.Or(s.CheckSeen(ctx, r.Seen, r.Names, "VM", "volume"), err); err != nil {
		return nil, err
	}
	var started []*pb.Result
	for _, subject := range chosen {
		res, failure := s.demote(ctx, subject, r, repositoriesOf(rep, subject.ID))
		if failure == nil {
			started = append(started, res)
		} else {
			err = errors.Join(err, fmt.Errorf("cannot demote %v: %w", subject, failure))
		}
	}
	var demoted []string
	for _, res := range started {
		if demoted = append(demoted, res.Standby.Id); res.Task.GetKind() != policy.DemoteKind {
			continue
		}
		if _, failure := admin.Tasks(s.Session).Wait(ctx, res.Task.Id); failure != nil {
			err = errors.Join(err, fmt.Errorf("%s is a standby, but its demotion is not complete; run the command again: %w", res.Standby.Name, failure))
		}
	}
	return s.only(ctx, demoted, err)
}

// repositoriesOf returns the repositories to which policies back a subject up, or did until its demotion.
func repositoriesOf(rep *pb.QueryReply, s *pb.PolicySubject) (names []string) {
	for _, selected := range []bool{true, false} {
		for _, st := range rep.Protections {
			if st.Selected == selected && policy.Key(st.Record.Subject) == policy.Key(s) && policyOf(rep, st).GetRepository() != "" {
				names = append(names, policyOf(rep, st).Repository)
			}
		}
		if len(names) > 0 {
			break
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(names)))
}

// policyOf returns a subject's policy, or nil if the caller may not see it.
func policyOf(rep *pb.QueryReply, st *pb.ProtectionStatus) *pb.ProtectionPolicy {
	if i := slices.IndexFunc(rep.Policies.Policies, func(p *pb.ProtectionPolicy) bool { return p.Name == st.Record.Policy }); i >= 0 {
		return rep.Policies.Policies[i]
	}
	return nil
}

func (s StandbyService) toDemote(ctx context.Context, r Demote, rep *pb.QueryReply) (chosen []policy.Subject, err error) {
	for _, name := range r.Names {
		vm, err := vmops.VMs(s.Session).Get(ctx, name)
		if err == nil {
			chosen = append(chosen, policy.OfVM(vm, nil))
			continue
		} else if status.Of(err) != status.NotFound {
			return nil, err
		}
		v, err := s.Meta.Volume(ctx, name)
		if err != nil {
			return nil, err
		}
		chosen = append(chosen, policy.OfVolume(v))
	}
	seen := map[string]bool{}
	add := func(wanted bool, id *pb.PolicySubject, name string) {
		if r.All && wanted && !seen[policy.Key(id)] {
			chosen, seen[policy.Key(id)] = append(chosen, policy.Subject{ID: id, Name: name}), true
		}
	}
	for _, st := range rep.Protections {
		add(st.Selected && !st.Record.Subject.Metadata && policyOf(rep, st).GetRepository() != "", st.Record.Subject, st.Name)
	}
	for _, st := range rep.Policies.Standbys {
		repeated := (st.State == policy.StandbyDemoting || st.State == policy.StandbyDemoted) && st.Standby.Successor == r.To
		add(repeated || st.Standby.Active, st.Standby.Subject, st.Standby.Name)
	}
	if len(chosen) == 0 {
		err = status.Errorf(status.NotFound, "no policy backs up a volume or VM that is active here: name those to demote")
	}
	return chosen, err
}

func (s StandbyService) demote(ctx context.Context, subject policy.Subject, r Demote, repositories []string) (*pb.Result, error) {
	op := &pb.DemoteSubject{Subject: subject.ID, Successor: r.To, Repository: r.Repository}
	if r.To != "" && r.Repository == "" {
		if len(repositories) != 1 {
			return nil, status.Errorf(status.Invalid, "policies back it up to %d repositories: name the one that the other cluster follows with --repo", len(repositories))
		}
		op.Repository = repositories[0]
	}
	for end, last := time.Now().Add(loanPatience), false; ; {
		res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_DemoteSubject{DemoteSubject: op}})
		if status.Of(err) != status.Held || state.IsNotStopped(err) || last {
			return res, err
		}
		last = true // the loan may have ended just now
		for s.isBorrowed(ctx, subject.ID) && time.Now().Before(end) && linux.Sleep(ctx, volumeops.RetryDelay) == nil {
			last = false
		}
	}
}

func (s StandbyService) isBorrowed(ctx context.Context, subject *pb.PolicySubject) bool {
	names := []string{volumeops.ByID(subject.VolumeId)}
	if subject.Vm != "" {
		vm, _ := vmops.VMs(s.Session).Get(ctx, subject.Vm) // the demotion reports errors
		names = state.VolumesOf(vm)
	}
	return slices.ContainsFunc(names, func(name string) bool {
		v, _ := s.Meta.Volume(ctx, name)
		return v.GetBorrowed()
	})
}

func init() { admin.ObjectKinds["standby"] = admin.ObjectKind{Read: readStandby} }

func readStandby(ctx context.Context, s *admin.Session, name string) (any, error) {
	all, _, err := Standbys(s).List(ctx)
	if err != nil {
		return nil, err
	}
	w, err := admin.LookedUp(findStandby(all, name))
	return w.Settings(), err
}
