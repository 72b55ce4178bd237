package access

import (
	"testing"

	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// names returns the table key of every RPC, command and query.
func names() (out []string) {
	oneof := func(call string, m protoreflect.Message) {
		for i := range m.Descriptor().Oneofs().Len() {
			o := m.Descriptor().Oneofs().Get(i)
			for j := range o.Fields().Len() {
				if !o.IsSynthetic() {
					out = append(out, call+"/"+string(o.Fields().Get(j).Name()))
				}
			}
		}
	}
	for _, f := range []protoreflect.FileDescriptor{pb.File_proto_pb_meta_proto, pb.File_proto_pb_host_proto, pb.File_proto_pb_guard_proto, pb.File_proto_pb_notify_proto} {
		for i := range f.Services().Len() {
			s := f.Services().Get(i)
			for j := range s.Methods().Len() {
				switch name := string(s.Name()) + "/" + string(s.Methods().Get(j).Name()); name {
				case "Meta/Do":
					oneof(name, (&pb.Command{}).ProtoReflect())
				case "Meta/Query":
					oneof(name, (&pb.QueryRequest{}).ProtoReflect())
				case "Meta/Parts": // same as Query
				default:
					out = append(out, name)
				}
			}
		}
	}
	return out
}

// Every RPC, command and query says who may use it, and nothing else does.
func TestRightsTableIsComplete(t *testing.T) {
	there := map[string]bool{}
	for _, n := range names() {
		there[n] = true
		if _, ok := rights()[n]; !ok {
			t.Errorf("%s needs an option of proto/pb/rights.proto", n)
		}
	}
	for n := range rights() {
		if !there[n] {
			t.Errorf("%s is no call", n)
		}
	}
}

func TestCommandWithoutOptionIsAllowedToNobody(t *testing.T) {
	file := protodesc.ToFileDescriptorProto(pb.File_proto_pb_meta_proto)
	for _, m := range file.MessageType {
		for _, f := range m.Field {
			if m.GetName() == "Command" && f.GetName() == "note" {
				f.Options = nil
			}
		}
	}
	stripped, err := protodesc.NewFile(file, protoregistry.GlobalFiles)
	if err != nil {
		t.Fatal(err)
	}
	table, original := rightsTable{}, rights
	table.addService(stripped.Services().ByName("Meta"))
	rights = func() rightsTable { return table }
	t.Cleanup(func() { rights = original })

	callers := []keyring.Peer{{Anybody: true}, {Name: "meta/m"}, {Name: "host/h"}, {Name: "local/root", Role: "admin"}, {Name: "tenant/acme/a", Role: "tenant"}}
	for role := range ByName {
		callers = append(callers, keyring.Peer{Name: "user/" + role, Role: role})
	}
	for _, p := range callers {
		if err := Check(p, pb.Meta_Do_FullMethodName, &pb.Command{Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}}); err != nil {
			t.Errorf("%q may not open a session: %v", p.Name, err)
		}
		if err := Check(p, pb.Meta_Do_FullMethodName, &pb.Command{Op: &pb.Command_Note{Note: &pb.Note{}}}); status.Of(err) != status.Permission {
			t.Errorf("%q gets %v for the command without the option", p.Name, err)
		}
	}
}

func TestCheckEnforcesRoles(t *testing.T) {
	peer := func(name, role string) keyring.Peer { return keyring.Peer{Name: name, Role: role, Key: keyring.Key{1}} }
	attach := func(host string) *pb.Command {
		return &pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Host: host}}}
	}
	remove := &pb.Command{Op: &pb.Command_RemoveHost{RemoveHost: &pb.RemoveHost{Host: "h"}}}
	create := &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v"}}}
	volumes := &pb.QueryRequest{Q: &pb.QueryRequest_Volumes{Volumes: true}}
	plan := func(carryOut bool) *pb.QueryRequest {
		return &pb.QueryRequest{Q: &pb.QueryRequest_Place{Place: &pb.PlaceQuestion{Rebalance: true, CarryOut: carryOut}}}
	}
	const do, query, host = "/cairn.v1.Meta/Do", "/cairn.v1.Meta/Query", "/cairn.v1.HostControl/"
	for _, c := range []struct {
		who    keyring.Peer
		method string
		req    any
		may    bool
	}{
		{peer("host/host-1", ""), do, attach("host-1"), true},
		{peer("host/host-1", ""), do, attach("host-2"), false},
		{peer("host/host-1", ""), "/cairn.v1.Meta/Renew", &pb.RenewRequest{Host: "host-2"}, false},
		{peer("host/host-1", ""), do, create, false},
		{peer("host/host-1", ""), host + "DetachVolume", &pb.DetachVolumeRequest{}, false},
		{peer("meta/meta-1", ""), host + "DetachVolume", &pb.DetachVolumeRequest{}, true},
		{peer("user/ann", "viewer"), query, volumes, true},
		{peer("user/ann", "viewer"), do, create, false},
		{peer("user/ann", "viewer"), do, &pb.Command{Op: &pb.Command_ChangeTrust{ChangeTrust: &pb.ChangeTrust{Remove: []string{"user/ann"}}}}, false},
		{peer("user/ann", "viewer"), query, plan(false), true},
		{peer("user/ann", "viewer"), query, plan(true), false}, // it moves VMs and data
		{peer("user/ann", "operator"), "/cairn.v1.Meta/Parts", plan(true), true},
		{peer("user/ann", "operator"), do, create, true},
		{peer("user/ann", "operator"), do, remove, false},
		{peer("user/ann", "admin"), do, remove, true},
		{peer("user/ann", "admin"), do, attach("host-1"), false},
		{peer("user/ann", "king"), query, volumes, false},
		{peer("tenant/acme/bob", "tenant"), query, volumes, true}, // restricted further in meta/state/tenant_authorization.go
		{peer("tenant/acme/bob", "admin"), do, remove, false},
		{peer("tenant//bob", "tenant"), query, volumes, false}, // an empty tenant would be unrestricted
		{peer("tenant/acme", "tenant"), query, volumes, false},
		{peer("", ""), query, volumes, false},
		{peer("", ""), "/cairn.v1.Meta/NotThere", nil, false},
		{keyring.Peer{Anybody: true}, do, remove, true}, // authentication is disabled
		{keyring.Peer{Anybody: true}, do, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{}}}, false},
		{keyring.Peer{Name: "local/root", Role: "admin"}, do, attach("host-1"), true},
	} {
		if err := Check(c.who, c.method, c.req); (err == nil) != c.may {
			t.Errorf("%s, %s %v: %v", c.who.Name, c.method, c.req, err)
		}
	}
}

// Root using a metadata node's key appears in the event log under its own name, not the node's.
// Other callers appear under their name in the key list.
func TestWhoNamesCallerForEventLog(t *testing.T) {
	for name, want := range map[string]string{"meta/meta-1": "root@vm", "user/ann": "ann", "host/host-1": "host-1"} {
		if got := Who(keyring.Peer{Name: name, Key: keyring.Key{1}}, "root@vm"); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
}

// Every role that could not stop the cluster anyway has a rate limit, including roles added later.
func TestRateLimitExemptsOnlyAdminsAndNodes(t *testing.T) {
	peers := []keyring.Peer{{}, {Name: "host/h"}, {Name: "meta/m"}, {Name: "tenant/acme/bob", Role: "admin"}}
	for role := range ByName {
		peers = append(peers, keyring.Peer{Name: "user/ann", Role: role}, keyring.Peer{Name: "local/ann", Role: role})
	}
	for _, p := range peers {
		if class := p.Owner("").Class; (RoleOf(p)&Admin != 0) != (class == share.Admin) {
			t.Errorf("%s with role %q has class %d", p.Name, p.Role, class)
		}
	}
}
