// This file reads from the options of the .proto files who may make each call.

package access

import (
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/cairnstore/cairn/proto/pb"
)

// rights maps each RPC, followed by its command or query if it has one, to the roles that may call
// it. A call without an option has no entry.
var rights = sync.OnceValue(func() rightsTable {
	table := rightsTable{}
	protoregistry.GlobalFiles.RangeFilesByPackage("cairn.v1", func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			table.addService(f.Services().Get(i))
		}
		return true
	})
	return table
})

type rightsTable map[string]Role

func (t rightsTable) addService(s protoreflect.ServiceDescriptor) {
	for i := range s.Methods().Len() {
		m := s.Methods().Get(i)
		name := string(s.Name() + "/" + m.Name())
		if name != "Meta/Do" && name != "Meta/Query" {
			t.add(name, m, pb.E_AllowCall)
			continue
		}
		for j := range m.Input().Fields().Len() {
			f := m.Input().Fields().Get(j)
			t.add(name+"/"+string(f.Name()), f, pb.E_Allow)
		}
	}
}

func (t rightsTable) add(name string, d protoreflect.Descriptor, option protoreflect.ExtensionType) {
	if !proto.HasExtension(d.Options(), option) {
		return
	}
	var roles Role
	for _, role := range proto.GetExtension(d.Options(), option).(*pb.Callers).Roles {
		roles |= byOption[role]
	}
	t[name] = roles
}

var byOption = map[pb.Callers_Role]Role{
	pb.Callers_HOST: Host, pb.Callers_VIEWER: Viewer, pb.Callers_OPERATOR: Operator, pb.Callers_ADMIN: Admin,
	pb.Callers_METRICS: Metrics, pb.Callers_TENANT: Tenant, pb.Callers_NODE: Node, pb.Callers_ATTACH: Attach,
}
