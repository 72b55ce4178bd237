// This file derives further commands from a recorded one.

package differential

import (
	"reflect"
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairnstore/cairn/proto/pb"
)

var (
	command    = (&pb.Command{}).ProtoReflect().Descriptor()
	operations = command.Oneofs().ByName("op")
)

// kindOf returns the name of a command's operation, or "".
func kindOf(cmd *pb.Command) string {
	if op := cmd.ProtoReflect().WhichOneof(operations); op != nil {
		return string(op.Name())
	}
	return ""
}

// nameOf returns a name such as "Attach.borrow".
func nameOf(f protoreflect.FieldDescriptor) string {
	return string(f.Parent().Name() + "." + f.Name())
}

// nonZero returns a value of the same type as zero. A message stays empty.
func nonZero(zero protoreflect.Value) protoreflect.Value {
	for _, v := range []any{true, "x", []byte("x"), uint32(1), uint64(1), int32(1), int64(1), float32(1), float64(1), protoreflect.EnumNumber(1)} {
		if reflect.TypeOf(v) == reflect.TypeOf(zero.Interface()) {
			return protoreflect.ValueOf(v)
		}
	}
	return zero
}

// vary sets each absent field of m and of the messages in it, one at a time, and calls visit while
// it is set. outer lists the types of the enclosing messages, which ends a recursion.
func vary(m protoreflect.Message, visit func(protoreflect.FieldDescriptor), outer ...protoreflect.MessageDescriptor) {
	if slices.Contains(outer, m.Descriptor()) {
		return
	}
	for i := range m.Descriptor().Fields().Len() {
		f := m.Descriptor().Fields().Get(i)
		absent := !m.Has(f)
		if absent {
			if o := f.ContainingOneof(); o != nil && m.WhichOneof(o) != nil {
				continue
			}
			fill(m, f)
			visit(f)
		}
		switch {
		case f.Message() == nil || f.IsMap():
		case f.IsList():
			vary(m.Get(f).List().Get(0).Message(), visit, append(outer, m.Descriptor())...)
		default:
			vary(m.Get(f).Message(), visit, append(outer, m.Descriptor())...)
		}
		if absent {
			m.Clear(f)
		}
	}
}

func fill(m protoreflect.Message, f protoreflect.FieldDescriptor) {
	switch {
	case f.IsMap():
		entries := m.Mutable(f).Map()
		entries.Set(nonZero(f.MapKey().Default()).MapKey(), nonZero(entries.NewValue()))
	case f.IsList():
		list := m.Mutable(f).List()
		list.Append(nonZero(list.NewElement()))
	default:
		m.Set(f, nonZero(m.NewField(f)))
	}
}
