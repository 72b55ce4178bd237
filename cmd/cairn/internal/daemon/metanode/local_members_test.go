package metanode

import (
	"errors"
	"io"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestFormerMembersLoseTheirKeys(t *testing.T) {
	list := &pb.Trust{}
	var want []*pb.Identity
	for _, c := range []struct {
		name, kind, role string
		revoked          bool
	}{
		{keyring.LocalName("stays"), "local", "operator", false},
		{keyring.LocalName("left"), "local", "viewer", true},
		{keyring.LocalName("left"), "", "operator", true}, // from an earlier release
		{keyring.LocalName("left"), "", "admin", false},
		{keyring.LocalName("left"), "login", "operator", false},
		{keyring.LocalName("deleted"), "local", "operator", true},
		{keyring.LocalName("deleted"), "", "operator", false},
		{keyring.LocalName("unknown"), "local", "operator", false},
		{"user/left@another.machine", "local", "operator", false},
		{"user/left", "", "operator", false},
	} {
		id := &pb.Identity{Name: c.name, Kind: c.kind, Role: c.role, UntilUnixNs: 1}
		if list.Keys = append(list.Keys, id); c.revoked {
			want = append(want, id)
		}
	}
	got, err := formerMembers(list, func(user string) (membership, error) {
		return map[string]membership{"left": notMember, "deleted": noAccount}[user], map[string]error{"unknown": io.EOF}[user]
	})
	if !slices.Equal(got, want) || !errors.Is(err, io.EOF) {
		t.Errorf("revokes %v, want %v: %v", got, want, err)
	}
}

func TestLookUpMember(t *testing.T) {
	for user, want := range map[string]membership{"nobody": notMember, "uid-65534": notMember, "-no-such-user": noAccount} {
		if got, err := lookUpMember(t.Context(), user); got != want || err != nil {
			t.Errorf("%s: %v, want %v: %v", user, got, want, err)
		}
	}
}
