// This file extracts from a request what an entry says about it.

package audit

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// about returns a request's command or query, and the names of the objects in it. It never includes
// secrets.
func about(req any) (what, of string) {
	what, r := operationOf(req)
	if r == nil {
		return "", ""
	}
	var names []string
	collect(r, &names)
	slices.Sort(names) // fields are visited in no particular order
	return what, strings.Join(names, " ")
}

// operationOf returns a request's command or query, and the message with its arguments, or nil.
func operationOf(req any) (what string, r protoreflect.Message) {
	m, ok := req.(proto.Message)
	if !ok {
		return "", nil
	}
	r = m.ProtoReflect()
	for _, name := range []protoreflect.Name{"op", "q"} { // the oneofs of a command and of a query
		if o := m.ProtoReflect().Descriptor().Oneofs().ByName(name); o != nil {
			set := r.WhichOneof(o)
			if set == nil {
				return "", nil
			}
			if what = string(set.Name()); set.Message() != nil {
				r = r.Get(set).Message()
			}
		}
	}
	return what, r
}

// named lists the fields that name objects or contain such fields, as in RegisterHost{host:
// Host{name: …}}.
var named = map[protoreflect.Name]bool{
	"volume": true, "volume_id": true, "snapshot": true, "name": true, "names": true, "host": true, "hosts": true, "store": true,
	"vm": true, "disk": true, "nic": true, "network": true, "tenant": true, "to": true, "from": true,
	"like": true, "cuts": true, "changes": true, "add": true, "remove": true, "role": true, "mode": true,
	"repository": true, "policy": true, "operation": true, "tenants": true,
}

// namedIn lists further such fields, whose names mean something else in other messages.
var namedIn = map[protoreflect.FullName]bool{
	"cairn.v1.CreateTask.task": true, "cairn.v1.Task.kind": true, "cairn.v1.Task.summary": true, "cairn.v1.Task.scope": true,
	"cairn.v1.TaskScope.read_volumes": true, "cairn.v1.TaskScope.write_volumes": true, "cairn.v1.CancelTask.id": true,
	"cairn.v1.RevokeKey.key": true, "cairn.v1.PermitKeyRequest.key": true, "cairn.v1.RevokeToken.secret_sha256": true,
	"cairn.v1.SignOn.key": true, "cairn.v1.SignOn.user": true, "cairn.v1.SignOn.group": true,
	"cairn.v1.PutNotifyTarget.target": true, "cairn.v1.SealSecretsRequest.target": true, "cairn.v1.NotifyTarget.server": true,
}

func collect(r protoreflect.Message, names *[]string) {
	one := func(f protoreflect.FieldDescriptor, v protoreflect.Value) {
		switch f.Kind() {
		case protoreflect.MessageKind:
			collect(v.Message(), names)
		case protoreflect.BytesKind: // a store's id, a public key or a hash, abbreviated as commands print it
			size := 4
			if f.Name() == "key" {
				size = 6
			}
			*names = append(*names, fmt.Sprintf("%s=%.*x", f.Name(), size, v.Bytes()))
		default:
			*names = append(*names, string(f.Name())+"="+clip(v.String(), nameBytes)) // so that one value cannot displace the others
		}
	}
	r.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case !named[f.Name()] && !namedIn[f.FullName()] || f.IsMap() || f.Kind() == protoreflect.BoolKind:
		case f.IsList():
			for i := range v.List().Len() {
				one(f, v.List().Get(i))
			}
		default:
			one(f, v)
		}
		return true
	})
}
