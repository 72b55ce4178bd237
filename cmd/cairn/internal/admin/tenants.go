// This file manages tenants and their quotas.

package admin

import (
	"context"
	"fmt"

	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
)

func viewTenant(t *pb.Tenant) health.Tenant {
	return health.Tenant{Name: t.Name, Volumes: t.Volumes, CPUQuota: t.CpuQuota, MemoryQuota: t.MemoryQuotaBytes, Logical: t.LogicalBytes, LogicalQuota: t.LogicalQuotaBytes,
		Physical: t.PhysicalBytes, PhysicalQuota: t.PhysicalQuotaBytes, Deleted: t.DeletedBytes, Stored: t.StoredBytes, Key: t.WrappedBy,
		VolumeQuota: t.VolumeQuota, Snapshots: t.Snapshots, SnapshotQuota: t.SnapshotQuota, VMs: t.Vms, VMCountQuota: t.VmQuota,
		MaxIOPS: t.IopsMax, MaxBandwidth: t.BytesPerSecondMax}
}

// List returns the tenants with their usage and quotas.
func (s TenantService) List(ctx context.Context) ([]health.Tenant, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	out := []health.Tenant{}
	for _, t := range rep.GetTenants() {
		out = append(out, viewTenant(t))
	}
	return out, err
}

// named returns a tenant, or nil if it does not exist or name is "".
func (s TenantService) named(ctx context.Context, name string) (*pb.Tenant, error) {
	if name == "" {
		return nil, nil
	}
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	for _, t := range rep.GetTenants() {
		if t.Name == name {
			return t, nil
		}
	}
	return nil, err
}

// SetTenant describes changes to a tenant. A nil field keeps its current value, and zero
// removes the quota.
type SetTenant struct {
	Name                        string
	LogicalBytes, PhysicalBytes *uint64
	CPUs                        *uint32
	MemoryBytes                 *uint64
	Volumes, Snapshots, VMs     *uint64
	MaxIOPS, MaxBandwidth       *uint64 // for each volume
	WrappedBy                   *string // encryption key for the tenant's new volumes; "": none
}

// Set changes a tenant, and creates it if it does not exist.
func (s TenantService) Set(ctx context.Context, r SetTenant) error {
	tenants, err := s.List(ctx)
	if err != nil {
		return err
	}
	var current health.Tenant // the metadata command always sets both storage quotas
	for _, t := range tenants {
		if t.Name == r.Name {
			current = t
		}
	}
	op := &pb.SetTenant{Tenant: r.Name, WrappedBy: r.WrappedBy, CpuQuota: r.CPUs, MemoryQuotaBytes: r.MemoryBytes,
		VolumeQuota: r.Volumes, SnapshotQuota: r.Snapshots, VmQuota: r.VMs, IopsMax: r.MaxIOPS, BytesPerSecondMax: r.MaxBandwidth,
		LogicalQuotaBytes: valueOr(r.LogicalBytes, current.LogicalQuota), PhysicalQuotaBytes: valueOr(r.PhysicalBytes, current.PhysicalQuota)}
	return s.Do(ctx, &pb.Command{Op: &pb.Command_SetTenant{SetTenant: op}})
}

// Remove removes a tenant that has no volumes.
func (s TenantService) Remove(ctx context.Context, name string) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_RemoveTenant{RemoveTenant: &pb.RemoveTenant{Tenant: name}}})
}

// NewTenant returns a warning if a tenant was just created implicitly by its first volumes and has
// no quota while other tenants do, because its name may be misspelt. Otherwise it returns "".
func NewTenant(ts []health.Tenant, name string, volumes int) string {
	var bound []string
	for _, t := range ts {
		has := t.LogicalQuota+t.PhysicalQuota+t.MemoryQuota+uint64(t.CPUQuota)+t.VolumeQuota+t.SnapshotQuota+t.VMCountQuota > 0
		switch {
		case t.Name == name && (has || t.Volumes > uint64(volumes)):
			return ""
		case has:
			bound = append(bound, t.Name)
		}
	}
	if len(bound) == 0 {
		return ""
	}
	return fmt.Sprintf("tenant %s is new and has no quota, unlike other tenants (%s): set one with `cairn tenant set %s`; "+
		"if the name is misspelt, move the volume with `cairn volume set --tenant`", name, units.Some(bound), name)
}
