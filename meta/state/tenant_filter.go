package state

import (
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// This file filters replies for tenant users. tenant_authorization.go restricts their commands.

// Theirs removes from a reply, and from the rows that follow it, everything that the tenant's users
// may not see.
func Theirs(kv KV, tenant string, req *pb.QueryRequest, rep *pb.QueryReply, rows []*Rows) error {
	s := scope{kv, tenant}
	for _, r := range rows {
		r.tenant = tenant
	}
	rep.PoolMark, rep.LateMs, rep.Witnesses, rep.KeyFingerprints = nil, 0, nil, nil
	switch q := req.Q.(type) {
	case *pb.QueryRequest_Volume:
		if err := s.volume(q.Volume); err != nil || !req.WithOrigins {
			withoutAddrs(rep.Volumes...)
			return err
		}
		return s.adminOnly("listing a volume's parents")
	case *pb.QueryRequest_Vm:
		withoutReasons(rep.Vms...)
		return s.vm(q.Vm)
	case *pb.QueryRequest_VmSnapshots:
		return s.vm(q.VmSnapshots.GetVm())
	case *pb.QueryRequest_DeletedVms:
		rep.DeletedVms = theirDeletedVMs(tenant, rep.DeletedVms)
	case *pb.QueryRequest_Hosts:
		rep.Rebuild = nil
		for i, h := range rep.Hosts { // only what is needed to send a request to the host
			rep.Hosts[i] = &pb.HostState{Up: h.Up, Host: &pb.Host{Name: h.Host.Name, ControlAddr: h.Host.ControlAddr, Drained: h.Host.Drained, AwayUntilUnixNs: h.Host.AwayUntilUnixNs}}
		}
	case *pb.QueryRequest_Tasks:
		if id := q.Tasks.GetId(); id != 0 {
			return s.task(id)
		}
	case *pb.QueryRequest_Events:
		rep.Events = s.events(q.Events)
	case *pb.QueryRequest_Networks:
		rep.Networks = slices.DeleteFunc(rep.Networks, func(n *pb.Network) bool { return !slices.Contains(n.Tenants, tenant) })
		for _, n := range rep.Networks {
			n.Tenants = []string{tenant}
		}
	case *pb.QueryRequest_Tenants:
		t := tenantNamed(kv, tenant)
		rep.Pool = &pb.Pool{LogicalBytes: t.GetLogicalBytes(), PlacedBytes: t.GetPhysicalBytes()}
		rep.Tenants = slices.DeleteFunc(rep.Tenants, func(t *pb.Tenant) bool { return t.Name != tenant })
	}
	return nil
}

// theirRow returns a row filtered for the tenant's users, or nil if they may not see it.
func theirRow(tenant string, field protowire.Number, row []byte) []byte {
	switch field {
	case rowVolumes:
		v := &pb.Volume{}
		if decode(row, v); v.Tenant != tenant {
			return nil
		}
		withoutAddrs(v)
		return encode(v)
	case rowVMs:
		vm := &pb.VM{}
		if decode(row, vm); vm.GetNeeds().GetTenant() != tenant {
			return nil
		}
		withoutReasons(vm)
		return encode(vm)
	case rowTasks:
		t := &pb.Task{}
		if decode(row, t); t.Tenant != tenant {
			return nil
		}
	}
	return row
}

// withoutReasons removes the reasons for VMs' placement, which may mention other tenants.
func withoutReasons(vms ...*pb.VM) {
	for _, vm := range vms {
		if vm.Queue != nil {
			vm.Queue.Reason = ""
		}
	}
}

// withoutAddrs removes the data addresses of volumes' members.
func withoutAddrs(vs ...*pb.Volume) {
	for _, v := range vs {
		for _, m := range v.GetMembers() {
			m.DataAddr = ""
		}
	}
}

// TheirResult filters a command's result for the tenant's users.
func TheirResult(tenant string, res *pb.Result) {
	withoutAddrs(append(res.Volumes, res.Volume)...)
	if revealsUsage(tenant, reason.FromReply(res)) {
		res.Detail, res.Reason = noSpaceForTenant, nil
	}
}

// TheirDetail returns an error detail for the tenant's users. It hides the figures in an
// out-of-space error of the cluster, which would reveal other tenants' usage.
func TheirDetail(tenant string, kind uint32, detail string) string {
	if revealsUsage(tenant, status.New(status.Kind(kind), detail)) {
		return noSpaceForTenant
	}
	return detail
}

func revealsUsage(tenant string, err error) bool {
	return status.Of(err) == status.NoSpace && !reason.IsQuotaOf(err, tenant)
}

const noSpaceForTenant = "not enough free space, or too few failure domains for this many replicas: ask a cluster administrator for details"
