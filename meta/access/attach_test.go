package access

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// A credential that is narrowed to a weaker role must not gain a right.
func TestWeakerRolesHaveNoOtherRights(t *testing.T) {
	for strong, s := range ByName {
		for weak, w := range ByName {
			for call, roles := range rights() {
				if state.Includes(strong, weak) && roles&w != 0 && roles&s == 0 {
					t.Errorf("%s may call %s, but %s may not", weak, call, strong)
				}
			}
		}
		if !state.Includes("admin", strong) {
			t.Errorf("the state machine does not know the role %s", strong)
		}
	}
}

func TestAttachRoleIsLimitedToItsClients(t *testing.T) {
	p := keyring.Peer{Name: "user/worker", Role: "attach"}
	const earlier = "root@a#1-2"
	mine, theirs := OwnedClient(earlier, p.Name), OwnedClient(earlier, "tenant/acme/worker")
	for r, want := range map[*pb.AttachVolumeRequest]bool{
		{Volume: "v", Client: mine}:                   true,
		{Volume: "v", Client: earlier, AfterEpoch: 1}: true,
		{Volume: "v@s"}:                               true,
		{Volume: "v"}:                                 false,
		{Volume: "v", Client: theirs, AfterEpoch: 1}:  false,
		{Volume: "v", Client: mine, Takeover: true}:   false,
		{Volume: "v", Client: mine, Force: true}:      false,
		{Volume: "v", Client: mine, Armed: true}:      false,
	} {
		if err := Check(p, pb.HostControl_AttachVolume_FullMethodName, r); (err == nil) != want {
			t.Errorf("attach %v: %v", r, err)
		}
	}
	for client, want := range map[string]bool{mine: true, earlier: true, theirs: false, "": false} {
		if err := MayDetach(p, &pb.Volume{Client: client}); (err == nil) != want {
			t.Errorf("detach of client %q: %v", client, err)
		}
	}
}

func TestAttachRoleSeesOnlyZonesOfHosts(t *testing.T) {
	rep := &pb.QueryReply{Hosts: []*pb.HostState{{Host: &pb.Host{Labels: map[string]string{"zone": "a", "rack": "7"}}}}}
	HideHosts(keyring.Peer{Name: "user/worker", Role: "attach"}, rep)
	if got := rep.Hosts[0].Host.Labels; len(got) != 1 || got["zone"] != "a" {
		t.Errorf("it sees the labels %v", got)
	}
}

func TestAttachRoleSeesNoOtherUser(t *testing.T) {
	list := &pb.Trust{LocalRoles: map[string]string{"user/ann@a": ""}}
	for _, name := range []string{"meta/m", "host/h", "user/worker", "user/ann", "tenant/acme/bob"} {
		list.Keys = append(list.Keys, &pb.Identity{Name: name})
	}
	got := ListOf(keyring.Peer{Name: "user/worker", Role: "attach"}, list)
	if !slices.EqualFunc(got.Keys, list.Keys[:3], func(a, b *pb.Identity) bool { return a.Name == b.Name }) || got.LocalRoles != nil {
		t.Errorf("it sees %v", got)
	}
}
