// Package policy has the rules of protection policies: what a policy selects, when a run, a backup
// or a restore drill is due, and which recovery points expire.
//
// The rules hold whatever wall clocks do. The calendar only says when something may happen; cluster
// time, which never jumps, bounds how often. Retention counts points, and never compares dates.
//
// The package is deterministic, and has no clock or I/O. The leader (meta/leader) asks it what is
// due, the state machine (meta/state) keeps each subject's record with it, and a task
// (cmd/cairn/internal/admin) supplies the I/O for the steps of a run. Because the state machine runs
// this code, a change of a rule needs a new state version.
package policy

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Limits of a policy.
const (
	MaxNameBytes = 32   // a recovery point's name adds a date and a number
	MaxNames     = 1024 // volumes and VMs that it names
	MaxSnapshots = 256  // that its retention keeps of a volume
	MaxBackups   = 1024 // that its retention keeps of a subject; Object Lock may keep as many again

	maxSeconds       = 366 * daySeconds
	minTenantSeconds = 60
	daySeconds       = 24 * 3600
)

// The kinds of a policy's tasks.
const (
	RunKind    = "protect"
	DrillKind  = "drill"
	VerifyKind = "verify"
)

// Run is the arguments of a run.
type Run struct {
	Policy   string `json:"policy"`
	Point    string `json:"point"` // the name of the snapshot, and the id of the backup
	VM       string `json:"vm,omitempty"`
	VolumeID uint64 `json:"volumeId,omitempty"`
	Metadata bool   `json:"metadata,omitempty"`
	// Repository is empty if no backup is due.
	Repository string `json:"repository,omitempty"`
	// NoBackup says why a backup that is due cannot be made. The run then fails after its snapshot.
	NoBackup string `json:"noBackup,omitempty"`
	// NoSnapshot says why the run takes no snapshot. It fails after it has applied the retention.
	NoSnapshot string `json:"noSnapshot,omitempty"`
}

// Drill is the arguments of a restore drill. The drill has passed if its task is done. It has found
// a wrong backup if the task fails with the kind status.Corrupt.
type Drill struct {
	Policy     string   `json:"policy"`
	Repository string   `json:"repository"`
	VM         string   `json:"vm,omitempty"`     // the name in the repository
	Volume     string   `json:"volume,omitempty"` // likewise
	Volumes    []uint64 `json:"volumes"`          // that have the snapshot
	Point      string   `json:"point"`            // the id of the backup, and the name of its snapshot
	Boot       bool     `json:"boot,omitempty"`
}

// Owner returns the owner of a policy's snapshots.
func Owner(policy string) string { return "policy:" + policy }

// Check validates the settings that a user chooses, as far as that needs no other state.
func Check(p *pb.ProtectionPolicy) error {
	if len(p.Name) > MaxNameBytes {
		return status.Errorf(status.Invalid, "the name of a policy can have at most %d bytes: choose a shorter one", MaxNameBytes)
	}
	if err := cmp.Or(checkSelector(p), checkFrom(p), checkKeep(p.Keep, "--keep", MaxSnapshots), checkKeep(p.KeepBackups, "--keep-backups", MaxBackups),
		checkBackups(p), checkIntervals(p)); err != nil {
		return status.Errorf(status.Of(err), "policy %s: %w", p.Name, err)
	}
	return nil
}

// Encrypted reports whether a volume has encrypted data, its own or inherited.
func Encrypted(v *pb.Volume) bool { return v.WrappedBy != "" || len(v.OriginKeys) > 0 }

// CheckEncryption refuses to put a subject into an unencrypted repository if that would reveal what
// the cluster keeps encrypted or secret.
func CheckEncryption(s Subject, repository string, encrypted bool) error {
	const advice = "use an encrypted repository, or leave it out of the policy"
	if encrypted {
		return nil
	}
	if s.ID.Metadata {
		return status.Errorf(status.Permission, "repository %s is not encrypted, and the metadata describes every tenant's volumes, VMs and users: %s", repository, advice)
	}
	for _, v := range s.Volumes {
		if Encrypted(v) {
			return status.Errorf(status.Permission, "repository %s is not encrypted, and volume %s is: %s", repository, v.Name, advice)
		}
	}
	return nil
}

func checkSelector(p *pb.ProtectionPolicy) error {
	s := p.GetSelector()
	names := len(s.GetVolumes()) + len(s.GetVms())
	switch {
	case names == 0 && !matchesByRule(s) && !s.GetMetadata():
		return status.Errorf(status.Invalid, "it selects nothing: specify --volume, --vm, --tag, --tenant, --all or --metadata")
	case slices.ContainsFunc(s.Without, func(name string) bool { return slices.Contains(s.Volumes, name) }):
		return status.Errorf(status.Invalid, "a volume is named in both --volume and --without: choose one")
	case names+len(s.Without) > MaxNames:
		return status.Errorf(status.TooBig, "it names more than %d volumes and VMs: select them with --tag", MaxNames)
	case s.All && (len(s.Tags) > 0 || s.Tenant != ""):
		return status.Errorf(status.Invalid, "--all cannot be combined with --tag or --tenant")
	case p.Tenant != "" && (s.Metadata || s.Tenant != "" && s.Tenant != p.Tenant):
		return status.Errorf(status.Permission, "it belongs to tenant %s, and can select only that tenant's volumes and VMs", p.Tenant)
	}
	return nil
}

func checkKeep(keep map[string]uint32, flag string, most uint64) error {
	sum := uint64(0)
	for _, name := range slices.Sorted(maps.Keys(keep)) {
		if !slices.Contains(Tiers(), name) || keep[name] == 0 {
			return status.Errorf(status.Invalid, "%.20s=%d is not valid for %s: specify a positive count for %s", name, keep[name], flag, strings.Join(Tiers(), ", "))
		}
		sum += uint64(keep[name])
	}
	if sum > most {
		return status.Errorf(status.TooBig, "%s adds up to %d, and the limit is %d: keep fewer, or use longer tiers", flag, sum, most)
	}
	return nil
}

func checkBackups(p *pb.ProtectionPolicy) error {
	needsRepository := p.GetSelector().GetMetadata() || len(p.KeepBackups) > 0 || p.BackupEverySeconds != 0 || p.BackupAtSeconds != nil || p.DrillEverySeconds != 0 || p.Boot
	switch {
	case p.Repository == "" && needsRepository:
		return status.Errorf(status.Invalid, "backups, drills and --metadata need a repository: specify one with --to")
	case p.Repository == "" && p.VerifyEverySeconds != 0:
		return status.Errorf(status.Invalid, "--verify needs a repository: specify one with --to")
	case p.Repository == "" && len(p.Keep) == 0:
		return status.Errorf(status.Invalid, "it keeps nothing: specify --keep for snapshots, or --to and --keep-backups for backups")
	case p.Repository != "" && len(p.KeepBackups) == 0:
		return status.Errorf(status.Invalid, "specify how many backups it keeps, for example --keep-backups daily=7,weekly=4")
	}
	return nil
}

func checkIntervals(p *pb.ProtectionPolicy) error {
	least := int64(1)
	if p.Tenant != "" {
		least = minTenantSeconds
	}
	valid := func(seconds int64) bool { return seconds >= least && seconds <= maxSeconds }
	switch {
	case !valid(p.EverySeconds), p.Repository != "" && !valid(p.BackupEverySeconds), p.DrillEverySeconds != 0 && !valid(p.DrillEverySeconds):
		return status.Errorf(status.Invalid, "--every, --backup-every and --drill must be between %v and 366d", time.Duration(least)*time.Second)
	case p.VerifyEverySeconds != 0 && !valid(p.VerifyEverySeconds):
		return status.Errorf(status.Invalid, "--verify must be between %v and 366d", time.Duration(least)*time.Second)
	case p.BackupEverySeconds%p.EverySeconds != 0:
		return status.Errorf(status.Invalid, "the time between backups (%v) must be a multiple of --every (%v)", backupEvery(p), every(p))
	case p.BackupAtSeconds != nil && (*p.BackupAtSeconds >= daySeconds || p.BackupEverySeconds%daySeconds != 0):
		return status.Errorf(status.Invalid, "--backup-at needs a time of day, and whole days between backups")
	}
	return nil
}
