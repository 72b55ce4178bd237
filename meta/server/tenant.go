package server

import (
	"cmp"
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file restricts the requests of tenant users to their tenant's objects, before any other
// processing (meta/state/tenant_authorization.go). Tenant "" stands for all other callers.

// tenantOf returns the tenant for which a reply must be filtered. A host may query on behalf of a
// tenant user.
func tenantOf(ctx context.Context, req *pb.QueryRequest) string {
	return cmp.Or(access.TenantOf(keyring.Caller(ctx)), req.ForTenant)
}

// narrow refuses a tenant user's command about another tenant's objects.
func (s *Server) narrow(tenant string, t *term, cmd *pb.Command) error {
	if tenant == "" {
		return nil
	}
	var bad error
	var host string // the VM's current host
	err := s.fsm.read(func(kv state.KV) {
		bad = state.Narrow(kv, tenant, cmd)
		host = state.VMByName(kv, cmd.GetBindVm().GetVm()).GetHost()
	})
	op := cmd.GetBindVm()
	if err = cmp.Or(err, bad); err != nil || op.GetHost() == "" || op.GetHost() == host {
		return err
	}
	best, _, err := t.PlaceVM(&pb.PlaceVM{Vm: op.Vm}, linux.SinceBoot())
	if err == nil && best != op.Host {
		err = status.Errorf(status.Conflict, "VM %s must start on the host that the scheduler chooses, which is not host %s now: start it without a host", op.Vm, op.Host)
	}
	return err
}

// placeTheirs returns the host for a tenant's VM. It omits the reason, which may mention other
// tenants.
func (s *Server) placeTheirs(tenant string, t *term, q *pb.PlaceVM, rep *pb.QueryReply) (err error) {
	var bad error
	err = s.fsm.read(func(kv state.KV) {
		bad = state.Theirs(kv, tenant, &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: q.Vm}}, rep, nil)
	})
	if err = cmp.Or(err, bad); err == nil {
		rep.PlaceHost, _, err = t.PlaceVM(&pb.PlaceVM{Vm: q.Vm}, linux.SinceBoot())
		rep.PlaceReason = "it has enough free resources"
	}
	return err
}

// answerTo is like answer, but filters the reply for a tenant and adds volume health.
func (t *term) answerTo(tenant string, kv state.KV, req *pb.QueryRequest, rep *pb.QueryReply) ([]*state.Rows, error) {
	if q := req.GetPolicies(); q != nil {
		return nil, t.answerPolicies(tenant, kv, q, rep)
	}
	if q, is := req.Q.(*pb.QueryRequest_SharedImages); is {
		return state.SharedImages(kv, tenant, q.SharedImages, rep), nil
	}
	rows, err := t.answer(kv, req, rep)
	if err == nil && tenant != "" {
		err = state.Theirs(kv, tenant, req, rep, rows)
	}
	if err == nil {
		err = t.addHealth(tenant, kv, req, rep, rows)
	}
	return rows, err
}

// theirParts filters a streamed reply for tenant users.
type theirParts struct {
	pb.Meta_PartsServer
	hosts access.Aliases
}

// Send implements pb.Meta_PartsServer. Each part is a complete message.
func (p theirParts) Send(part *pb.ReplyPart) error {
	rep := &pb.QueryReply{}
	err := proto.Unmarshal(part.Reply, rep)
	if err == nil {
		p.hosts.Hide(rep)
		part.Reply, err = proto.Marshal(rep)
	}
	if err != nil {
		return status.Errorf(status.Internal, "cannot encode the reply: %w", err)
	}
	p.hosts.Hide(part)
	return p.Meta_PartsServer.Send(part)
}
