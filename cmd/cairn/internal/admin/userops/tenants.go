// This file manages tenants and their quotas.

package userops

import (
	"cmp"
	"context"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func viewTenant(t *pb.Tenant) health.Tenant {
	return health.Tenant{Name: t.Name, Volumes: t.Volumes, CPUQuota: t.CpuQuota, MemoryQuota: t.MemoryQuotaBytes, Logical: t.LogicalBytes, LogicalQuota: t.LogicalQuotaBytes,
		Physical: t.PhysicalBytes, PhysicalQuota: t.PhysicalQuotaBytes, Deleted: t.DeletedBytes, Stored: t.StoredBytes, Key: t.WrappedBy,
		VolumeQuota: t.VolumeQuota, Snapshots: t.Snapshots, SnapshotQuota: t.SnapshotQuota, VMs: t.Vms, VMCountQuota: t.VmQuota,
		MaxIOPS: t.IopsMax, MaxBandwidth: t.BytesPerSecondMax, ETag: etag.Of(t)}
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

// Named returns a tenant, or nil if it does not exist or name is "".
func (s TenantService) Named(ctx context.Context, name string) (*pb.Tenant, error) {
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
	request.Creates `kind:"tenant"`

	Name string `json:"-" path:"name" doc:"name"`
	TenantLimits
}

// TenantLimits are a tenant's quotas, limits and key.
type TenantLimits struct {
	LogicalBytes  *uint64 `json:"logicalQuotaBytes,omitempty" flag:"logical,size" typical:"true" doc:"quota for the total size of the tenant's volumes; 0 for none"`
	PhysicalBytes *uint64 `json:"physicalQuotaBytes,omitempty" flag:"physical,size" doc:"quota for raw allocated space, counting all replicas; 0 for none"`
	CPUs          *uint32 `json:"cpuQuota,omitempty" flag:"cpus" doc:"quota for the vCPUs of running and queued VMs; 0 for none"`
	MemoryBytes   *uint64 `json:"memoryQuotaBytes,omitempty" flag:"memory,size" doc:"quota for the memory of running and queued VMs; 0 for none"`
	Volumes       *uint64 `json:"volumeQuota,omitempty" flag:"volumes" doc:"quota for the number of volumes, including deleted ones and those of VMs; 0 for none"`
	Snapshots     *uint64 `json:"snapshotQuota,omitempty" flag:"snapshots" doc:"quota for the number of snapshots of all its volumes; 0 for none"`
	VMs           *uint64 `json:"vmQuota,omitempty" flag:"vms" doc:"quota for the number of VMs, including stopped and deleted ones; 0 for none"`
	MaxIOPS       *uint64 `json:"iopsMax,omitempty" flag:"iops" doc:"IOPS limit for each of the tenant's volumes; 0 for none"`
	MaxBandwidth  *uint64 `json:"bytesPerSecondMax,omitempty" flag:"bandwidth,rate" doc:"throughput limit in bytes per second for each of the tenant's volumes; 0 for none"`
	WrappedBy     *string `json:"encryptedWith,omitempty" flag:"encrypt,joined" doc:"encrypt the tenant's new volumes; the optional value names the [[key]] that wraps their keys"`
	Unencrypted   bool    `json:"unencrypted,omitempty" flag:"no-encrypt" doc:"encrypt the tenant's new volumes only on request"`
}

// CreateTenant describes a new tenant.
type CreateTenant struct {
	request.Creates

	Name string `json:"name" doc:"name"`
	TenantLimits
}

// Create creates a tenant that does not exist yet.
func (s TenantService) Create(ctx context.Context, r CreateTenant) error {
	if s.Repeat != nil && s.Repeat.IfNotExists && state.CheckName("tenant", r.Name) == nil {
		return s.Set(ctx, SetTenant(r))
	}
	t, err := s.Named(ctx, r.Name)
	if t != nil {
		err = status.Errorf(status.Exists, "tenant %[1]s already exists; change it with `cairn tenant set %[1]s`", r.Name)
	}
	if err = cmp.Or(state.CheckName("tenant", r.Name), err); err != nil {
		return err
	}
	return s.Set(ctx, SetTenant(r))
}

// Set changes a tenant, and creates it if it does not exist.
func (s TenantService) Set(ctx context.Context, r SetTenant) error {
	if r.Unencrypted {
		if admin.ValueOr(r.WrappedBy, "") != "" {
			return status.Errorf(status.Invalid, "--encrypt and --no-encrypt contradict each other: give only one")
		}
		r.WrappedBy = new("")
	}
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
		LogicalQuotaBytes: admin.ValueOr(r.LogicalBytes, current.LogicalQuota), PhysicalQuotaBytes: admin.ValueOr(r.PhysicalBytes, current.PhysicalQuota)}
	if s.IfNotExists() {
		return s.ensureTenant(ctx, r, op)
	}
	return s.Do(ctx, &pb.Command{Op: &pb.Command_SetTenant{SetTenant: op}})
}

// RemoveTenant names the tenant to remove.
type RemoveTenant struct {
	request.Removes `kind:"tenant"`

	Name string `json:"-" path:"name" doc:"name"`
}

// Remove removes a tenant that has no volumes.
func (s TenantService) Remove(ctx context.Context, r RemoveTenant) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_RemoveTenant{RemoveTenant: &pb.RemoveTenant{Tenant: r.Name}}})
}

// CheckKnown refuses a name that may be a misspelt tenant's, under which a new volume would escape that
// tenant's key and quotas. The metadata allows it, so that a restore can bring a removed tenant back.
func (s TenantService) CheckKnown(ctx context.Context, name string) error {
	if s.Meta.ForTenant() || state.CheckName("tenant", name) != nil { // the metadata checks both
		return nil
	}
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	return cmp.Or(err, state.CheckTenant(rep.GetTenants(), name, true))
}

func (s TenantService) ensureTenant(ctx context.Context, r SetTenant, want *pb.SetTenant) error {
	what := "tenant " + r.Name
	return admin.EnsureDone(s.Session, what, func() error {
		has, err := findTenant(ctx, s.Session, r.Name)
		if err != nil {
			return err
		}
		var d admin.Differences
		if d.Fields("", has, want); len(d) == 0 { // fields cannot see a zero in these two
			d.Given("logical quota", has.LogicalQuotaBytes, r.LogicalBytes)
			d.Given("physical quota", has.PhysicalQuotaBytes, r.PhysicalBytes)
		}
		return d.Err(what)
	}, func() error { return s.Set(ctx, r) })
}

func findTenant(ctx context.Context, s *admin.Session, name string) (*pb.Tenant, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	return admin.FirstThat(rep.GetTenants(), err, func(t *pb.Tenant) bool { return t.Name == name })
}

func init() { admin.ObjectKinds["tenant"] = admin.ObjectKind{Read: readTenant} }

func readTenant(ctx context.Context, s *admin.Session, name string) (any, error) {
	t, err := findTenant(ctx, s, name)
	return etag.Settings(t), err
}
