package state

import (
	"strconv"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func (p *people) signOn(user, role, tenant, label string) status.Kind {
	return p.run(commandOf(&pb.SignOn{Key: sumOf(label), User: user, Role: role, Tenant: tenant, ValidSeconds: 7200, Node: "m1"}))
}

func TestSignOnIsApartFromLocalUsers(t *testing.T) {
	p := newPeople(t, 7)
	p.login("user/ann", "admin", "local")
	p.login("user/sso:early", "admin", "early")
	p.want(0, p.invite("user/sso:invited", "admin", "invited"))
	p.raise(8)
	p.want(0, p.signOn("ann", "viewer", "", "a"))
	if id := p.key("a"); id.Name != "user/sso:ann" || id.Role != "viewer" || id.Node != "m1" || p.key("local").Role != "admin" {
		t.Errorf("the keys are %v and %v", id, p.key("local"))
	}
	p.want(status.Exists, p.signOn("early", "viewer", "", "b"))
	p.want(0, p.run(commandOf(&pb.SetRole{Name: "user/sso:early", Role: "viewer"})))
	p.want(0, p.invite("user/sso:early", "viewer", "again"))
	p.want(status.Exists, p.signOn("invited", "viewer", "", "b"))
	p.want(status.Invalid, p.invite("user/sso:ann", "viewer", "b"))
	p.want(status.Invalid, p.run(commandOf(&pb.SetRole{Name: "user/sso:ann", Role: "admin"})))
}

func TestSignOnRefusals(t *testing.T) {
	p := newPeople(t, 8)
	for _, user := range []string{"", "acme/ann", "ann\n", "a b", "änn", strings.Repeat("a", 120)} {
		p.want(status.Invalid, p.signOn(user, "viewer", "", "a"))
	}
	p.want(status.Invalid, p.signOn("ann", "", "", "a"))
	p.want(status.Invalid, p.signOn("ann", "admin", "acme", "a"))
	p.want(status.NotFound, p.signOn("ann", "", "acme", "a"))
	p.want(status.Invalid, p.run(commandOf(&pb.SignOn{Key: sumOf("a"), User: "ann", Role: "admin"})))
	p.wantValid(false, "a")
}

func TestSignOnKeysEnd(t *testing.T) {
	p := newPeople(t, 8)
	p.want(0, p.signOn("joann", "admin", "", "other"))
	p.want(0, p.signOn("ann", "admin", "", "admin"))
	for i := 1; i < maxOwnSignOns; i++ {
		p.want(0, p.signOn("ann", "viewer", "", strconv.Itoa(i)))
		p.wantValid(false, "admin", strconv.Itoa(i-maxValidSignOns))
		p.wantValid(true, "other", strconv.Itoa(max(1, i-maxValidSignOns+1)))
	}
	p.want(status.TooBig, p.signOn("ann", "viewer", "", "last"))
	p.now += 3601
	p.want(0, p.signOn("ann", "viewer", "", "last"))
	p.now += 3600
	p.want(0, p.run(commandOf(&pb.Housekeeping{CloseKeys: true})))
	p.wantValid(false, "other")
	p.wantValid(true, "last")
}

func TestSignOnUserIsAnAccount(t *testing.T) {
	signOn := func(p *people, account, user, role, label string) {
		p.want(0, p.run(commandOf(&pb.SignOn{Key: sumOf(label), User: user, Account: account, Role: role, ValidSeconds: 7200})))
	}
	p := newPeople(t, 8)
	signOn(p, "1", "ann", "admin", "early")
	if id := p.key("early"); id.Account != "" {
		t.Errorf("state version 8 has stored %v", id)
	}
	p.raise(9)
	signOn(p, "1", "ann", "admin", "first")
	p.wantValid(true, "early")
	signOn(p, "2", "ann", "viewer", "namesake")
	signOn(p, "1", "ann", "admin", "second")
	p.wantValid(true, "first", "namesake")
	if first, other := p.key("second").Name, p.key("namesake").Name; first != "user/sso:ann" || other != "user/sso:ann~2" {
		t.Errorf("the names are %s and %s", first, other)
	}
	signOn(p, "1", "renamed", "viewer", "third")
	p.wantValid(false, "first", "second")
	signOn(p, "2", "ann", "viewer", "again")
	p.wantValid(true, "namesake")
	p.want(status.Invalid, p.run(commandOf(&pb.SignOn{Key: sumOf("x"), User: "a b", Account: "3", Role: "admin", ValidSeconds: 1})))
}
