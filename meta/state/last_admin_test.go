package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Both commands were authorized before either was applied.
func TestTwoAdministratorsCannotLockEachOtherOut(t *testing.T) {
	for what, change := range map[string]func(name string) *pb.Command{
		"demotion":   func(name string) *pb.Command { return roleChange("user/"+name, "viewer") },
		"revocation": func(name string) *pb.Command { return revocation(name, false) },
		"removal":    func(name string) *pb.Command { return trustChange(&pb.ChangeTrust{Remove: []string{"user/" + name}}) },
	} {
		for _, c := range []struct {
			format uint32
			owner  string
			force  bool
			want   status.Kind
		}{
			{Format, "user/bob", false, status.Held},
			{Format, "user/bob", true, status.OK},
			{Format, "", false, status.OK},
			{lastAdminFormat - 1, "user/bob", false, status.OK},
		} {
			p := newPeople(t, c.format)
			p.login("user/ann", "admin", "ann")
			p.login("user/bob", "admin", "bob")
			first, second := change("bob"), change("ann")
			first.Owner, second.Owner, second.LastAdmin = "user/ann", c.owner, c.force
			p.want(status.OK, p.run(first))
			if got := p.run(second); got != c.want || (p.key("ann").GetRole() == "admin") != (got == status.Held) {
				t.Errorf("%s with %+v: got %v, and the last key is %v", what, c, got, p.key("ann"))
			}
		}
	}
}

func TestShortTokenDoesNotReplaceTheLastAdministrator(t *testing.T) {
	for seconds, want := range map[int64]status.Kind{5: status.Held, 30 * 86400: status.OK} {
		p := newPeople(t, Format)
		p.login("user/ann", "admin", "ann")
		p.want(status.OK, p.token("user/ann", "ann", "token", seconds))
		logout := revocation("ann", true)
		logout.Owner = "user/ann"
		p.want(want, p.run(logout))
	}
}
