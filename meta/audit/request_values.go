// This file extracts from a request the values that it sets.

package audit

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

func setOf(words string) map[string]bool {
	set := map[string]bool{}
	for w := range strings.FieldsSeq(words) {
		set[w] = true
	}
	return set
}

// Numbers and switches are recorded unless they are listed in bookkeeping. Any text could be a secret,
// so it is recorded only if it is listed in publicTexts. Bytes never are.
var (
	publicTexts = setOf(`path serial class domain wrapped_by tags set_tags remove_tags labels hold holds release without route part
		api_addr replace desired next_host disks boot firmware cpu_model restart bridge addrs allow forwards subnets ranges gateways
		order rebalance volumes vms hostname kernel initrd group near apart networks profile timezone machine_type transport severity tls`)
	// withheld lists settings of which only the presence is recorded.
	withheld    = setOf(`append user_data`)
	bookkeeping = setOf(`epoch above_epoch host_epoch next_epoch revision incarnation life runs marks chunks moves found progress
		map_apart predecessor_gone by_admin created_unix_ns since_unix_ns observed platform`)
)

// maxValues bounds the work for one request. More would not fit into a line.
const maxValues = 128

// valuesOf returns the settings of a request, apart from the names that about returns.
func valuesOf(req any) string {
	var values []string
	if _, r := operationOf(req); r != nil {
		collectValues(r, &values)
	}
	slices.Sort(values)
	return strings.Join(slices.Compact(values), " ")
}

func collectValues(r protoreflect.Message, values *[]string) {
	one := func(f protoreflect.FieldDescriptor, name string, kind protoreflect.Kind, v protoreflect.Value) bool {
		switch {
		case kind == protoreflect.MessageKind:
			collectValues(v.Message(), values)
		case withheld[name]:
			*values = append(*values, name+"=(set)")
		case kind == protoreflect.BytesKind, kind == protoreflect.StringKind && !publicTexts[string(f.Name())]:
		case kind != protoreflect.BoolKind && (named[f.Name()] || namedIn[f.FullName()]):
		case f.Enum() != nil && f.Enum().Values().ByNumber(v.Enum()) != nil:
			*values = append(*values, name+"="+strings.ToLower(string(f.Enum().Values().ByNumber(v.Enum()).Name())))
		default:
			*values = append(*values, clip(fmt.Sprintf("%s=%v", name, v.Interface()), nameBytes))
		}
		return len(*values) < maxValues
	}
	r.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch name := string(f.Name()); {
		case bookkeeping[name]:
		case f.IsMap():
			v.Map().Range(func(k protoreflect.MapKey, v protoreflect.Value) bool {
				return one(f, name+"."+k.String(), f.MapValue().Kind(), v)
			})
		case f.IsList():
			for i := range v.List().Len() {
				if !one(f, name, f.Kind(), v.List().Get(i)) {
					break
				}
			}
		default:
			one(f, name, f.Kind(), v)
		}
		return true
	})
}
