package state

import (
	"cmp"
	"strings"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements tenants and their storage quotas. A tenant exists from its first volume or
// quota on. Before state version 6 it disappeared with its last one; since then only removeTenant
// removes it.

// checkTenant is CheckTenant. Keys count from state version 9 on.
func (a *apply) checkTenant(name string) error {
	if name == "" || FormatOf(a.kv) < 6 || a.kv.Get(key(tTenant, name)) != nil {
		return nil
	}
	return cmp.Or(a.checkNameFree("tenant", name, false), CheckTenant(Tenants(a.kv), name, FormatOf(a.kv) >= 9))
}

// CheckTenant refuses an unknown tenant if others have quotas or, with keys set, encryption keys. A
// misspelled tenant would have neither.
func CheckTenant(tenants []*pb.Tenant, name string, keys bool) error {
	var bound []string
	what := "quotas"
	for _, t := range tenants {
		if t.Name == name {
			return nil
		} else if t.LogicalQuotaBytes+t.PhysicalQuotaBytes+t.MemoryQuotaBytes+uint64(t.CpuQuota)+t.VolumeQuota+t.SnapshotQuota+t.VmQuota > 0 {
			bound = append(bound, t.Name)
		} else if keys && t.WrappedBy != "" {
			bound, what = append(bound, t.Name), "quotas or encryption keys"
		}
	}
	if len(bound) == 0 {
		return nil
	}
	const most = 5
	if len(bound) > most {
		bound = append(bound[:most], "…")
	}
	return status.Errorf(status.NotFound, "there is no tenant %s, and other tenants have %s (%s): if the name is correct, create it "+
		"without quotas with `cairn tenant set %s --logical 0`", name, what, strings.Join(bound, ", "), name)
}

func (a *apply) removeTenant(op *pb.RemoveTenant) (*pb.Result, error) {
	k := key(tTenant, op.Tenant)
	t := one[pb.Tenant](a.kv, k)
	who, purgeable := a.usersOfTenant(op.Tenant), a.purgeableOf(t)
	switch {
	case t == nil || op.Tenant == "":
		return nil, status.Errorf(status.NotFound, "there is no tenant %q: `cairn tenant ls` lists them", op.Tenant)
	case t.Volumes > uint64(len(purgeable)):
		return nil, status.Errorf(status.Held, "tenant %s has %s, including deleted ones: remove and purge them first, or move them to "+
			"another tenant with `cairn volume set --tenant`", t.Name, counted(t.Volumes, "volume"))
	case len(who) > 0:
		return nil, status.Errorf(status.Held, "%s can still access tenant %s: revoke credentials with `cairn user rm`, and tokens with `cairn host token --revoke`", listed(who), t.Name)
	}
	if r := repositoryThat(a.kv, func(r *pb.Repository) bool { return r.Tenant == t.Name }); r != nil {
		return nil, status.Errorf(status.Held, "repository %s belongs to tenant %s: remove it first with `cairn repo rm %[1]s`", r.Name, t.Name)
	}
	if err := a.checkNoPolicy("tenant "+t.Name, func(p *pb.ProtectionPolicy) bool { return p.Tenant == t.Name }); err != nil {
		return nil, err
	}
	a.purgeEarly(purgeable)
	a.disown(t.Name)
	a.kv.Delete(k)
	a.recordRemoval(t.Name)
	a.unshareWith(t.Name)
	a.event("tenant %s removed", t.Name)
	return &pb.Result{}, nil
}

// giveTo moves a volume to another tenant, whose quotas it must fit into, or to no tenant if tenant
// is "".
func (a *apply) giveTo(v *pb.Volume, tenant string) error {
	if tenant == v.Tenant {
		return nil
	}
	if tenant != "" && !validName(tenant) {
		return badName("tenant", tenant)
	}
	c := chargeOf(v)
	if err := cmp.Or(a.checkTenant(tenant), a.checkTenantChange(v), a.checkUnused(v, tenant)); err != nil {
		return err
	}
	if kept := rollbackLayers(v); len(kept) > 0 {
		return status.Errorf(status.Held, "volume %s keeps data from before a rollback, which would move with it: delete that with `cairn snapshot rm %[1]s@%s`, "+
			"or make it an ordinary snapshot with `cairn snapshot hold`", v.Name, kept[0].Name)
	}
	v.Tenant, v.SharedWith = tenant, nil
	v.Parting = a.readsWithForeignKey(v)
	if err := a.legacyQuota(tenant, c.logical, c.physical+a.toCopy(v)); err != nil {
		return err
	}
	if tenant == "" {
		a.event("volume %s belongs to no tenant", v.Name)
	} else {
		a.event("volume %s belongs to tenant %s", v.Name, tenant)
	}
	return nil
}

// Tenants returns all tenants, ordered by name.
func Tenants(kv KV) []*pb.Tenant { return all[pb.Tenant](kv, key(tTenant), nil, 0) }

func (a *apply) setTenant(op *pb.SetTenant) (*pb.Result, error) {
	if !validName(op.Tenant) {
		return nil, badName("tenant", op.Tenant)
	}
	k := key(tTenant, op.Tenant)
	t := cmp.Or(one[pb.Tenant](a.kv, k), &pb.Tenant{Name: op.Tenant})
	if err := cmp.Or(a.checkNameFree("tenant", t.Name, a.kv.Get(k) != nil), checkQos(&pb.Qos{BytesPerSecondMax: op.GetBytesPerSecondMax()})); err != nil {
		return nil, err
	}
	t.LogicalQuotaBytes, t.PhysicalQuotaBytes = op.LogicalQuotaBytes, op.PhysicalQuotaBytes
	if w := op.WrappedBy; w != nil && *w != t.WrappedBy {
		if err := a.checkCanEncrypt(*w); err != nil {
			return nil, err
		}
		if t.WrappedBy = *w; *w == "" {
			a.event("tenant %s: new volumes are encrypted only on request", t.Name)
		} else {
			a.event("tenant %s: new volumes are encrypted, with key %s", t.Name, *w)
		}
	}
	a.setLimits(t, op)
	if op.CpuQuota != nil {
		t.CpuQuota = *op.CpuQuota
	}
	if op.MemoryQuotaBytes != nil {
		t.MemoryQuotaBytes = *op.MemoryQuotaBytes
	}
	if t.Volumes == 0 && t.LogicalQuotaBytes == 0 && t.PhysicalQuotaBytes == 0 && FormatOf(a.kv) < 6 {
		a.kv.Delete(k)
	} else {
		put(a.kv, k, t)
	}
	a.event("tenant %s: quotas set to %s logical and %s physical (0 B: unlimited)", t.Name, ids.FormatSize(t.LogicalQuotaBytes), ids.FormatSize(t.PhysicalQuotaBytes))
	if op.CpuQuota != nil || op.MemoryQuotaBytes != nil {
		a.event("tenant %s: VM quotas set to %d vCPUs and %s of memory (0: unlimited)", t.Name, t.CpuQuota, ids.FormatSize(t.MemoryQuotaBytes))
	}
	return &pb.Result{}, nil
}

// checkStorage refuses additional usage that would exceed the storage quotas of t, which may be nil.
func checkStorage(t *pb.Tenant, moreLogical, morePhysical uint64) error {
	if t == nil {
		return nil
	}
	tenant := t.Name
	if q := t.LogicalQuotaBytes; q > 0 && moreLogical > 0 && t.LogicalBytes+moreLogical > q {
		return reason.Errorf(&pb.Reason{Code: pb.Reason_QUOTA, Tenant: tenant},
			status.NoSpace, "tenant %s would have %s of volumes, over its quota of %s (%s are deleted but not yet purged): purge "+
				"or shrink volumes, or raise the quota with `cairn tenant set`", tenant, ids.FormatSize(t.LogicalBytes+moreLogical), ids.FormatSize(q), ids.FormatSize(t.DeletedBytes))
	}
	if q := t.PhysicalQuotaBytes; q > 0 && morePhysical > 0 && t.PhysicalBytes+morePhysical > q {
		return reason.Errorf(&pb.Reason{Code: pb.Reason_QUOTA, Tenant: tenant},
			status.NoSpace, "tenant %s would use %s including replicas, over its quota of %s (deleted volumes count until "+
				"they are purged): remove volumes, or raise the quota with `cairn tenant set`", tenant, ids.FormatSize(t.PhysicalBytes+morePhysical), ids.FormatSize(q))
	}
	return nil
}
