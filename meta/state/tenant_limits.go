// This file enforces tenants' quotas and encryption keys, from state version 7 on. The handlers of
// commands do not check them. Instead, withinLimits compares what a command has written with what was
// there before, so that no way to create or change an object can miss a limit.

package state

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// write is one change of the state. A nil value is a deletion.
type write struct{ key, val []byte }

// withinLimits is do, but it discards the command's writes if they break a tenant's limit. Only growth
// is refused, so a tenant whose quota was lowered can still work, and remove things.
func (a *apply) withinLimits(cmd *pb.Command) (*pb.Result, error) {
	if c, op := rowOf(cmd); c.isUnlimited(op) {
		return a.do(cmd)
	}
	before, after := a.kv, NewOverlay(a.kv)
	a.kv = after
	res, err := a.do(cmd)
	a.kv = before
	var writes []write
	_ = after.Changes(func(k, val []byte) error { // never fails
		writes = append(writes, write{k, val})
		return nil
	})
	if err == nil {
		if err := checkWrites(before, after, writes, a.byTenant); err != nil {
			return nil, err
		}
	}
	for _, w := range writes {
		if w.val == nil {
			before.Delete(w.key)
		} else {
			before.Set(w.key, w.val)
		}
	}
	return res, err
}

// checkWrites checks each tenant, volume and VM that a command has written.
func checkWrites(before, after KV, writes []write, byTenant bool) (err error) {
	for _, w := range writes {
		switch {
		case w.val == nil:
		case w.key[0] == tTenant:
			err = checkUsage(one[pb.Tenant](before, w.key), one[pb.Tenant](after, w.key))
		case w.key[0] == tVolume:
			err = checkVolumeLimits(before, after, one[pb.Volume](after, w.key), byTenant)
		case w.key[0] == tVM:
			err = checkVMLimits(before, after, one[pb.VM](before, w.key), one[pb.VM](after, w.key))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func growth(was, is uint64) uint64 { return max(was, is) - was }

// checkUsage refuses figures of a tenant that have grown beyond its quotas. was is nil for a new tenant.
func checkUsage(was, is *pb.Tenant) error {
	if was == nil {
		return nil
	}
	return cmp.Or(
		checkStorage(was, growth(was.LogicalBytes, is.LogicalBytes), growth(was.PhysicalBytes, is.PhysicalBytes)),
		checkCount(is.Name, "volume", was.Volumes, is.Volumes, is.VolumeQuota),
		checkCount(is.Name, "snapshot", was.Snapshots, is.Snapshots, is.SnapshotQuota))
}

func checkCount(tenant, what string, was, is, quota uint64) error {
	if quota == 0 || is <= max(was, quota) {
		return nil
	}
	return reason.Errorf(&pb.Reason{Code: pb.Reason_QUOTA, Tenant: tenant},
		status.NoSpace, "tenant %s would have %s, over its quota of %d (whatever can still be undeleted counts): remove some, "+
			"or raise the quota with `cairn tenant set`", tenant, counted(is, what), quota)
}

// checkVolumeLimits checks a volume's keys, and that a clone that is new to its tenant has room for
// what it must copy.
func checkVolumeLimits(before, after KV, v *pb.Volume, byTenant bool) error {
	t := tenantNamed(after, v.Tenant)
	if t.GetWrappedBy() == "" && !v.Parting {
		return nil
	}
	old := VolumeByID(before, v.Id)
	if err := checkKeys(t, old, v, byTenant); err != nil || old.GetTenant() == v.Tenant {
		return err
	}
	return checkStorage(t, 0, (&apply{kv: after}).toCopy(v))
}

// checkVMLimits checks a VM that has changed from old, which is nil if it is new.
func checkVMLimits(before, after KV, old, vm *pb.VM) error {
	t := tenantNamed(after, vm.GetNeeds().GetTenant())
	if t.GetVmQuota() > 0 && old.GetNeeds().GetTenant() != t.Name {
		if err := checkCount(t.Name, "VM", vmsByTenant(before)[t.Name], vmsByTenant(after)[t.Name], t.VmQuota); err != nil {
			return err
		}
	}
	return checkVMSizes(after, old, vm)
}

// tenantNamed returns a tenant, or nil if it does not exist or name is "".
func tenantNamed(kv KV, name string) *pb.Tenant {
	if name == "" {
		return nil
	}
	return one[pb.Tenant](kv, key(tTenant, name))
}

// vmsByTenant counts each tenant's VMs, including those that can be undeleted. O(VMs).
func vmsByTenant(kv KV) map[string]uint64 {
	n := map[string]uint64{}
	for _, vm := range VMs(kv) {
		n[vm.GetNeeds().GetTenant()]++
	}
	for _, d := range DeletedVMs(kv) {
		n[d.Vm.GetNeeds().GetTenant()]++
	}
	return n
}

// CountVMs sets Vms in tenants that are part of a reply.
func CountVMs(kv KV, tenants []*pb.Tenant) {
	if !slices.ContainsFunc(tenants, func(t *pb.Tenant) bool { return t.Name != "" }) {
		return
	}
	n := vmsByTenant(kv)
	for _, t := range tenants {
		t.Vms = n[t.Name]
	}
}

// countAllSnapshots fills in Tenant.snapshots during the upgrade to state version 7.
func (a *apply) countAllSnapshots() {
	n := map[string]uint64{}
	EachVolume(a.kv, func(v *pb.Volume) { n[v.Tenant] += chargeOf(v).snapshots })
	for _, t := range Tenants(a.kv) {
		t.Snapshots = n[t.Name]
		put(a.kv, key(tTenant, t.Name), t)
	}
}

// setsLimits reports whether a command sets a quota for a number of objects, or a QoS limit.
func setsLimits(op *pb.SetTenant) bool {
	return cmp.Or(op.VolumeQuota, op.SnapshotQuota, op.VmQuota, op.IopsMax, op.BytesPerSecondMax) != nil
}

// setLimits is the part of setTenant that sets those.
func (a *apply) setLimits(t *pb.Tenant, op *pb.SetTenant) {
	if !setsLimits(op) {
		return
	}
	set := func(field, to *uint64) { *field = *cmp.Or(to, field) }
	set(&t.VolumeQuota, op.VolumeQuota)
	set(&t.SnapshotQuota, op.SnapshotQuota)
	set(&t.VmQuota, op.VmQuota)
	set(&t.IopsMax, op.IopsMax)
	set(&t.BytesPerSecondMax, op.BytesPerSecondMax)
	if op.IopsMax != nil || op.BytesPerSecondMax != nil {
		next(a.kv, qosChanges)
	}
	a.event("tenant %s: limits set to %s, %s and %s, and for each volume to %d IOPS and %d bytes per second (0: unlimited)", t.Name,
		counted(t.VolumeQuota, "volume"), counted(t.SnapshotQuota, "snapshot"), counted(t.VmQuota, "VM"), t.IopsMax, t.BytesPerSecondMax)
}

// legacyQuota is the check of the storage quotas that handlers made before state version 7. Nodes of
// earlier releases apply the same log, so it must stay where they have it.
func (a *apply) legacyQuota(tenant string, moreLogical, morePhysical uint64) error {
	if FormatOf(a.kv) >= 7 {
		return nil
	}
	return checkStorage(tenantNamed(a.kv, tenant), moreLogical, morePhysical)
}

// legacyVMQuota is legacyQuota for vCPUs and memory.
func (a *apply) legacyVMQuota(old, vm *pb.VM) error {
	if FormatOf(a.kv) >= 7 {
		return nil
	}
	return checkVMSizes(a.kv, old, vm)
}
