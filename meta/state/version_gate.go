// This file keeps operations and fields from taking effect before their state version. The table of
// commands gives the version of an operation, and an option in the .proto file that of a field
// (proto/pb/version.proto).

package state

import (
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// NeedsFormat returns the first state version that understands all of cmd, apart from the fields
// that an earlier version may ignore.
func NeedsFormat(cmd *pb.Command) uint32 {
	c, op := rowOf(cmd)
	need := c.needsVersion(op)
	eachVersioned(cmd.ProtoReflect(), func(_ protoreflect.Message, f versionedField) { need = max(need, f.needs) })
	return need
}

// CheckFormat refuses a command that some member would not understand.
func CheckFormat(kv KV, cmd *pb.Command) error {
	if need, now := NeedsFormat(cmd), FormatOf(kv); need > now {
		return status.Errorf(status.Unsupported, "this needs state version %d and the cluster uses %d: upgrade every machine, then run `cairn upgrade finish`", need, now)
	}
	return nil
}

// asUnderstood returns cmd as a binary decodes it that knows only the state version in use, or the
// one that cmd puts in use. CheckFormat cannot replace this, because an older leader logs whatever
// it does not know.
//
// A newer operation is missing, and newer fields are unknown fields. They are not dropped, because
// an older node keeps the unknown fields of a message that it stores. Such a field is visible when
// the message is read again, so code that acts on stored fields must check the version itself.
func asUnderstood(kv KV, cmd *pb.Command) *pb.Command {
	version := max(FormatOf(kv), cmd.GetHousekeeping().GetFormat())
	if version >= Format {
		return cmd
	}
	cmd = proto.CloneOf(cmd)
	if c, _ := rowOf(cmd); c.firstVersion() > version {
		cmd.Op = nil
	}
	eachVersioned(cmd.ProtoReflect(), func(m protoreflect.Message, f versionedField) {
		if f.since > version {
			alone := m.New()
			alone.Set(f.field, m.Get(f.field))
			m.Clear(f.field)
			m.SetUnknown(append(encode(alone.Interface()), m.GetUnknown()...))
		}
	})
	return cmd
}

// A versionedField has a version, or holds messages, whose fields may have one.
type versionedField struct {
	field protoreflect.FieldDescriptor
	since uint32 // before this version the field has no effect
	needs uint32 // before this version it is refused; needs ≤ since
}

// versionedFields lists those fields for each message within pb.Command, by descending number.
// Operations are not listed, because finding the one that is set is faster than trying each.
var versionedFields = sync.OnceValue(func() map[protoreflect.MessageDescriptor][]versionedField {
	all := map[protoreflect.MessageDescriptor][]versionedField{}
	var add func(protoreflect.MessageDescriptor)
	add = func(m protoreflect.MessageDescriptor) {
		if _, seen := all[m]; seen || m == nil {
			return
		}
		all[m] = nil
		for i := range m.Fields().Len() {
			f := m.Fields().Get(i)
			add(f.Message())
			needs := proto.GetExtension(f.Options(), pb.E_NeedsVersion).(uint32)
			since := max(needs, proto.GetExtension(f.Options(), pb.E_IgnoredBefore).(uint32))
			if f.ContainingOneof() != operations() && (since > 0 || f.Message() != nil) {
				all[m] = append(all[m], versionedField{f, since, needs})
			}
		}
		slices.SortFunc(all[m], func(a, b versionedField) int { return int(b.field.Number() - a.field.Number()) })
	}
	add((&pb.Command{}).ProtoReflect().Descriptor())
	return all
})

// eachVersioned calls visit for each versionedField that is set in m or in a message within it.
// visit may clear the field.
func eachVersioned(m protoreflect.Message, visit func(protoreflect.Message, versionedField)) {
	if m.Descriptor() == operations().Parent() {
		if op := m.WhichOneof(operations()); op != nil {
			eachVersioned(m.Get(op).Message(), visit)
		}
	}
	for _, f := range versionedFields()[m.Descriptor()] {
		if !m.Has(f.field) {
			continue
		}
		switch visit(m, f); {
		case len(versionedFields()[f.field.Message()]) == 0:
		case f.field.IsMap():
			for _, v := range m.Get(f.field).Map().Range {
				eachVersioned(v.Message(), visit)
			}
		case f.field.IsList():
			list := m.Get(f.field).List()
			for i := range list.Len() {
				eachVersioned(list.Get(i).Message(), visit)
			}
		default:
			eachVersioned(m.Get(f.field).Message(), visit)
		}
	}
}
