// This file has the rules of standbys: which of another cluster's backups a standby takes, and which
// prove a split brain. No time that the other cluster states decides when a run starts or a point expires.

package policy

import (
	"cmp"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The kinds of the tasks of standbys.
const (
	ScanKind   = "standby-scan"
	UpdateKind = "standby-update"
	ExpireKind = "standby-expire"
	DemoteKind = "standby-demote"
	RetireKind = "retire"
)

// The values of pb.StandbyStatus.state. Deleted and Demoted are also those of pb.SourceBackup.retired.
const (
	StandbyPending    = "pending" // it has no data yet
	StandbyFollowing  = "following"
	StandbyReady      = "ready"      // it equals a final backup that names this cluster
	StandbyDeleted    = "deleted"    // at the source
	StandbyUnfollowed = "unfollowed" // no policy updates it
	StandbyDemoting   = "demoting"   // its snapshot or its final backup is missing
	StandbyDemoted    = "demoted"    // it still has this cluster's own data
	StandbyActive     = "active"
	StandbySplitBrain = "split-brain"
)

// Scan is the pb.PolicySubject.standby of the record of a policy's scans.
const Scan = "*"

// scansPerRun keeps the wait for a scan from adding a whole interval to a standby's age.
const scansPerRun = 4

// sourceSkew is how far another cluster's clock may be ahead before that is reported.
const sourceSkew = time.Minute

// StandbyTask is the arguments of those tasks. Each kind uses some of them.
type StandbyTask struct {
	ID         string `json:"id,omitempty"` // as in pb.SubjectLineage
	Generation uint64 `json:"generation,omitempty"`
	Point      string `json:"point,omitempty"` // the snapshot to take
	Successor  string `json:"successor,omitempty"`
	Retired    string `json:"retired,omitempty"`
}

// FirstLineage returns the lineage of a subject that has never been a standby.
func FirstLineage(cluster string, s *pb.PolicySubject) *pb.SubjectLineage {
	return &pb.SubjectLineage{Id: cluster + ":" + Key(s), Generation: 1}
}

func checkFrom(p *pb.ProtectionPolicy) error {
	switch {
	case p.From == "" && p.FromCluster != "":
		return status.Errorf(status.Invalid, "--from-cluster needs a repository: specify one with --from")
	case p.From == "":
	case p.Tenant != "":
		return status.Errorf(status.Permission, "a tenant's policy cannot keep standbys: ask a cluster administrator")
	case p.Repository != "" || p.Selector.GetMetadata():
		return status.Errorf(status.Invalid, "--from cannot be combined with --to or --metadata: use a second policy for this cluster's backups")
	case len(p.Keep) == 0:
		return status.Errorf(status.Invalid, "specify how many points its standbys keep, for example --keep hourly=24")
	}
	return nil
}

// SelectsSource reports whether a policy selects another cluster's subject, which has these volumes.
func SelectsSource(p *pb.ProtectionPolicy, b *pb.SourceBackup, volumes []*pb.Volume) bool {
	names := p.Selector.Volumes
	if b.Vm {
		names = p.Selector.Vms
	}
	return slices.Contains(names, b.Name) || slices.ContainsFunc(volumes, func(v *pb.Volume) bool { return matches(p.Selector, v) })
}

// ScanDue reports whether a policy should read its repository again.
func ScanDue(p *pb.ProtectionPolicy, r *pb.Protection, now Now) bool {
	pause := every(p) / scansPerRun
	if r.Run.Last.GetFailed() {
		pause = every(p)
	}
	return r.Run.Requested || !p.Paused && (r.Run.StartedClockNs < p.ChangedClockNs || time.Duration(now.Clock-r.Run.StartedClockNs) >= pause)
}

// Observe records in s the newest backup that a policy has found of it.
func Observe(s *pb.Standby, policy string, b *pb.SourceBackup) {
	if s.Applied.GetSuccessor() != "" && outdatesFinal(b, s.Applied) {
		s.Applied.Successor = "" // permanently, because b may be lost before it is applied
	}
	switch {
	case s.Active && isRival(s, b):
		if b.Generation >= s.Rival.GetGeneration() {
			s.Rival = b
		}
	case s.Active:
		if b.Cluster == s.Rival.GetCluster() && b.Generation >= s.Rival.GetGeneration() && b.Retired+b.Successor != "" {
			s.Rival = nil
		}
	case s.Policy == policy:
		s.Newest = b
	case b.Selected && InLine(s, b) && (s.Policy == "" || !s.Newest.GetSelected() || b.Generation > s.Newest.GetGeneration()):
		s.Policy, s.Newest = policy, b
	}
}

// outdatesFinal reports whether b shows that its subject has been active since a final backup.
func outdatesFinal(b, final *pb.SourceBackup) bool {
	return b.Generation > final.Generation || b.Generation == final.Generation && b.Cluster == final.Cluster && b.Successor == "" && b.CutUnixNs > final.CutUnixNs
}

// isRival reports whether b shows that another cluster writes the active subject s too.
func isRival(s *pb.Standby, b *pb.SourceBackup) bool {
	switch {
	case b.Backup == "" || b.Retired == StandbyDeleted:
		return false
	case b.Generation > s.Generation, b.Generation == s.Generation && b.Successor != "":
		return true
	case b.Retired != "" || b.Successor != "":
		return false
	}
	predecessor := s.ForcedUnixNs != 0 || b.Cluster == s.Newest.GetCluster()
	return b.Generation == s.Generation || predecessor && b.CutUnixNs > max(s.ForcedUnixNs, s.Newest.GetCutUnixNs())
}

// InLine reports whether b continues the history of the standby s.
func InLine(s *pb.Standby, b *pb.SourceBackup) bool {
	if b.GetGeneration() != s.Generation {
		return b.GetGeneration() > s.Generation
	}
	return s.Successor == "" && b.GetCluster() == cmp.Or(s.Applied, b).GetCluster()
}

// Outdated reports whether a standby should take s.Newest. It never goes back to an older backup.
func Outdated(s *pb.Standby) bool {
	b, has := s.Newest, s.Applied
	switch {
	case s.Active || !b.GetSelected() || b.Backup == "" || !InLine(s, b):
		return false
	case has == nil || b.Generation > has.Generation:
		return true
	case has.Successor != "": // a restore of the source's metadata can undo its demotion
		return b.CutUnixNs > has.CutUnixNs
	case b.Successor != "":
		return b.Backup != has.Backup && b.CutUnixNs >= s.Point.GetUnixNs()
	}
	return b.Backup != has.Backup && b.CutUnixNs > s.Point.GetUnixNs()
}

// Postdated reports whether b, which may be nil, was dated in the future at a time of this cluster.
func Postdated(b *pb.SourceBackup, unixNs int64) bool {
	return b.GetCutUnixNs() > unixNs+int64(sourceSkew)
}

// StandbyState returns the state of s in the cluster with the given id.
func StandbyState(s *pb.Standby, cluster string) string {
	switch {
	case s.Active && s.Rival != nil:
		return StandbySplitBrain
	case s.Active:
		return StandbyActive
	case s.Subject == nil:
		return StandbyPending
	case s.Point == nil:
		return StandbyDemoting
	case s.Applied == nil:
		return StandbyDemoted
	case s.Applied.Successor == cluster && s.Exact && s.Generation > s.OwnGeneration && s.Newest.GetGeneration() <= s.Generation && !Outdated(s):
		return StandbyReady
	case s.Newest.GetRetired() == StandbyDeleted:
		return StandbyDeleted
	case s.Policy == "" || !s.Newest.GetSelected():
		return StandbyUnfollowed
	}
	return StandbyFollowing
}
