// This file defines policies and the state of their subjects as `-o json` prints them.

package health

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
)

// Protection is how policies protect a cluster.
type Protection struct {
	_ struct{} `doc:"the state of all protection policies"`

	Policies []Policy `json:"policies" doc:"the policies"`
	// Volumes lists the volumes that a policy selects, with their newest good points of any policy.
	Volumes          []ProtectedVolume `json:"volumes" doc:"the volumes that a policy selects"`
	Unprotected      []string          `json:"unprotected" doc:"the first 100 volumes that no policy selects"`
	UnprotectedCount uint64            `json:"unprotectedCount" doc:"number of those volumes"`
	Paused           bool              `json:"pausedByRestore" doc:"whether all are paused because the metadata was restored"`
	Damaged          []DamagedBackups  `json:"damagedBackups,omitempty" doc:"the damaged backups in registered repositories"`
	Unreachable      map[string]string `json:"unreachableRepositories,omitempty" doc:"why a task could not open a registered repository, by its name"`
	Standbys         []Standby         `json:"standbys,omitempty" doc:"the standbys, including promoted ones"`

	conditions []*pb.RepositoryCondition
}

// Policy is a protection policy.
type Policy struct {
	_ struct{} `doc:"a protection policy"`

	Name               string            `json:"name" doc:"name"`
	Owner              string            `json:"owner,omitempty" doc:"the tenant whose policy it is"`
	Volumes            []string          `json:"volumes,omitempty" doc:"volumes that it names"`
	VMs                []string          `json:"vms,omitempty" doc:"VMs that it names"`
	Without            []string          `json:"without,omitempty" doc:"volumes that its backups leave out"`
	Tags               map[string]string `json:"tags,omitempty" doc:"it selects the volumes with all these tags"`
	Tenant             string            `json:"tenant,omitempty" doc:"tenant whose volumes and VMs it selects"`
	All                bool              `json:"all" doc:"whether it selects all volumes and VMs"`
	Metadata           bool              `json:"metadata" doc:"whether it backs up the cluster's metadata"`
	EverySeconds       int64             `json:"everySeconds" doc:"time between runs"`
	Keep               map[string]uint32 `json:"keep,omitempty" doc:"snapshots to keep, by tier"`
	Repository         string            `json:"repository,omitempty" doc:"repository for its backups"`
	From               string            `json:"from,omitempty" doc:"repository of whose backups it keeps standbys"`
	FromCluster        string            `json:"fromCluster,omitempty" doc:"ID of the cluster that it follows"`
	BackupEverySeconds int64             `json:"backupEverySeconds,omitempty" doc:"time between backups"`
	BackupAt           string            `json:"backupAt,omitempty" doc:"time of day at which backups start, as HH:MM in UTC"`
	KeepBackups        map[string]uint32 `json:"keepBackups,omitempty" doc:"backups to keep, by tier"`
	DrillEverySeconds  int64             `json:"drillEverySeconds,omitempty" doc:"time between restore drills"`
	VerifyEverySeconds int64             `json:"verifyEverySeconds,omitempty" doc:"time between verifications of all its backups"`
	Boot               bool              `json:"boot" doc:"whether a drill of a VM also boots it"`
	Paused             bool              `json:"paused" doc:"whether its schedule is paused"`
	// The longer retention that still applies during the 24 hours after a change.
	FormerKeep        map[string]uint32 `json:"formerKeep,omitempty" doc:"longer retention of snapshots that applies for a day after a change"`
	FormerKeepBackups map[string]uint32 `json:"formerKeepBackups,omitempty" doc:"the same for backups"`

	State    string    `json:"state" doc:"ok, paused, or its problems"`
	Missing  []string  `json:"missing,omitempty" doc:"volumes and VMs that it names and that do not exist"`
	Subjects []Subject `json:"subjects" doc:"what it protects"`

	ETag string `json:"etag,omitempty" doc:"identifies the object and its settings, for If-Match"`
}

// Subject is a volume, a VM or the metadata under one policy.
type Subject struct {
	_ struct{} `doc:"a volume, a VM or the metadata under one policy"`

	Kind     string `json:"kind" enum:"volume,vm,metadata,repository" doc:"what it is; a repository is one that the policy follows"`
	Name     string `json:"name" doc:"name"`
	Selected bool   `json:"selected" doc:"false if the policy only has points from earlier"`
	State    string `json:"state" doc:"ok, or its problem"`
	// The newest good points.
	Snapshot *PointAge `json:"snapshot,omitempty" doc:"its newest good snapshot"`
	Backup   *PointAge `json:"backup,omitempty" doc:"its newest good backup"`

	SnapshotOverdue bool     `json:"snapshotOverdue" doc:"whether a snapshot is overdue"`
	BackupOverdue   bool     `json:"backupOverdue" doc:"whether a backup is overdue"`
	Task            uint64   `json:"task,omitempty" doc:"ID of the run that is under way"`
	Waiting         string   `json:"waiting,omitempty" doc:"why that run makes no progress"`
	LastRun         *Outcome `json:"lastRun,omitempty" doc:"result of the last run"`
	Runs            uint64   `json:"runs" doc:"number of runs"`
	MissedRuns      uint64   `json:"missedRuns" doc:"number of runs that were skipped"`

	DrillOverdue bool     `json:"drillOverdue" doc:"whether a drill is overdue"`
	DrillBlocked string   `json:"drillBlocked,omitempty" doc:"why a drill cannot start now"`
	DrillTask    uint64   `json:"drillTask,omitempty" doc:"ID of the drill that is under way"`
	LastDrill    *Outcome `json:"lastDrill,omitempty" doc:"result of the last drill"`
	LastPassed   string   `json:"lastPassed,omitempty" doc:"when a drill last passed"`
	NeedsFull    bool     `json:"needsFullBackup" doc:"whether its newest backup is damaged or wrong, and no full one has followed"`

	Damage           string   `json:"damage,omitempty" doc:"why its newest backup is damaged"`
	LastVerification *Outcome `json:"lastVerification,omitempty" doc:"whether the last verification could read everything"`

	Points []RecoveryPoint `json:"points,omitempty" doc:"its recovery points; only when one policy is requested"`
}

// PointAge is a recovery point with its age.
type PointAge struct {
	_ struct{} `doc:"a recovery point and its age"`

	Name       string `json:"name" doc:"name"`
	Created    string `json:"created" doc:"when it was created, in RFC 3339"`
	AgeSeconds int64  `json:"ageSeconds" doc:"its age"`
}

// Outcome is how a run or a drill has ended.
type Outcome struct {
	_ struct{} `doc:"the result of a policy's run or drill"`

	Task     uint64 `json:"task,omitempty" doc:"ID of its task"`
	Ended    string `json:"ended" doc:"when it ended"`
	Failed   bool   `json:"failed" doc:"whether it failed"`
	Reason   string `json:"reason,omitempty" doc:"why it failed"`
	Point    string `json:"point,omitempty" doc:"the backup that a drill restored"`
	Mismatch bool   `json:"mismatch,omitempty" doc:"whether the restored backup was wrong"`
}

// RecoveryPoint is a snapshot or a backup that a policy keeps.
type RecoveryPoint struct {
	_ struct{} `doc:"a snapshot or backup that a policy has made"`

	Kind     string   `json:"kind" enum:"snapshot,backup" doc:"what it is"`
	Name     string   `json:"name" doc:"NAME@POINT, with the subject's name at the time"`
	Sequence uint64   `json:"sequence" doc:"number of the run that made it"`
	Created  string   `json:"created" doc:"when it was created, in RFC 3339"`
	Tiers    []string `json:"tiers" doc:"the retention tiers that keep it"`
	State    string   `json:"state" enum:"good,drilled,bad,incomplete" doc:"whether it can be trusted"`
}

// ProtectedVolume has a volume's newest good recovery points.
type ProtectedVolume struct {
	_ struct{} `doc:"a volume with its newest good recovery points"`

	ID       uint64    `json:"id" doc:"ID, which is never reused"`
	Name     string    `json:"name" doc:"name"`
	Policies []string  `json:"policies" doc:"the policies that select it"`
	Snapshot *PointAge `json:"snapshot,omitempty" doc:"its newest good snapshot"`
	Backup   *PointAge `json:"backup,omitempty" doc:"its newest good backup"`
}

// ViewProtection converts the reply to a query about policies.
func ViewProtection(rep *pb.QueryReply) *Protection {
	report := rep.GetPolicies()
	w := &Protection{Policies: []Policy{}, Volumes: []ProtectedVolume{}, Unprotected: append([]string{}, report.GetUnprotected()...),
		UnprotectedCount: report.GetUnprotectedCount(), Paused: report.GetPaused(), Damaged: viewDamage(report.GetDamaged()), Standbys: ViewStandbys(report.GetStandbys())}
	w.Unreachable, w.conditions = viewUnreachable(report.GetDamaged()), report.GetDamaged()
	subjects, volumes := map[string][]Subject{}, map[uint64]*ProtectedVolume{}
	for _, st := range rep.GetProtections() {
		name := st.Record.Policy
		subjects[name] = append(subjects[name], ViewSubject(st))
		for _, v := range st.Volumes {
			if st.Selected {
				x := cmp.Or(volumes[v.Id], &ProtectedVolume{ID: v.Id, Name: v.Name})
				x.Policies, x.Snapshot, x.Backup = append(x.Policies, name), younger(x.Snapshot, viewAge(v.Snapshot)), younger(x.Backup, viewAge(v.Backup))
				volumes[v.Id] = x
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(volumes)) {
		w.Volumes = append(w.Volumes, *volumes[id])
	}
	for _, p := range report.GetPolicies() {
		x := viewPolicy(p)
		x.Subjects = append([]Subject{}, subjects[p.Name]...)
		for _, m := range report.Missing {
			if m.Policy == p.Name {
				x.Missing = append(x.Missing, map[bool]string{false: "volume ", true: "VM "}[m.Vm]+m.Name)
			}
		}
		x.State = x.state(w.Paused)
		w.Policies = append(w.Policies, x)
	}
	return w
}

// Volume returns a volume's recovery points, or nil if no policy selects it.
func (w *Protection) Volume(id uint64) *ProtectedVolume {
	if i, found := slices.BinarySearchFunc(w.Volumes, id, func(v ProtectedVolume, id uint64) int { return cmp.Compare(v.ID, id) }); found {
		return &w.Volumes[i]
	}
	return nil
}

func viewPolicy(p *pb.ProtectionPolicy) Policy {
	s := p.GetSelector()
	w := Policy{Name: p.Name, Owner: p.Tenant, Volumes: s.GetVolumes(), VMs: s.GetVms(), Without: s.GetWithout(), Tags: s.GetTags(), Tenant: s.GetTenant(), All: s.GetAll(), Metadata: s.GetMetadata(),
		EverySeconds: p.EverySeconds, Keep: p.Keep, Repository: p.Repository, BackupEverySeconds: p.BackupEverySeconds, KeepBackups: p.KeepBackups, VerifyEverySeconds: p.VerifyEverySeconds,
		DrillEverySeconds: p.DrillEverySeconds, Boot: p.Boot, Paused: p.Paused, FormerKeep: p.Former.GetKeep(), FormerKeepBackups: p.Former.GetKeepBackups()}
	w.From, w.FromCluster, w.ETag = p.From, p.FromCluster, etag.Of(p)
	if at := p.BackupAtSeconds; at != nil {
		w.BackupAt = fmt.Sprintf("%02d:%02d", *at/3600, *at/60%60)
	}
	return w
}

// ViewSubject converts the status of one subject.
func ViewSubject(st *pb.ProtectionStatus) Subject {
	r := st.Record
	w := Subject{Kind: "volume", Name: st.Name, Selected: st.Selected, Snapshot: viewAge(st.Snapshot), Backup: viewAge(st.Backup),
		SnapshotOverdue: st.SnapshotOverdue, BackupOverdue: st.BackupOverdue, Task: r.Run.GetTask(), Waiting: st.Waiting, LastRun: viewOutcome(r.Run.GetLast()),
		Runs: r.Sequence, MissedRuns: r.Missed, DrillOverdue: st.DrillOverdue, DrillBlocked: st.DrillBlocked, DrillTask: r.Drill.GetTask(),
		LastDrill: viewOutcome(r.Drill.GetLast()), NeedsFull: r.NeedsFull, Damage: r.Damage, LastVerification: viewOutcome(r.Verify.GetLast())}
	switch {
	case r.Subject.GetStandby() == policy.Scan:
		w.Kind = "repository"
	case r.Subject.GetMetadata():
		w.Kind = "metadata"
	case r.Subject.GetVm() != "":
		w.Kind = "vm"
	}
	if r.Passed > 0 {
		w.LastPassed = units.Time(r.PassedUnixNs)
	}
	for _, point := range r.Snapshots.GetPoints() {
		w.Points = append(w.Points, viewPoint("snapshot", st.Name, point, 0))
	}
	for _, point := range r.Backups.GetPoints() {
		w.Points = append(w.Points, viewPoint("backup", point.StoredAs, point, r.Passed))
	}
	w.State = w.state()
	return w
}

func viewPoint(kind, of string, point *pb.RecoveryPoint, passed uint64) RecoveryPoint {
	w := RecoveryPoint{Kind: kind, Name: of + "@" + point.Name, Sequence: point.Sequence, Created: units.Time(point.UnixNs), State: "good",
		Tiers: slices.DeleteFunc(append([]string{}, point.Tiers...), func(tier string) bool { return tier == policy.Last })}
	switch {
	case !point.Complete:
		w.State = "incomplete"
	case point.Bad:
		w.State = "bad"
	case point.Sequence == passed:
		w.State = "drilled"
	}
	return w
}

func viewAge(a *pb.PointAge) *PointAge {
	if a == nil {
		return nil
	}
	return &PointAge{Name: a.Name, Created: units.Time(a.UnixNs), AgeSeconds: a.AgeMs / 1000}
}

func younger(a, b *PointAge) *PointAge {
	if a == nil || b != nil && b.AgeSeconds < a.AgeSeconds {
		return b
	}
	return a
}

// String formats the age for a table. a may be nil.
func (a *PointAge) String() string {
	if a == nil {
		return "-"
	}
	switch d := time.Duration(a.AgeSeconds) * time.Second; {
	case d < 2*time.Minute:
		return fmt.Sprintf("%ds", a.AgeSeconds)
	case d < 2*time.Hour:
		return fmt.Sprintf("%dm", d/time.Minute)
	case d < 48*time.Hour:
		return fmt.Sprintf("%dh", d/time.Hour)
	default:
		return fmt.Sprintf("%dd", d/(24*time.Hour))
	}
}

func viewOutcome(o *pb.PolicyOutcome) *Outcome {
	if o == nil {
		return nil
	}
	w := &Outcome{Task: o.Task, Ended: units.Time(o.UnixNs), Failed: o.Failed, Reason: o.Reason, Point: o.Point, Mismatch: o.Mismatch}
	if o.Failed && o.Reason == "" {
		w.Reason = "its task was cancelled"
	}
	return w
}

func (o *Outcome) failed() bool { return o != nil && o.Failed }

// Label names the subject in a message or a table.
func (s Subject) Label() string {
	switch s.Kind {
	case "metadata":
		return s.Name
	case "repository":
		return "repository " + s.Name
	case "vm":
		return "VM " + s.Name
	}
	return "volume " + s.Name
}

func (s Subject) state() string {
	if !s.Selected {
		return "not selected"
	}
	for _, t := range protectionTroubles {
		if t.has(s) {
			return t.state
		}
	}
	if s.Snapshot == nil && s.Backup == nil && (s.Kind != "repository" || s.LastRun == nil) {
		return "pending"
	}
	return "ok"
}

// troubled returns the policy's selected subjects that have a trouble.
func (p Policy) troubled(t protectionTrouble) (out []Subject) {
	for _, s := range p.Subjects {
		if s.Selected && t.has(s) {
			out = append(out, s)
		}
	}
	return out
}

func (p Policy) state(restored bool) string {
	var words []string
	if p.Paused || restored {
		words = append(words, "paused")
	}
	if !slices.ContainsFunc(p.Subjects, func(s Subject) bool { return s.Selected }) {
		words = append(words, "selects nothing")
	}
	for _, t := range protectionTroubles {
		if n := len(p.troubled(t)); n > 0 {
			words = append(words, fmt.Sprintf("%d %s", n, t.state))
		}
	}
	if n := len(p.Missing); n > 0 {
		words = append(words, fmt.Sprintf("%d missing", n))
	}
	return cmp.Or(strings.Join(words, ", "), "ok")
}

// FormatKeep formats a retention as --keep takes it.
func FormatKeep(keep map[string]uint32) string {
	var parts []string
	for _, tier := range policy.Tiers() {
		if keep[tier] > 0 {
			parts = append(parts, fmt.Sprintf("%s=%d", tier, keep[tier]))
		}
	}
	return strings.Join(parts, ",")
}
