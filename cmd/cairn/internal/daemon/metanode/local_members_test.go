package metanode

import (
	"errors"
	"io"
	"slices"
	"testing"
	"time"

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
		{keyring.LocalName("boss"), "", "admin", false},
		{keyring.LocalName("boss"), "", "operator", false},
		{keyring.LocalName("root"), "", "operator", false},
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
	list.Keys = append(list.Keys, &pb.Identity{Name: keyring.LocalName("service"), Role: "operator", UntilUnixNs: time.Now().AddDate(10, 0, 0).UnixNano()})
	got, err := formerMembers(list, func(user string) (membership, error) {
		return map[string]membership{"left": notMember, "boss": notMember, "root": notMember, "service": notMember, "deleted": noAccount}[user], map[string]error{"unknown": io.EOF}[user]
	})
	if !slices.Equal(got, want) || !errors.Is(err, io.EOF) {
		t.Errorf("revokes %v, want %v: %v", got, want, err)
	}
}

func TestOutageOfDirectoryRevokesNothing(t *testing.T) {
	missing, start := missingAccounts{}, time.Now()
	for i, c := range []struct {
		after      time.Duration
		says, want membership
		listed     bool
	}{
		{0, noAccount, member, true},
		{outageLasts - 1, noAccount, member, true},
		{outageLasts, member, member, true},
		{2 * outageLasts, noAccount, member, true}, // another outage
		{2 * outageLasts, noAccount, noAccount, false},
		{3 * outageLasts, noAccount, noAccount, true},
		{3 * outageLasts, notMember, notMember, true},
	} {
		if got := missing.excuse("ann", c.says, start.Add(c.after), func() bool { return c.listed }); got != c.want {
			t.Errorf("step %d: %v, want %v", i, got, c.want)
		}
	}
}

func TestLookUpMember(t *testing.T) {
	for user, want := range map[string]membership{"nobody": notMember, "uid-65534": notMember, "-no-such-user": noAccount} {
		if got, err := lookUpMember(t.Context(), user); got != want || err != nil {
			t.Errorf("%s: %v, want %v: %v", user, got, want, err)
		}
	}
}
