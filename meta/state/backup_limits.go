// This file has the state behind the limits of backups: bandwidth, drill slots, and what is left out.

package state

import (
	"slices"
	"strings"

	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// limitsFormat is the first state version with these limits.
const limitsFormat = 8

// minRepositoryRate is the lowest bandwidth limit, in bytes per second.
const minRepositoryRate = 1 << 20

// checkObeysLimits refuses a host that would ignore a setting of a repository or of its policies.
func checkObeysLimits(kv KV, r *pb.Repository, h *pb.Host) error {
	if r.ReadOnly && FormatOf(kv) >= StandbyFormat && !HasFeature(h, FeatureStandbys) {
		return status.Errorf(status.Unsupported, "the cairn version on host %s would write to the read-only repository %s: upgrade it", h.Name, r.Name)
	}
	if FormatOf(kv) < limitsFormat || HasFeature(h, FeatureBackupLimits) {
		return nil
	}
	if r.BytesPerSecond > 0 {
		return status.Errorf(status.Unsupported, "the cairn version on host %s does not support the --bwlimit of repository %s: upgrade it", h.Name, r.Name)
	}
	for _, p := range Policies(kv) {
		if p.Repository == r.Name && len(p.Selector.GetWithout()) > 0 {
			return status.Errorf(status.Unsupported, "the cairn version on host %s does not support the --without of a policy that uses repository %s: upgrade it", h.Name, r.Name)
		}
	}
	return nil
}

// sharingTasks counts the tasks among which a repository's bandwidth is divided. Sweeps copy no volume data.
func sharingTasks(kv KV, r *pb.Repository) (n uint32) {
	if r.BytesPerSecond == 0 {
		return 0
	}
	for _, t := range RunningTasks(kv) {
		if t.Scope.GetRepository() == r.Name && t.Kind != SweepKind {
			n++
		}
	}
	return n
}

// drillKey holds the id of the unfinished drill in a slot.
func drillKey(slot string) []byte {
	if slot == "" {
		return key(tMeta, "drill")
	}
	return key(tMeta, "drill/", slot)
}

// DrillSlot returns the slot that the drills of a tenant's policies take in turn. The cluster's is "".
func DrillSlot(kv KV, tenant string) string {
	if FormatOf(kv) < limitsFormat {
		return ""
	}
	return tenant
}

// Drilling returns the unfinished drill in the cluster's slot, or nil.
func Drilling(kv KV) *pb.Task { return drillOf(kv, "") }

func drillOf(kv KV, tenant string) *pb.Task {
	return TaskByID(kv, u64(kv.Get(drillKey(DrillSlot(kv, tenant)))))
}

// moveTenantsDrill frees the cluster's slot if a tenant's drill has it during the upgrade.
func (a *apply) moveTenantsDrill() {
	if t := Drilling(a.kv); t.GetTenant() != "" {
		a.kv.Delete(drillKey(""))
		a.kv.Set(drillKey(t.Tenant), put64(t.Id))
	}
}

// clusterSnapshots counts the snapshots that the cluster's policies keep of a tenant's volume, which may
// be nil. The name of a tenant's own policy begins with the tenant's.
func clusterSnapshots(v *pb.Volume) (n uint64) {
	if v.GetTenant() == "" {
		return 0
	}
	own := policy.Owner(v.Tenant + ".")
	for _, l := range v.Layers {
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && OwnerKind(l.Owner) == OwnerPolicy && !strings.HasPrefix(l.Owner, own) {
			n++
		}
	}
	return n
}

// dischargeClusterSnapshots takes those snapshots off the tenants' counts during the upgrade.
func (a *apply) dischargeClusterSnapshots() {
	n := map[string]uint64{}
	EachVolume(a.kv, func(v *pb.Volume) { n[v.Tenant] += clusterSnapshots(v) })
	for _, t := range Tenants(a.kv) {
		if n[t.Name] > 0 {
			countTenant(a.kv, t.Name, charge{snapshots: n[t.Name]}, charge{})
		}
	}
}

// IsDataDisk reports whether a volume is a disk that a VM's backup may leave out. vm may be nil.
func IsDataDisk(vm *pb.VM, volume string) bool {
	return slices.Contains(vm.GetDisks(), volume) && vm.Roles[volume] == ""
}

// leaveOutDisks takes the disks that a policy omits off the backup that a run is about to make.
func (a *apply) leaveOutDisks(p *pb.ProtectionPolicy, r *pb.Protection) {
	point := policy.Find(r.Backups, r.Sequence)
	if point == nil || FormatOf(a.kv) < limitsFormat || len(p.Selector.GetWithout()) == 0 {
		return
	}
	vm := VMByName(a.kv, r.Subject.Vm)
	point.Volumes = slices.DeleteFunc(slices.Clone(point.Volumes), func(id uint64) bool {
		name := VolumeByID(a.kv, id).GetName()
		return slices.Contains(p.Selector.Without, name) && IsDataDisk(vm, name)
	})
}
