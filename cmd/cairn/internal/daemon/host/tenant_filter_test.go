package host

import (
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Every host RPC that tenant users may call, except HostStatus, names a volume, a VM or a repository
// whose tenant can be looked up first. Every reply can carry a refusal.
func TestTenantRPCsNameVolumeOrVM(t *testing.T) {
	bob := keyring.Peer{Name: "tenant/acme/bob", Key: keyring.Key{1}}
	calls := pb.File_proto_pb_host_proto.Services().ByName("HostControl").Methods()
	may := 0
	for i := range calls.Len() {
		m := calls.Get(i)
		kind, err := protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName())
		if err != nil {
			t.Fatal(err)
		}
		req := kind.New().Interface()
		if access.Check(bob, "/cairn.v1.HostControl/"+string(m.Name()), req) != nil {
			continue
		}
		may++
		_, volume := req.(interface{ GetVolume() string })
		_, byID := req.(*pb.RecordVolumeRequest)
		_, vm := req.(interface{ GetVm() string })
		_, repository := req.(*pb.RepositoryCall)
		if _, all := req.(*pb.HostStatusRequest); !volume && !byID && !vm && !repository && !all {
			t.Errorf("%s names no volume, VM or repository", m.Name())
		}
		rep, err := refused(string(m.FullName().Parent())+"/"+string(m.Name()), status.NotFound)
		if err != nil {
			t.Fatal(err)
		}
		if got := rep.ProtoReflect().Get(m.Output().Fields().ByName("status")); !got.Equal(protoreflect.ValueOfUint32(uint32(status.NotFound))) {
			t.Errorf("%s: refused with status %v", m.Name(), got)
		}
	}
	if may < 15 {
		t.Errorf("a tenant's people may ask hosts for %d things", may)
	}
}
