// Package access implements role-based access control for the metadata service and the hosts'
// control service.
//
// One table maps every RPC, command and query to the roles that may use it, and anything that is
// not in the table is denied. [Unary] and [Stream] are gRPC interceptors that enforce the table and
// per-caller rate limits. [Aliases] hides host names from tenant users.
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

	users = see | Metrics | Tenant | Attach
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

// rights maps each RPC, followed by its command or query if it has one, to the roles that may call
// it.
var rights = map[string]Role{
	"Meta/Node":       all,
	"Meta/Join":       all, // also open to callers that are not yet in the key list
	"Meta/ChangeKey":  all | users,
	"Meta/Watch":      Host | see | Tenant, // a Tenant learns that something changed, but not what
	"Meta/Renew":      Host,
	"Meta/AddNode":    Admin,
	"Meta/RemoveNode": Admin,
	"Meta/Backup":     Admin,

	"Meta/Elect":         Admin,
	"Meta/SearchAudit":   Admin,
	"Meta/FinishUpgrade": Admin,

	"Meta/Do/open_session": Host | users,
	"Meta/Do/note":         Host | work,
	"Meta/Do/init_cluster": Host | Admin,

	"Meta/Do/record_request": users,
	"Meta/Do/lock_object":    own,

	"Meta/Do/register_host":    Host,
	"Meta/Do/register_store":   Host,
	"Meta/Do/mark_stores":      Host,
	"Meta/Do/describe_store":   Host,
	"Meta/Do/dropped_copies":   Host,
	"Meta/Do/attach":           Host,
	"Meta/Do/detach":           Host,
	"Meta/Do/allocate":         Host,
	"Meta/Do/change_members":   Host,
	"Meta/Do/move_chunks":      Host,
	"Meta/Do/hand_over":        Host,
	"Meta/Do/lend_volume":      Host,
	"Meta/Do/recover_volume":   Host,
	"Meta/Do/shrink_volume":    Host,
	"Meta/Do/prepare_snapshot": Host,
	"Meta/Do/keep_layer":       Host,
	"Meta/Do/charge_chunks":    Host,
	"Meta/Do/prune_layer":      Host,
	"Meta/Do/begin_rekey":      Host,
	"Meta/Do/record_keys":      Host,
	"Meta/Do/bind_vm":          Host | own,
	"Meta/Do/flatten_volume":   Host | work,

	"Meta/Do/create_volume":   own,
	"Meta/Do/create_volumes":  own,
	"Meta/Do/rename_volume":   own,
	"Meta/Do/resize_volume":   own,
	"Meta/Do/delete_volume":   own,
	"Meta/Do/undelete_volume": own,
	"Meta/Do/force_detach":    own | Attach,
	"Meta/Do/undo_shrink":     own,
	"Meta/Do/update_volume":   own,
	"Meta/Do/set_replicas":    own,
	"Meta/Do/name_snapshots":  own,
	"Meta/Do/delete_snapshot": own,
	"Meta/Do/update_snapshot": own,
	"Meta/Do/clone_volume":    own,
	"Meta/Do/rollback_volume": own,
	"Meta/Do/put_vm":          own,
	"Meta/Do/delete_vm":       own,
	"Meta/Do/set_host":        work,
	"Meta/Do/maintain_host":   work,
	"Meta/Do/retire_store":    work,

	"Meta/Do/discard_diverged": work,

	"Meta/Do/snapshot_vm":        own,
	"Meta/Do/delete_vm_snapshot": own,
	"Meta/Do/rollback_vm":        own,
	"Meta/Do/assemble_vm":        own,
	"Meta/Do/undelete_vm":        own,
	"Meta/Query/vm_snapshots":    Host | see | Tenant,
	"Meta/Query/deleted_vms":     Host | see | Tenant,

	"Meta/Do/create_task":  own, // depending on its kind (task.go)
	"Meta/Do/cancel_task":  own,
	"Meta/Do/update_task":  Host,
	"Meta/Do/resume_tasks": Admin,
	"Meta/Do/assign_tasks": 0, // only the leader issues it
	"Meta/Query/tasks":     Host | see | Tenant,
	"Meta/Query/task_call": Host,

	"Meta/Do/sign_on":        Node,
	"Meta/Do/set_role":       Admin,
	"Meta/Do/revoke_key":     users, // the metadata service restricts all but an Admin to their own keys
	"Meta/Do/record_key_use": Host | Node,
	"Meta/Query/credentials": users,

	"Meta/Do/adopt_key":      Admin,
	"Meta/Do/purge_volume":   Admin,
	"Meta/Do/trust_volume":   Admin,
	"Meta/Do/remove_host":    Admin,
	"Meta/Do/remove_store":   Admin,
	"Meta/Do/make_token":     Admin,
	"Meta/Do/revoke_token":   Admin,
	"Meta/Do/set_retention":  Admin,
	"Meta/Do/set_tenant":     Admin,
	"Meta/Do/remove_tenant":  Admin,
	"Meta/Do/set_placement":  Admin,
	"Meta/Do/put_network":    Admin,
	"Meta/Do/delete_network": Admin,
	"Meta/Do/change_trust":   Admin,
	"Meta/Do/housekeeping":   0, // only the leader issues these
	"Meta/Do/lose_host":      0,
	"Meta/Do/name_witnesses": 0,
	"Meta/Do/lose_witnesses": Admin,
	"Meta/Do/begin_epoch":    Host,

	"Meta/Query/volume":          Host | see | Tenant | Attach,
	"Meta/Query/volumes":         Host | see | Tenant,
	"Meta/Query/hosts":           Host | see | Tenant | Attach,
	"Meta/Query/vm":              Host | see | Tenant,
	"Meta/Query/vms":             Host | see | Tenant,
	"Meta/Query/cluster":         Host | see,
	"Meta/Query/gone":            Host | see,
	"Meta/Query/events":          Host | see | Tenant,
	"Meta/Query/place_vm":        Host | see | Tenant,
	"Meta/Query/deleted_volumes": Host | see | Tenant,
	"Meta/Query/tenants":         Host | see | Tenant,
	"Meta/Query/networks":        Host | see | Tenant,
	"Meta/Query/tokens":          Admin,
	"Meta/Query/waste":           Host | see,
	"Meta/Query/layers_of":       Host | see,
	"Meta/Query/place":           Host | see,
	"Meta/Query/give":            Host | own | Attach, // a host can only check an assignment, not make one

	"HostControl/HostStatus":   Host | see | Tenant,
	"HostControl/ShowVM":       see | Tenant,
	"HostControl/InspectVM":    see | Tenant,
	"HostControl/VolumeStats":  see | Tenant | Attach,
	"HostControl/SlowRequests": see | Tenant,
	"HostControl/ShowStore":    see,
	"HostControl/NetReport":    see,
	"HostControl/NetEvents":    see,

	"HostControl/UnusedVolume":    Host | own,
	"HostControl/RecordVolume":    Host | own,
	"HostControl/HandOverVolume":  Host | work,
	"HostControl/AttachVolume":    own | Attach,
	"HostControl/DetachVolume":    own | Attach,
	"HostControl/VolumeDevice":    work,
	"HostControl/BorrowVolume":    own,
	"HostControl/RefreshVolume":   own,
	"HostControl/ShrinkVolume":    own,
	"HostControl/FlattenVolume":   own,
	"HostControl/RekeyVolume":     own,
	"HostControl/RotateVolumeKey": own,
	"HostControl/ReclaimVolume":   own,
	"HostControl/RecoverVolume":   work,
	"HostControl/FindHeader":      Admin, // a step of trusting a restored volume
	"HostControl/SurveyVolume":    Admin, // likewise
	"HostControl/DiffVolume":      own,
	"HostControl/PrepareCut":      own,
	"HostControl/HoldCut":         own,
	"HostControl/ReleaseCut":      own,
	"HostControl/StartVM":         own,
	"HostControl/StopVM":          own,
	"HostControl/PauseVM":         own,
	"HostControl/RebootVM":        own,
	"HostControl/PlugNIC":         own,
	"HostControl/RenewSeed":       own,
	"HostControl/UnplugNIC":       own,
	"HostControl/ChangeVM":        own,
	"HostControl/UnplugVM":        own,
	"HostControl/VMLog":           own, // a guest's console may contain secrets
	"HostControl/ReachVM":         own,
	"HostControl/ExecVM":          own,
	"HostControl/ResumeVM":        own,
	"HostControl/CancelMigration": work,
	"HostControl/LookNow":         Host | work,
	"HostControl/ScrubStore":      work,
	"HostControl/FormatStore":     Admin,
	"HostControl/AddStore":        Admin,
	"HostControl/GrowStore":       Admin,
	"HostControl/ReleaseStore":    Admin,
	"HostControl/AddRoute":        Admin,
	"HostControl/RemoveRoute":     Admin,

	"HostControl/ListBlockDevices": see,

	"HostControl/PermitKey": Admin,
	"HostControl/FetchKey":  Host, // with a permit

	"HostControl/ReceiveVM":      Host,
	"HostControl/ArriveVM":       Host,
	"HostControl/LandVM":         Host,
	"HostControl/AbandonVM":      Host,
	"HostControl/ReadVolume":     Host,
	"HostControl/ExplainArrival": Host,

	"Meta/Do/put_repository":      Admin,
	"Meta/Do/delete_repository":   Admin,
	"Meta/Do/sweep_repository":    0, // only the leader issues it
	"Meta/Query/repositories":     Host | see | Tenant,
	"HostControl/ListRepository":  see | Tenant,
	"HostControl/UseRepository":   own,
	"HostControl/AttachBackup":    own,
	"HostControl/SetUpRepository": Admin,

	"Meta/Do/share_image":      work,
	"Meta/Query/shared_images": see | Tenant,

	"Meta/Do/put_policy":      own,
	"Meta/Do/delete_policy":   own,
	"Meta/Do/request_run":     own,
	"Meta/Do/report_run":      Host,
	"Meta/Do/schedule_policy": 0, // only the leader issues it
	"Meta/Query/policies":     Host | see | Tenant,

	"Meta/Do/demote_subject":  work,
	"Meta/Do/promote_standby": work,
	"Meta/Do/delete_standby":  work,

	"Meta/Do/put_notify_target":    Admin,
	"Meta/Do/delete_notify_target": Admin,
	"Meta/Query/notify_targets":    Admin,
	"Notifier/SealSecrets":         Admin,
	"Notifier/TestTarget":          Admin,
	"Notifier/Exchange":            Node,

	"Grantor/Beat":   Host,
	"Grantor/Refuse": Node,
	"Grantor/Heard":  Node,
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
	if role != 0 && ClosesOwn(p, req) {
		return nil
	}
	if rights[name]&role == 0 && name != "Meta/Join" {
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

// ClosesOwn reports whether a request only revokes the caller's own credential, which every user
// may do.
func ClosesOwn(p keyring.Peer, req any) bool {
	cmd, _ := req.(*pb.Command)
	op := cmd.GetChangeTrust()
	return op != nil && (p.Is("user") || p.Is("tenant")) && proto.Equal(op, &pb.ChangeTrust{Remove: []string{p.Name}})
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
