// Package access implements role-based access control for the metadata service and the hosts'
// control service.
//
// Every RPC, command and query names the roles that may use it in an option of proto/pb/rights.proto,
// and one without that option is denied. [Unary] and [Stream] are gRPC interceptors that enforce the roles
// and per-caller rate limits. [Aliases] hides host names from tenant users.
//
// The package has no access to the cluster's state. Checks of ownership, such as whether a volume
// belongs to the caller's tenant, are left to the packages that have it.
package access

import (
	"context"
	"os"
	"path"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Role is a bit set of roles.
type Role uint8

// The roles. A machine's role follows from its name in the key list, and a user's role is recorded
// there.
const (
	Host     Role = 1 << iota
	Viewer        // reads everything except volume data
	Operator      // manages volumes, snapshots and VMs
	Admin         // everything that a user can do
	Metrics       // scrapes metrics only
	Tenant        // an operator restricted to one tenant's volumes and VMs
	Node          // a metadata node
	Attach        // attaches volumes as an external client
)

// ByName maps the names of user roles to roles.
var ByName = map[string]Role{"viewer": Viewer, "operator": Operator, "admin": Admin, "metrics": Metrics, "attach": Attach}

const (
	see  = Viewer | Operator | Admin
	work = Operator | Admin
	own  = work | Tenant // the holder of the state restricts a Tenant to its own objects
	all  = Host | see
)

// RoleOf returns a caller's roles. Three kinds of caller have full access: one without a key, which
// is admitted only if the cluster does not require authentication; a local user who can read a
// daemon's own key; and a metadata node, which all machines trust anyway.
func RoleOf(p keyring.Peer) Role {
	switch {
	case p.Is("host"):
		return Host
	case p.Is("user"), p.Is("local") && p.Role != "admin":
		return ByName[p.Role]
	case TenantOf(p) != "":
		return Tenant
	case p.Is("meta"), p.Is("local"), p.Anybody:
		return all | Node
	}
	return 0
}

// MayScrape returns an error if the caller may not read the cluster's metrics.
func MayScrape(p keyring.Peer) error {
	if RoleOf(p)&(see|Metrics) == 0 {
		return status.Errorf(status.Permission, "%q may not read this cluster's metrics", p.Name)
	}
	return nil
}

// nameOf returns a call's key in the rights table.
func nameOf(method string, req any) string {
	service, call := path.Split(method)
	name := strings.TrimPrefix(path.Base(service), "cairn.v1.") + "/" + call
	if name == "Meta/Parts" {
		name = "Meta/Query"
	}
	if m, ok := req.(proto.Message); ok && (name == "Meta/Do" || name == "Meta/Query") {
		var set protoreflect.FieldDescriptor
		r := m.ProtoReflect()
		for i := range r.Descriptor().Oneofs().Len() {
			if o := r.Descriptor().Oneofs().Get(i); !o.IsSynthetic() {
				set = r.WhichOneof(o)
			}
		}
		if set == nil {
			return name
		}
		name += "/" + string(set.Name())
	}
	return name
}

// Check returns an error if the caller may not make a request.
func Check(p keyring.Peer, method string, req any) error {
	name := nameOf(method, req)
	role := RoleOf(p)
	if rights()[name]&role == 0 && name != "Meta/Join" {
		switch {
		case role == 0 && p.Name == "":
			return status.Errorf(status.Permission, "this key is not known to the cluster: get a token from an administrator and run `cairn login`")
		case name == "Meta/Do" || name == "Meta/Query":
			return nil // an empty request, which the handler rejects
		}
		return status.Errorf(status.Permission, "%s may not do this (%s): ask an administrator for a role that allows it", p.Name, name)
	}
	if err := checkSignedOn(p, name, req); err != nil {
		return err
	}
	if role == Attach {
		return checkAttachOnly(p, req)
	}
	if q, _ := req.(*pb.QueryRequest); q.GetPlace().GetCarryOut() && role&work == 0 {
		return status.Errorf(status.Permission, "%s may view planned moves but not start them: ask an administrator for a role that allows it", p.Name)
	}
	if own, says := p.Name, claims(req); role == Host && says != "" && own != keyring.HostName(says) {
		return status.Errorf(status.Permission, "%s may not act as host %s", own, says)
	}
	cmd, _ := req.(*pb.Command)
	return checkNewTask(p, cmd.GetCreateTask().GetTask())
}

// claims returns the host that a request claims to come from, or "".
func claims(req any) string {
	switch r := req.(type) {
	case *pb.RenewRequest:
		return r.Host
	case *pb.GuardBeat:
		return r.Host
	case *pb.ReceiveVMRequest:
		return r.From
	case *pb.ReadVolumeRequest:
		return r.Host
	case *pb.HandOverVolumeRequest:
		return r.Host
	case *pb.Command:
		switch op := r.Op.(type) {
		case *pb.Command_RegisterHost:
			return op.RegisterHost.GetHost().GetName()
		case *pb.Command_RegisterStore:
			return op.RegisterStore.GetStore().GetHost()
		case *pb.Command_Attach:
			return op.Attach.GetHost()
		case *pb.Command_BeginEpoch:
			return op.BeginEpoch.GetHost()
		}
	}
	return ""
}

// Who returns a caller's name for the event log. For a caller without a key, that is the name that
// it claims.
func Who(p keyring.Peer, says string) string {
	_, name, _ := strings.Cut(p.Name, "/")
	if p.Is("meta") && says != "" { // root on a metadata node, calling with the node's key
		return says[:min(len(says), 256)]
	}
	if p.Is("local") {
		if h, err := os.Hostname(); err == nil {
			return name + "@" + h
		}
	}
	if name != "" {
		return name
	}
	return says[:min(len(says), 256)]
}

// Owner returns the owner of a caller's sessions. It returns "" for sessions that all metadata
// nodes share, such as those of a node's local administrator, who reaches the other nodes with that
// node's key.
func Owner(p keyring.Peer) string {
	if p.Anybody || p.Is("meta") || p.Is("local") && p.Role == "admin" {
		return ""
	}
	return p.Name
}

// Unary is a gRPC interceptor that authorizes and rate-limits unary calls.
func Unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	return accountOf(ctx).unary(ctx, req, func() (any, error) { return authorized(ctx, req, info, next) })
}

func authorized(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	err := checkCall(ctx, info.FullMethod, req)
	if err == nil {
		return next(ctx, req)
	}
	switch kind := uint32(status.Permission); req.(type) { // these replies carry their own status
	case *pb.Command:
		return &pb.Result{Status: kind, Detail: err.Error(), Refused: true}, nil
	case *pb.QueryRequest:
		return &pb.QueryReply{Status: kind, Detail: err.Error()}, nil
	}
	return nil, refusal(err)
}

// Stream is a gRPC interceptor that rate-limits streams and authorizes them by their first message.
func Stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	return accountOf(ss.Context()).stream(ss, info.FullMethod, func(ss grpc.ServerStream) error {
		return next(srv, &checked{ServerStream: ss, method: info.FullMethod})
	})
}

type checked struct {
	grpc.ServerStream
	method string
	done   bool
}

// RecvMsg implements grpc.ServerStream.
func (c *checked) RecvMsg(m any) error {
	err := c.ServerStream.RecvMsg(m)
	if err == nil && !c.done {
		c.done = true
		err = refusal(checkCall(c.Context(), c.method, m))
	}
	return err
}

func refusal(err error) error {
	if err == nil {
		return nil
	}
	return gstatus.Error(codes.PermissionDenied, err.Error())
}
