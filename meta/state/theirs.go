package state

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Answers as a tenant's people may see them (scope.go has what they may ask for).

// Theirs leaves in an answer, and in the rows that follow it, what a tenant's people may
// see.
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
		return s.notYours("what a volume reads through")
	case *pb.QueryRequest_Vm:
		withoutReasons(rep.Vms...)
		return s.vm(q.Vm)
	case *pb.QueryRequest_Hosts:
		for i, h := range rep.Hosts { // as much as it takes to ask one for something
			rep.Hosts[i] = &pb.HostState{Up: h.Up, Host: &pb.Host{Name: h.Host.Name, ControlAddr: h.Host.ControlAddr, Drained: h.Host.Drained, AwayUntilUnixNs: h.Host.AwayUntilUnixNs}}
		}
	case *pb.QueryRequest_Events:
		rep.Events = s.events(q.Events.GetAfter(), int(q.Events.GetLimit()))
	case *pb.QueryRequest_Networks:
		rep.Networks = slices.DeleteFunc(rep.Networks, func(n *pb.Network) bool { return !slices.Contains(n.Tenants, tenant) })
		for _, n := range rep.Networks {
			n.Tenants = []string{tenant}
		}
	case *pb.QueryRequest_Tenants:
		t := one[pb.Tenant](kv, key(tTenant, tenant))
		rep.Tenants, rep.Pool = nil, &pb.Pool{LogicalBytes: t.GetLogicalBytes(), PlacedBytes: t.GetPhysicalBytes()}
		if t != nil {
			rep.Tenants = []*pb.Tenant{t}
		}
	}
	return nil
}

// theirEvents bounds an answer.
const theirEvents = 1000

// events are what the tenant's people did: others' tell of others' things.
func (s scope) events(after uint64, limit int) (out []*pb.Event) {
	if limit <= 0 || limit > theirEvents {
		limit = theirEvents
	}
	for _, e := range Events(s.kv, after, 0) {
		if strings.HasPrefix(e.Who, s.tenant+"/") && len(out) < limit {
			if e.Outcome != "" { // why not was told to who asked
				e.Outcome = "refused"
			}
			out = append(out, e)
		}
	}
	return out
}

// theirRow is a row as a tenant's people may see it; nil: not at all.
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
	}
	return row
}

// withoutReasons takes out why VMs are where they are: others may be a reason.
func withoutReasons(vms ...*pb.VM) {
	for _, vm := range vms {
		if vm.Queue != nil {
			vm.Queue.Reason = ""
		}
	}
}

// withoutAddrs takes out where volumes' copies are reached.
func withoutAddrs(vs ...*pb.Volume) {
	for _, v := range vs {
		for _, m := range v.GetMembers() {
			m.DataAddr = ""
		}
	}
}

// TheirResult makes a command's answer what a tenant's people may see.
func TheirResult(tenant string, res *pb.Result) {
	withoutAddrs(append(res.Volumes, res.Volume)...)
	res.Detail = TheirDetail(tenant, res.Status, res.Detail)
}

// TheirDetail is why something was refused, without the figures of a cluster that lacks
// room: they would be others'.
func TheirDetail(tenant string, kind uint32, detail string) string {
	if status.Kind(kind) != status.NoSpace || strings.HasPrefix(detail, "tenant "+tenant+" ") { // its own quota
		return detail
	}
	return "there is no room for this, or for so many copies: those who run the cluster can say more"
}
