// This file creates, changes, lists and removes protection policies.

package backupops

import (
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// PolicyService manages the policies that schedule snapshots, backups and restore drills.
type PolicyService struct{ *admin.Session }

// Policies returns the session's PolicyService.
func Policies(s *admin.Session) PolicyService { return PolicyService{s} }

const (
	hourSeconds = 3600
	daySeconds  = 24 * hourSeconds
)

// SetPolicy describes changes to a policy. A nil field keeps its value, and an empty one clears it.
type SetPolicy struct {
	request.Creates `kind:"policy"`

	Name               string     `json:"-" path:"name" doc:"name of the policy"`
	Volumes            []string   `json:"volumes,omitempty" flag:"volume,list" doc:"volumes to protect, separated by commas"`
	VMs                []string   `json:"vms,omitempty" flag:"vm,list" doc:"VMs to protect, separated by commas"`
	Without            []string   `json:"without,omitempty" flag:"without,list" doc:"volumes, and data disks of VMs, that get no backups, separated by commas"`
	Tags               PolicyTags `json:"tags,omitempty" flag:"tag" shown:"[]" sample:"env=prod" doc:"tag that a volume, or a disk of a VM, must have, as name=value"`
	Tenant             *string    `json:"tenant,omitempty" flag:"tenant" doc:"tenant whose volumes and VMs to protect; with --tag, only those that match both"`
	All                *bool      `json:"all,omitempty" flag:"all" doc:"protect all volumes and VMs"`
	Metadata           *bool      `json:"metadata,omitempty" flag:"metadata" doc:"also back up the cluster's metadata; needs an encrypted repository"`
	EverySeconds       *int64     `json:"everySeconds,omitempty" flag:"every,seconds" doc:"time between runs (default 1h with --keep, otherwise the time between backups)"`
	Keep               TierCounts `json:"keep,omitempty" flag:"keep" sample:"daily=7" doc:"snapshots to keep, as in hourly=24,daily=7; the other tiers are last, weekly, monthly and yearly"`
	Repository         *string    `json:"repository,omitempty" flag:"to" doc:"registered repository for backups; an empty string ends backups and drills"`
	BackupEverySeconds *int64     `json:"backupEverySeconds,omitempty" flag:"backup-every,seconds" doc:"time between backups, a multiple of --every (default 1d with --backup-at, otherwise every run)"`
	BackupAt           *string    `json:"backupAt,omitempty" flag:"backup-at" doc:"time of day, as HH:MM in UTC; the backups start within the following hour"`
	KeepBackups        TierCounts `json:"keepBackups,omitempty" flag:"keep-backups" sample:"daily=7" doc:"backups to keep, as in daily=7,weekly=4,monthly=12"`
	DrillEverySeconds  *int64     `json:"drillEverySeconds,omitempty" flag:"drill,seconds" doc:"time between restore drills; 0 for none"`
	VerifyEverySeconds *int64     `json:"verifyEverySeconds,omitempty" flag:"verify,seconds" doc:"time between verifications of all backups; 0 for none"`
	Boot               *bool      `json:"boot,omitempty" flag:"boot" doc:"a drill of a VM also boots it without NICs, and waits for its guest agent"`
	From               *string    `json:"from,omitempty" flag:"from" doc:"registered repository of whose backups the policy keeps standbys"`
	FromCluster        *string    `json:"fromCluster,omitempty" flag:"from-cluster" doc:"id of the cluster to follow, if that repository has backups of several"`
}

func (s PolicyService) query(ctx context.Context, name string, points bool) (*pb.QueryReply, error) {
	return s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Policies{Policies: &pb.PolicyQuery{Name: name, WithPoints: points}}})
}

// one is query for exactly one policy.
func (s PolicyService) one(ctx context.Context, name string, points bool) (*pb.QueryReply, error) {
	if name == "" {
		return nil, status.Errorf(status.Invalid, "specify the name of a policy")
	}
	return s.query(ctx, name, points)
}

// List returns all policies, and the recovery points of the volumes that they select.
func (s PolicyService) List(ctx context.Context) (*health.Protection, error) {
	rep, err := s.query(ctx, "", false)
	if err != nil {
		return nil, err
	}
	return health.ViewProtection(rep), nil
}

// ListVolumes returns every volume that holds users' data or has a policy, with its newest good
// recovery points.
func (s PolicyService) ListVolumes(ctx context.Context) ([]health.ProtectedVolume, error) {
	w, err := s.List(ctx)
	if err != nil {
		return nil, err
	}
	out := []health.ProtectedVolume{}
	err = volumeops.Volumes(s.Session).Each(ctx, volumeops.AllVolumes(), func(v *pb.Volume) error {
		if x := w.Volume(v.Id); x != nil {
			out = append(out, *x)
		} else if v.Owner == "" && policy.HoldsUserData(v) {
			out = append(out, health.ProtectedVolume{ID: v.Id, Name: v.Name, Policies: []string{}})
		}
		return nil
	})
	return out, err
}

// ForStatus is List for `cairn status`. It returns nil if there are no policies and no damaged backups.
func (s PolicyService) ForStatus(ctx context.Context) (*health.Protection, error) {
	w, err := s.List(ctx)
	if err == nil && len(w.Policies)+len(w.Volumes)+len(w.Damaged)+len(w.Unreachable)+len(w.Standbys) == 0 { // a tenant sees only its own policies
		return nil, nil
	}
	return w, err
}

// Get returns a policy with its subjects, and with points also their recovery points.
func (s PolicyService) Get(ctx context.Context, name string, points bool) (*health.Policy, error) {
	rep, err := s.one(ctx, name, points)
	if err != nil {
		return nil, err
	}
	return &health.ViewProtection(rep).Policies[0], nil
}

// Set changes a policy, and creates it if it does not exist.
func (s PolicyService) Set(ctx context.Context, r SetPolicy) (*health.Policy, error) {
	if min(admin.ValueOr(r.EverySeconds, 0), admin.ValueOr(r.BackupEverySeconds, 0), admin.ValueOr(r.DrillEverySeconds, 0), admin.ValueOr(r.VerifyEverySeconds, 0)) < 0 {
		return nil, status.Errorf(status.Invalid, "a duration cannot be negative")
	}
	name := r.Name
	p := &pb.ProtectionPolicy{Name: name, Selector: &pb.PolicySelector{}}
	switch rep, err := s.one(ctx, name, false); status.Of(err) {
	case status.OK:
		p = rep.Policies.Policies[0]
	case status.NotFound:
	default:
		return nil, err
	}
	r.Volumes = slices.Clone(r.Volumes)
	for i, volume := range r.Volumes { // a policy stores names
		var err error
		if r.Volumes[i], err = s.Meta.ResolveVolume(ctx, volume); err != nil {
			return nil, err
		}
	}
	had := proto.CloneOf(p)
	if err := r.applyTo(p); err != nil {
		return nil, err
	}
	if s.IfNotExists() && had.Revision != 0 {
		w, err := s.Get(ctx, name, false)
		return w, cmp.Or(err, s.KeepIfSame("policy "+name, had, p))
	}
	if err := s.put(ctx, p); err != nil {
		return nil, err
	}
	w, err := s.Get(ctx, name, false)
	if err != nil {
		return nil, err
	}
	s.describe(w)
	return w, nil
}

func (s PolicyService) put(ctx context.Context, p *pb.ProtectionPolicy) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_PutPolicy{PutPolicy: &pb.PutPolicy{Policy: p}}})
}

// describe tells the user what a policy that was just set selects, and what may be a mistake.
func (s PolicyService) describe(w *health.Policy) {
	var labels []string
	for _, subject := range w.Subjects {
		if subject.Selected {
			labels = append(labels, subject.Label())
		}
	}
	if w.From != "" {
		s.Say("policy %s keeps standbys from repository %s: `cairn standby ls` lists them", w.Name, w.From)
	} else if len(labels) == 0 {
		s.Say("warning: policy %s selects nothing yet", w.Name)
	} else {
		s.Say("policy %s protects %s", w.Name, units.Some(labels))
	}
	if len(w.Missing) > 0 {
		s.Say("warning: it names what does not exist: %s", units.Some(w.Missing))
	}
	if len(w.FormerKeep)+len(w.FormerKeepBackups) > 0 {
		s.Say("the shorter retention takes effect 24 hours after it was set; until then you can undo it")
	}
}

// applyTo changes p, and derives the intervals that were never given.
func (r SetPolicy) applyTo(p *pb.ProtectionPolicy) error {
	sel := p.Selector
	if r.Volumes != nil {
		sel.Volumes = slices.Compact(slices.Sorted(slices.Values(r.Volumes)))
	}
	if r.VMs != nil {
		sel.Vms = slices.Compact(slices.Sorted(slices.Values(r.VMs)))
	}
	if r.Without != nil {
		sel.Without = slices.Compact(slices.Sorted(slices.Values(r.Without)))
	}
	if r.Tags != nil {
		sel.Tags = r.Tags
	}
	sel.Tenant, sel.All, sel.Metadata = admin.ValueOr(r.Tenant, sel.Tenant), admin.ValueOr(r.All, sel.All), admin.ValueOr(r.Metadata, sel.Metadata)
	if p.Repository = admin.ValueOr(r.Repository, p.Repository); p.Repository == "" {
		p.BackupEverySeconds, p.BackupAtSeconds, p.KeepBackups, p.DrillEverySeconds, p.VerifyEverySeconds, p.Boot = 0, nil, nil, 0, 0, false
	}
	if r.Keep != nil {
		p.Keep = r.Keep
	}
	if r.KeepBackups != nil {
		p.KeepBackups = r.KeepBackups
	}
	p.DrillEverySeconds, p.Boot = admin.ValueOr(r.DrillEverySeconds, p.DrillEverySeconds), admin.ValueOr(r.Boot, p.Boot)
	p.VerifyEverySeconds = admin.ValueOr(r.VerifyEverySeconds, p.VerifyEverySeconds)
	everyRun := p.BackupAtSeconds == nil && p.BackupEverySeconds == p.EverySeconds
	if r.BackupAt != nil {
		var err error
		if p.BackupAtSeconds, err = parseTimeOfDay(*r.BackupAt); err != nil {
			return err
		}
	}
	r.applyIntervals(p, everyRun)
	p.From, p.FromCluster = admin.ValueOr(r.From, p.From), admin.ValueOr(r.FromCluster, p.FromCluster)
	return checkClusterID(p.FromCluster)
}

// applyIntervals sets the times between runs and between backups. everyRun reports that each run has
// made a backup so far; that stays so unless the request says otherwise.
func (r SetPolicy) applyIntervals(p *pb.ProtectionPolicy, everyRun bool) {
	switch {
	case r.EverySeconds != nil:
		p.EverySeconds = *r.EverySeconds
	case len(p.Keep) == 0 && r.BackupEverySeconds != nil: // such a policy runs only for its backups
		p.EverySeconds = *r.BackupEverySeconds
	case len(p.Keep) == 0:
		p.EverySeconds = cmp.Or(p.EverySeconds, daySeconds)
	default:
		p.EverySeconds = cmp.Or(p.EverySeconds, hourSeconds)
	}
	switch {
	case r.BackupEverySeconds != nil:
		p.BackupEverySeconds = *r.BackupEverySeconds
	case p.Repository == "":
	case p.BackupAtSeconds != nil && (everyRun || p.BackupEverySeconds < daySeconds):
		p.BackupEverySeconds = max(daySeconds, p.EverySeconds)
	case everyRun || p.BackupEverySeconds == 0:
		p.BackupEverySeconds = p.EverySeconds
	}
}

// parseTimeOfDay converts HH:MM to seconds, and "" to nil.
func parseTimeOfDay(text string) (*uint32, error) {
	if text == "" {
		return nil, nil
	}
	t, err := time.Parse("15:04", text)
	if err != nil {
		return nil, status.Errorf(status.Invalid, "%q is not a valid time of day: use HH:MM in UTC, as in 02:00", text)
	}
	seconds := uint32(t.Hour()*hourSeconds + t.Minute()*60)
	return &seconds, nil
}

// Pause stops or resumes a policy's schedule. Tasks that are under way continue.
func (s PolicyService) Pause(ctx context.Context, name string, paused bool) (*health.Policy, error) {
	rep, err := s.one(ctx, name, false)
	if err != nil {
		return nil, err
	}
	if p := rep.Policies.Policies[0]; p.Paused != paused {
		p.Paused = paused
		if err := s.put(ctx, p); err != nil {
			return nil, err
		}
	}
	if !paused && rep.Policies.Paused {
		return nil, status.Errorf(status.Held, "all policies are still paused, because the metadata was restored from a backup: resume them with `cairn task resume`")
	}
	return s.Get(ctx, name, false)
}

// RemovePolicy describes the removal of a policy.
type RemovePolicy struct {
	request.Removes `kind:"policy"`

	Name          string `json:"-" path:"name" doc:"name of the policy"`
	DropSnapshots bool   `json:"-" query:"dropSnapshots" flag:"drop-snapshots" doc:"also delete the policy's snapshots"`
}

// Remove removes a policy, and returns it as it was. Its backups stay, and so do its snapshots unless
// DropSnapshots is set. Those go first, so that an interrupted command can be repeated.
func (s PolicyService) Remove(ctx context.Context, r RemovePolicy) (*health.Policy, error) {
	name := r.Name
	w, err := s.Get(ctx, name, false)
	if err != nil {
		return nil, err
	}
	if r.DropSnapshots && w.From != "" && len(w.Subjects) > 1 { // one is the scan
		return nil, status.Errorf(status.Held, "the standbys of policy %s need their snapshots: omit --drop-snapshots, and delete them afterwards with `cairn standby rm`", name)
	}
	if r.DropSnapshots {
		if err := s.deleteSnapshots(ctx, name); err != nil {
			return nil, err
		}
	}
	if err := s.Do(ctx, &pb.Command{Op: &pb.Command_DeletePolicy{DeletePolicy: &pb.DeletePolicy{Name: name}}}); err != nil {
		return nil, err
	}
	if !r.DropSnapshots {
		s.Say("the snapshots and backups of policy %s stay, and no longer expire", name)
	} else if w.Repository != "" {
		s.Say("the backups of policy %s stay, and no longer expire", name)
	}
	return w, nil
}

// deleteSnapshots pauses a policy, cancels its tasks and deletes its snapshots.
func (s PolicyService) deleteSnapshots(ctx context.Context, name string) error {
	w, err := s.Pause(ctx, name, true)
	if err != nil {
		return err
	}
	for _, subject := range w.Subjects {
		for _, id := range slices.DeleteFunc([]uint64{subject.Task, subject.DrillTask}, func(id uint64) bool { return id == 0 }) {
			if err := admin.Tasks(s.Session).Cancel(ctx, id); err != nil && !slices.Contains([]status.Kind{status.Conflict, status.NotFound}, status.Of(err)) {
				return err
			}
		}
	}
	var snapshots []string
	err = volumeops.Volumes(s.Session).Each(ctx, volumeops.AllVolumes(), func(v *pb.Volume) error {
		for _, l := range v.Layers {
			if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.Owner == policy.Owner(name) {
				snapshots = append(snapshots, ids.SnapshotName(v.Name, l.Name))
			}
		}
		return nil
	})
	if err == nil {
		err = volumeops.Snapshots(s.Session).Remove(ctx, volumeops.RemoveSnapshots{Snapshots: snapshots})
	}
	if err != nil {
		return status.Errorf(status.Of(err), "policy %s is paused but not removed: %w", name, err)
	}
	return nil
}

func init() { admin.ObjectKinds["policy"] = admin.ObjectKind{Read: readPolicy} }

func readPolicy(ctx context.Context, s *admin.Session, name string) (any, error) {
	rep, err := admin.LookedUp(Policies(s).one(ctx, name, false))
	p, err := admin.FirstThat(rep.GetPolicies().GetPolicies(), err, func(p *pb.ProtectionPolicy) bool { return p.Name == name })
	return etag.Settings(p), err
}
