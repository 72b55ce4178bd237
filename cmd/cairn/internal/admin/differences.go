// This file lists how an existing object differs from the request to create it.

package admin

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Differences has one phrase for each setting that is not as requested.
type Differences []string

// Err returns the conflict that names the differences, or nil if there are none.
func (d Differences) Err(what string) error {
	if len(d) == 0 {
		return nil
	}
	return status.Errorf(status.Conflict, "%s already exists with other settings: %s; change it, or choose another name", what, strings.Join(d, "; "))
}

// Compare notes a setting whose values differ.
func (d *Differences) Compare(setting string, has, want any) {
	if a, b := fmt.Sprint(has), fmt.Sprint(want); a != b {
		*d = append(*d, fmt.Sprintf("%s is %s, not %s", setting, cmp.Or(a, "none"), cmp.Or(b, "none")))
	}
}

// Given is compare for a setting that the request may leave open, with a zero value or a nil pointer.
func (d *Differences) Given(setting string, has, want any) {
	if v := reflect.ValueOf(want); !v.IsZero() {
		d.Compare(setting, has, reflect.Indirect(v).Interface())
	}
}

// settingNames has the users' terms for some fields.
var settingNames = map[protoreflect.Name]string{"wrapped_by": "encryption key", "tags": "tag", "labels": "label", "cpus": "vCPU count",
	"replicas": "replica count", "iops_max": "IOPS limit", "iops_min": "IOPS reservation", "url": "location",
	"bytes_per_second_max": "bandwidth limit", "bytes_per_second_min": "bandwidth reservation"}

// Fields compares every field that is set in want with the field of that name in has, so that a new
// setting needs no code here. The order of lists does not matter. They must not hold messages.
func (d *Differences) Fields(prefix string, has, want proto.Message) {
	h, w := has.ProtoReflect(), want.ProtoReflect()
	for i := range w.Descriptor().Fields().Len() {
		f := w.Descriptor().Fields().Get(i)
		same := h.Descriptor().Fields().ByName(f.Name())
		if !w.Has(f) || same == nil {
			continue
		}
		name, isSize := strings.CutSuffix(string(f.Name()), "_bytes")
		name = prefix + cmp.Or(settingNames[f.Name()], strings.ReplaceAll(name, "_", " "))
		switch a, b := h.Get(same), w.Get(f); {
		case f.IsMap():
			from := len(*d)
			for k, v := range b.Map().Range {
				if a.Map().Has(k) {
					d.Compare(name+" "+k.String(), a.Map().Get(k), v)
				} else {
					*d = append(*d, fmt.Sprintf("%s %s is missing", name, k))
				}
			}
			slices.Sort((*d)[from:])
		case f.IsList():
			d.Compare("list of "+name, sortedItems(a.List()), sortedItems(b.List()))
		case f.Message() != nil:
			d.Fields(prefix, a.Message().Interface(), b.Message().Interface())
		case isSize && ids.FormatSize(a.Uint()) != ids.FormatSize(b.Uint()):
			d.Compare(name, ids.FormatSize(a.Uint()), ids.FormatSize(b.Uint()))
		default:
			d.Compare(name, a, b)
		}
	}
}

// Removed notes what has holds and want lacks, which fields cannot see. want is has with a request applied.
func (d *Differences) Removed(has, want proto.Message) {
	w := want.ProtoReflect()
	for f, v := range has.ProtoReflect().Range {
		switch {
		case !w.Has(f), f.IsMap() && v.Map().Len() > w.Get(f).Map().Len():
			*d = append(*d, fmt.Sprintf("%s has a value that the request removes", cmp.Or(settingNames[f.Name()], strings.ReplaceAll(string(f.Name()), "_", " "))))
		case f.Message() != nil && !f.IsMap() && !f.IsList():
			d.Removed(v.Message().Interface(), w.Get(f).Message().Interface())
		}
	}
}

func sortedItems(l protoreflect.List) string {
	var items []string
	for i := range l.Len() {
		items = append(items, l.Get(i).String())
	}
	slices.Sort(items)
	return strings.Join(slices.Compact(items), ",")
}

// Tenant notes an object that belongs to a tenant although the request names none.
func (d *Differences) Tenant(s *Session, has, want string) {
	if want == "" && !s.Meta.ForTenant() {
		d.Compare("tenant", has, want)
	}
}
