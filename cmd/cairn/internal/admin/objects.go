// This file reads the settings of any kind of object, to tell whether it exists and whether it has changed.

package admin

import (
	"context"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
)

// Object names something that operations change. A part of another object is PARENT/PART, and a
// snapshot PARENT@NAME.
type Object struct{ Kind, Name string }

// Fingerprint returns a hash of an object's settings, or errAbsent.
func (s *Session) Fingerprint(ctx context.Context, o Object) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, shortWait)
	defer cancel()
	settings, err := objectKinds[o.Kind].read(ctx, s, o.Name)
	if err != nil {
		return "", err
	}
	return etag.Hash(settings)
}

// IsObjectKind reports whether Fingerprint supports a kind.
func IsObjectKind(kind string) bool { return objectKinds[kind].read != nil }

// objectKinds has the kinds of Object by name. The file of each subject adds its own in init.
var objectKinds = map[string]objectKind{}

type objectKind struct {
	// read returns the whole record, less the fields that change in normal operation, or errAbsent.
	read func(ctx context.Context, s *Session, name string) (any, error)
	// checkGone, if set, refuses if an absent object still exists in another form, which its removal was meant to
	// destroy. permanent says that the removal allows no undelete.
	checkGone func(ctx context.Context, s *Session, absent []string, permanent bool) error
	// parent is the kind of PARENT, for an object that is named PARENT@NAME and shares its lock.
	parent string
}

// withoutFields clears the fields of m, which may be nil, that names lists with blanks between them.
func withoutFields(m proto.Message, names string) proto.Message {
	if r := m.ProtoReflect(); r.IsValid() {
		for _, name := range strings.Fields(names) {
			r.Clear(r.Descriptor().Fields().ByName(protoreflect.Name(name)))
		}
	}
	return m
}
