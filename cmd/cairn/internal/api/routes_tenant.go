// This file defines the operations on tenants.

package api

import (
	"context"
	"net/http"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

type tenantLimits struct {
	Logical   *uint64 `json:"logicalQuotaBytes,omitempty" flag:"logical,size" typical:"true" doc:"quota for the total size of the tenant's volumes; 0 for none"`
	Physical  *uint64 `json:"physicalQuotaBytes,omitempty" flag:"physical,size" doc:"quota for allocated space, counting all replicas; 0 for none"`
	CPUs      *uint32 `json:"cpuQuota,omitempty" flag:"cpus" doc:"quota for the vCPUs of running and queued VMs; 0 for none"`
	Memory    *uint64 `json:"memoryQuotaBytes,omitempty" flag:"memory,size" doc:"quota for the memory of running and queued VMs; 0 for none"`
	Volumes   *uint64 `json:"volumeQuota,omitempty" flag:"volumes" doc:"quota for the number of volumes; 0 for none"`
	Snapshots *uint64 `json:"snapshotQuota,omitempty" flag:"snapshots" doc:"quota for the number of snapshots; 0 for none"`
	VMs       *uint64 `json:"vmQuota,omitempty" flag:"vms" doc:"quota for the number of VMs; 0 for none"`
	IOPS      *uint64 `json:"iopsMax,omitempty" flag:"iops" doc:"IOPS limit for each volume; 0 for none"`
	Bandwidth *uint64 `json:"bytesPerSecondMax,omitempty" flag:"bandwidth,size" doc:"throughput limit for each volume; 0 for none"`
	Key       *string `json:"encryptedWith,omitempty" flag:"encrypt,joined" doc:"key that encrypts the tenant's new volumes, such as default; an empty string for none"`
}

func (l tenantLimits) of(name string) admin.SetTenant {
	return admin.SetTenant{Name: name, LogicalBytes: l.Logical, PhysicalBytes: l.Physical, CPUs: l.CPUs, MemoryBytes: l.Memory,
		Volumes: l.Volumes, Snapshots: l.Snapshots, VMs: l.VMs, MaxIOPS: l.IOPS, MaxBandwidth: l.Bandwidth, WrappedBy: l.Key}
}

type newTenant struct {
	Name string `json:"name" doc:"name"`
	tenantLimits
}

type tenantChange struct {
	named
	tenantLimits
}

var setTenant = []rpc{commandRPC(&pb.Command_SetTenant{SetTenant: &pb.SetTenant{}})}

var tenantOps = []op{
	get("/tenants", "tenants", "List the tenants and their quotas", seeTenants, fixedCommand[none]("tenant", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]health.Tenant, error) {
			return s.Tenants().List(ctx)
		}),
	mutate(http.MethodPost, "/tenants", "createTenant", "Create a tenant", setTenant, withFlags[newTenant]("tenant create {Name}"),
		func(ctx context.Context, s *admin.Session, in newTenant) (none, error) {
			if err := state.CheckName("tenant", in.Name); err != nil {
				return none{}, err
			}
			all, err := s.Tenants().List(ctx)
			if err == nil && slices.ContainsFunc(all, func(t health.Tenant) bool { return t.Name == in.Name }) {
				err = status.Errorf(status.Exists, "tenant %.63q already exists: change it, or choose another name", in.Name)
			}
			if err != nil {
				return none{}, err
			}
			return none{}, s.Tenants().Set(ctx, in.of(in.Name))
		}),
	mutate(http.MethodPost, "/tenants/{name}", "setTenant", "Change the given quotas and limits of a tenant, and create it if it does not exist", setTenant, withFlags[tenantChange]("tenant set {Name}"),
		func(ctx context.Context, s *admin.Session, in tenantChange) (none, error) {
			if !request.AnyFlag(&in) {
				return none{}, errNothingToChange
			}
			return none{}, s.Tenants().Set(ctx, in.of(in.Name))
		}),
	mutate(http.MethodDelete, "/tenants/{name}", "removeTenant", "Remove a tenant that has no volumes", []rpc{commandRPC(&pb.Command_RemoveTenant{RemoveTenant: &pb.RemoveTenant{}})},
		withFlags[named]("tenant rm {Name}"), byName((*admin.Session).Tenants, admin.TenantService.Remove)),
}
