package access

import (
	"testing"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestSignOnUserGrantsNoAccess(t *testing.T) {
	local, provided := keyring.Peer{Name: "user/sso:early", Role: "admin"}, keyring.Peer{Name: "user/sso:ann", Role: "admin", SignedOn: true}
	trust := func(op *pb.ChangeTrust) *pb.Command { return &pb.Command{Op: &pb.Command_ChangeTrust{ChangeTrust: op}} }
	for cmd, allowed := range map[*pb.Command]bool{
		{Op: &pb.Command_MakeToken{MakeToken: &pb.MakeToken{}}}: false,
		{Op: &pb.Command_SetRole{SetRole: &pb.SetRole{}}}:       false,
		{Op: &pb.Command_RevokeKey{RevokeKey: &pb.RevokeKey{}}}: true,
		trust(&pb.ChangeTrust{Add: []*pb.Identity{{}}}):         false,
		trust(&pb.ChangeTrust{Mode: "accept"}):                  false,
		trust(&pb.ChangeTrust{Mode: "require"}):                 true,
		trust(&pb.ChangeTrust{Remove: []string{"user/bob"}}):    true,
	} {
		if err := Check(provided, "/cairn.v1.Meta/Do", cmd); (err == nil) != allowed || Check(local, "/cairn.v1.Meta/Do", cmd) != nil {
			t.Errorf("%v: %v", cmd, err)
		}
	}
	for _, p := range []keyring.Peer{provided, {Name: "tenant/acme/sso:bob", Role: "tenant", SignedOn: true}} {
		if Check(p, "/cairn.v1.Meta/ChangeKey", &pb.ChangeKeyRequest{}) == nil {
			t.Errorf("%s can add a key", p.Name)
		}
	}
}
