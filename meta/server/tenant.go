package server

import (
	"cmp"
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// What a tenant's people ask for is held to their tenant's things before anything else
// looks at it (meta/state/scope.go). Tenant "" is everybody else.

// tenantOf is whose people an answer is for: a host asks for those who ask it.
func tenantOf(ctx context.Context, req *pb.QueryRequest) string {
	return cmp.Or(access.TenantOf(keyring.Caller(ctx)), req.ForTenant)
}

// narrow refuses what is about others' things.
func (s *Server) narrow(tenant string, t *term, cmd *pb.Command) error {
	if tenant == "" {
		return nil
	}
	var bad error
	var host string // where the VM in question is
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
		err = status.Errorf(status.Conflict, "VM %s starts where there is most room for it, which is not on host %s now: start it without a host", op.Vm, op.Host)
	}
	return err
}

// placeTheirs says where a tenant's VM would go, and not why: others may be a reason.
func (s *Server) placeTheirs(tenant string, t *term, q *pb.PlaceVM, rep *pb.QueryReply) (err error) {
	var bad error
	err = s.fsm.read(func(kv state.KV) {
		bad = state.Theirs(kv, tenant, &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: q.Vm}}, rep, nil)
	})
	if err = cmp.Or(err, bad); err == nil {
		rep.PlaceHost, _, err = t.PlaceVM(&pb.PlaceVM{Vm: q.Vm}, linux.SinceBoot())
		rep.PlaceReason = "there is room"
	}
	return err
}

// answerTo is answer as a tenant's people may see it.
func (t *term) answerTo(tenant string, kv state.KV, req *pb.QueryRequest, rep *pb.QueryReply) ([]*state.Rows, error) {
	rows, err := t.answer(kv, req, rep)
	if err == nil && tenant != "" {
		err = state.Theirs(kv, tenant, req, rep, rows)
	}
	if err == nil {
		err = t.addHealth(tenant, kv, req, rep, rows)
	}
	return rows, err
}

// theirParts is a long answer as a tenant's people may see it.
type theirParts struct {
	pb.Meta_PartsServer
	hosts access.Aliases
}

// Send implements pb.Meta_PartsServer. Each part is an answer in itself.
func (p theirParts) Send(part *pb.ReplyPart) error {
	rep := &pb.QueryReply{}
	err := proto.Unmarshal(part.Reply, rep)
	if err == nil {
		p.hosts.Hide(rep)
		part.Reply, err = proto.Marshal(rep)
	}
	if err != nil {
		return status.Errorf(status.Internal, "an answer that cannot be encoded: %w", err)
	}
	p.hosts.Hide(part)
	return p.Meta_PartsServer.Send(part)
}
