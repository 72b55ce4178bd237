package access

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// This file hides host names from tenant users, who must reach hosts but should learn nothing from
// their names. They see the aliases h1, h2 and so on, in the order in which the hosts got their
// first keys. Every machine derives that order from its key list.

// Aliases maps host names to the aliases that tenant users see, and back.
type Aliases struct{ to, from map[string]string }

// AliasesOf derives the aliases from the key list.
func AliasesOf(t *pb.Trust) Aliases {
	a := Aliases{map[string]string{}, map[string]string{}}
	for _, id := range t.GetKeys() {
		if name, is := strings.CutPrefix(id.Name, keyring.AnyHost); is && a.to[name] == "" {
			alias := fmt.Sprintf("h%d", len(a.to)+1)
			a.to[name], a.from[alias] = alias, name
		}
	}
	return a
}

// Fields of requests and replies that hold a host name, and text fields that may mention one.
var (
	hostFields = map[protoreflect.Name]bool{"host": true, "holder_host": true, "next_host": true, "crashed_on": true, "place_host": true, "full_on": true, "except_hosts": true,
		"hosts": true, "for_host": true}
	textFields = map[protoreflect.Name]bool{"detail": true, "reason": true, "what": true, "outcome": true, "state": true, "why": true, "error": true, "log": true}
)

// Hide replaces the host names in a reply with their aliases.
func (a Aliases) Hide(m proto.Message) { walk(m.ProtoReflect(), a.to, a.Text) }

// Show replaces the aliases in a request with host names.
func (a Aliases) Show(m proto.Message) { walk(m.ProtoReflect(), a.from, nil) }

func walk(m protoreflect.Message, names map[string]string, text func(string) string) {
	change := func(f protoreflect.FieldDescriptor, s string) string {
		own := f.Name() == "name" && m.Descriptor().FullName() == "cairn.v1.Host"
		switch {
		case (own || hostFields[f.Name()]) && names[s] != "":
			return names[s]
		case text != nil && textFields[f.Name()]:
			return text(s)
		}
		return s
	}
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.IsMap():
		case f.IsList():
			for i, l := 0, v.List(); i < l.Len(); i++ {
				if f.Message() != nil {
					walk(l.Get(i).Message(), names, text)
				} else if f.Kind() == protoreflect.StringKind {
					l.Set(i, protoreflect.ValueOfString(change(f, l.Get(i).String())))
				}
			}
		case f.Message() != nil:
			walk(v.Message(), names, text)
		case f.Kind() == protoreflect.StringKind:
			if s := v.String(); s != "" {
				m.Set(f, protoreflect.ValueOfString(change(f, s)))
			}
		}
		return true
	})
}

// things are the words that precede the name of an object that is not a host.
var things = map[string]bool{"volume": true, "VM": true, "snapshot": true, "tenant": true, "clone": true, "image": true}

// Text replaces the host names in a message with their aliases.
func (a Aliases) Text(s string) string {
	var out strings.Builder
	before := ""
	for len(s) > 0 {
		n := strings.IndexFunc(s, func(r rune) bool { return !inName(r) })
		if n < 0 {
			n = len(s)
		}
		if n == 0 { // separators between words
			n = strings.IndexFunc(s, inName)
			if n < 0 {
				n = len(s)
			}
			out.WriteString(s[:n])
			s = s[n:]
			continue
		}
		word := strings.TrimRight(s[:n], ".")
		if alias := a.to[word]; alias != "" && !things[before] {
			out.WriteString(alias + s[len(word):n])
		} else {
			out.WriteString(s[:n])
		}
		before, s = word, s[n:]
	}
	return out.String()
}

func inName(r rune) bool {
	return r == '-' || r == '_' || r == '.' || '0' <= r && r <= '9' || 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z'
}
