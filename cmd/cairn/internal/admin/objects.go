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

// Fingerprint returns a hash of an object's settings, or ErrAbsent.
func (s *Session) Fingerprint(ctx context.Context, o Object) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, ShortWait)
	defer cancel()
	settings, err := ObjectKinds[o.Kind].Read(ctx, s, o.Name)
	if err != nil {
		return "", err
	}
	return etag.Hash(settings)
}

// ObjectKinds has the kinds of Object by name. The file of each subject adds its own in init.
var ObjectKinds = map[string]ObjectKind{}

type ObjectKind struct {
	// Read returns the whole record, less the fields that change in normal operation, or ErrAbsent.
	Read func(ctx context.Context, s *Session, name string) (any, error)
	// CheckGone, if set, refuses if an absent object still exists in another form, which its removal was meant to
	// destroy. permanent says that the removal allows no undelete.
	CheckGone func(ctx context.Context, s *Session, absent []string, permanent bool) error
	// Parent is the kind of PARENT, for an object that is named PARENT@NAME and shares its lock.
	Parent string
}

// WithoutFields clears the fields of m, which may be nil, that names lists with blanks between them.
func WithoutFields(m proto.Message, names string) proto.Message {
	if r := m.ProtoReflect(); r.IsValid() {
		for name := range strings.FieldsSeq(names) {
			r.Clear(r.Descriptor().Fields().ByName(protoreflect.Name(name)))
		}
	}
	return m
}
