package host

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"path"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Tenant users may ask a host only about their tenant's volumes and VMs. The metadata service
// decides whether a name belongs to the tenant, and answers for other tenants' objects exactly as
// for objects that do not exist.

// checkTenant refuses a request about an object outside the tenant. It also refuses a request that
// names no object, unless the reply is filtered by tenant.
func (h *Host) checkTenant(ctx context.Context, tenant string, req any) error {
	q := &pb.QueryRequest{ForTenant: tenant}
	switch r := req.(type) {
	case *pb.HostStatusRequest:
		return nil
	case interface{ GetVolume() string }:
		name, _ := ids.ParseName(r.GetVolume())
		q.Q = &pb.QueryRequest_Volume{Volume: name}
	case *pb.RecordVolumeRequest:
		q.Q = &pb.QueryRequest_Volume{Volume: fmt.Sprint("id:", r.VolumeId)}
		if gone, _ := isPurged(ctx, h.meta, r.VolumeId); gone && r.VolumeId != 0 { // it has no tenant any more, so the reply must not depend on it
			_ = h.records.await(ctx, ids.VolumeID(r.VolumeId))
		}
	case *pb.RepositoryCall:
		q.Q = &pb.QueryRequest_Repositories{Repositories: &pb.RepositoryQuery{Name: r.Repository}}
	case interface{ GetVm() string }:
		q.Q = &pb.QueryRequest_Vm{Vm: r.GetVm()}
	default:
		return status.Errorf(status.Permission, "tenant users may not make this call")
	}
	_, err := h.meta.Query(ctx, q)
	return err
}

// refused builds a method's reply for err. Every HostControl reply has a status and a detail field.
func refused(method string, err error) (proto.Message, error) {
	call := pb.File_proto_pb_host_proto.Services().ByName("HostControl").Methods().ByName(protoreflect.Name(path.Base(method)))
	kind, bad := protoregistry.GlobalTypes.FindMessageByName(call.Output().FullName())
	if bad != nil {
		return nil, bad
	}
	rep := kind.New()
	fields := rep.Descriptor().Fields()
	rep.Set(fields.ByName("status"), protoreflect.ValueOfUint32(uint32(status.Of(err))))
	rep.Set(fields.ByName("detail"), protoreflect.ValueOfString(err.Error()))
	return rep.Interface(), nil
}

// tenantUnary is the interceptor that restricts the calls of tenant users.
func (h *Host) tenantUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	tenant := access.TenantOf(keyring.Caller(ctx))
	if tenant == "" {
		return next(ctx, req)
	}
	var rep any
	err := h.checkTenant(ctx, tenant, req)
	if err != nil {
		rep, err = refused(info.FullMethod, err)
	} else {
		rep, err = next(ctx, req)
	}
	if st, is := rep.(*pb.HostStatusReply); is && err == nil {
		rep, err = h.tenantStatus(ctx, tenant, st)
	}
	if m, is := rep.(proto.Message); is && err == nil {
		access.AliasesOf(h.keys.Trust()).Hide(m)
	}
	return rep, err
}

// tenantStatus reduces a host's status to the tenant's volumes.
func (h *Host) tenantStatus(ctx context.Context, tenant string, st *pb.HostStatusReply) (*pb.HostStatusReply, error) {
	own := map[uint64]bool{}
	err := h.meta.Each(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}, WithVolumes: true, ForTenant: tenant}, func(part *pb.QueryReply, _ bool) error {
		for _, v := range part.Volumes {
			own[v.Id] = true
		}
		return nil
	})
	if err != nil {
		return &pb.HostStatusReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	return &pb.HostStatusReply{Host: st.Host, UnixNs: st.UnixNs, Program: st.Program, Nbd: st.Nbd,
		Attachments: slices.DeleteFunc(st.Attachments, func(a *pb.AttachmentStatus) bool { return !own[a.VolumeId] }),
		Volumes:     slices.DeleteFunc(st.Volumes, func(u *pb.VolumeUsage) bool { return !own[u.VolumeId] }),
		Bad:         slices.DeleteFunc(st.Bad, func(b *pb.BadCount) bool { return !own[b.VolumeId] })}, nil
}

// tenantStream is tenantUnary for streams; it checks their first message.
func (h *Host) tenantStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	tenant := access.TenantOf(keyring.Caller(ss.Context()))
	if tenant == "" {
		return next(srv, ss)
	}
	s := &tenantCheckedStream{ServerStream: ss, h: h, tenant: tenant, method: info.FullMethod}
	if err := next(srv, s); !s.refused {
		return err
	}
	return nil // the refusal has been sent
}

type tenantCheckedStream struct {
	grpc.ServerStream
	h              *Host
	tenant, method string
	asked, refused bool
}

// SendMsg implements grpc.ServerStream.
func (s *tenantCheckedStream) SendMsg(m any) error {
	if p, is := m.(proto.Message); is {
		access.AliasesOf(s.h.keys.Trust()).Hide(p)
	}
	return s.ServerStream.SendMsg(m)
}

// RecvMsg implements grpc.ServerStream.
func (s *tenantCheckedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil || s.asked {
		return err
	}
	s.asked = true
	err := s.h.checkTenant(s.Context(), s.tenant, m)
	if err == nil {
		return nil
	}
	s.refused = true
	rep, err := refused(s.method, err)
	if err == nil {
		err = s.SendMsg(rep)
	}
	return cmp.Or(err, io.EOF)
}
