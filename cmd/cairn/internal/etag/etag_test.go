package etag

import (
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestTagFollowsIdentityAndSettingsOnly(t *testing.T) {
	seen := Of(&pb.Volume{Id: 1, Name: "db", SizeBytes: 2})
	busy := &pb.Volume{Id: 1, Name: "db", SizeBytes: 2, Revision: 9, HolderHost: "host-1"}
	if Of(busy) != seen || busy.Revision != 9 {
		t.Errorf("an attach has changed the tag, or the tag has changed %v", busy)
	}
	for _, other := range []*pb.Volume{{Id: 2, Name: "db", SizeBytes: 2}, {Id: 1, Name: "db", SizeBytes: 5}} {
		if Of(other) == seen {
			t.Errorf("%v has the same tag", other)
		}
	}
}

func TestVolatileFieldsExist(t *testing.T) {
	for _, m := range []protoreflect.ProtoMessage{&pb.Volume{}, &pb.Layer{}, &pb.VM{}, &pb.ProtectionPolicy{}, &pb.Repository{}, &pb.Tenant{}, &pb.Host{}, &pb.Store{}} {
		d := m.ProtoReflect().Descriptor()
		for _, name := range volatile[d.Name()] {
			if d.Fields().ByName(protoreflect.Name(name)) == nil {
				t.Errorf("%s has no field %s", d.Name(), name)
			}
		}
	}
}
