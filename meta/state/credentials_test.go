package state

import (
	"fmt"
	"slices"
	"strconv"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// people is a cluster with a key list. Its keys and token secrets are the hashes of short labels.
type people struct {
	*cluster
	now      int64 // in seconds
	sessions int
}

func newPeople(t *testing.T, format uint32) *people {
	p := &people{cluster: newCluster(t), now: 1000}
	p.raise(format)
	p.ok(trustChange(&pb.ChangeTrust{Mode: TrustRequire}))
	return p
}

func (p *people) want(kind, got status.Kind) {
	p.t.Helper()
	if got != kind {
		p.t.Fatalf("got %v, want %v", got, kind)
	}
}

// run applies a command at the time p.now, in a session of its own.
func (p *people) run(cmd *pb.Command) status.Kind {
	p.sessions++
	open := at(commandOf(&pb.OpenSession{}), p.now*1e9)
	open.Session = fmt.Sprint("people", p.sessions)
	p.raw(open)
	cmd.Session, cmd.Seq = open.Session, 1
	return status.Kind(p.raw(at(cmd, p.now*1e9)).Status)
}

func (p *people) invite(name, role, label string) status.Kind {
	return p.run(&pb.Command{Op: &pb.Command_MakeToken{MakeToken: &pb.MakeToken{Name: name, Role: role, SecretSha256: sumOf(label), Uses: 1, ValidSeconds: 60, KeySeconds: 1e6}}})
}

func (p *people) join(name, label string, local bool) status.Kind {
	return p.run(commandOf(&pb.Housekeeping{Join: &pb.Join{SecretSha256: sumOf(label), Vouched: local, Who: &pb.Identity{Name: name, Key: sumOf(label), Role: "operator"}}}))
}

func (p *people) login(name, role, label string) {
	p.t.Helper()
	p.want(0, p.invite(name, role, label))
	p.want(0, p.join(name, label, false))
}

func (p *people) change(op *pb.KeyChange) status.Kind {
	return p.run(commandOf(&pb.Housekeeping{ChangeKey: op}))
}

func (p *people) token(name, by string, label any, seconds int64) status.Kind {
	return p.change(&pb.KeyChange{Name: name, By: sumOf(by), Add: sumOf(label), ValidSeconds: seconds})
}

func (p *people) key(label any) *pb.Identity { return ValidKey(TrustOf(p.kv), sumOf(label)) }

func (p *people) wantValid(valid bool, labels ...string) {
	p.t.Helper()
	for _, l := range labels {
		if (p.key(l) != nil) != valid {
			p.t.Errorf("key %s: valid is %t", l, !valid)
		}
	}
}

func roleChange(name, role string) *pb.Command {
	return &pb.Command{Op: &pb.Command_SetRole{SetRole: &pb.SetRole{Name: name, Role: role}}}
}

func revocation(label any, keepTokens bool) *pb.Command {
	return &pb.Command{Op: &pb.Command_RevokeKey{RevokeKey: &pb.RevokeKey{Key: sumOf(label), KeepTokens: keepTokens}}}
}

func keyUse(label string, ago int64) *pb.Command {
	return &pb.Command{Op: &pb.Command_RecordKeyUse{RecordKeyUse: &pb.RecordKeyUse{Uses: []*pb.KeyUse{{Key: sumOf(label), AgoSeconds: ago}}}}}
}

func TestNameHasOneRole(t *testing.T) {
	p := newPeople(t, Format)
	p.login("user/ann", "admin", "desk")
	p.login("user/bob", "admin", "bob")
	p.want(0, p.token("user/ann", "desk", "script", 0))
	p.want(0, p.invite("user/ann", "admin", "laptop"))
	stale := one[pb.JoinToken](p.kv, key(tToken, sumOf("laptop")))

	p.want(0, p.run(roleChange("user/ann", "viewer")))
	p.want(0, p.join("user/ann", "laptop", false))
	p.wantRoles(map[string]string{"desk": "viewer", "script": "viewer", "laptop": "viewer", "bob": "admin"})
	p.want(status.Exists, p.invite("user/ann", "operator", "strong"))
	p.want(status.Exists, p.invite("user/ann", AttachRole, "other"))
	stale.SecretSha256 = sumOf("restored") // a metadata backup brings tokens back, but not the key list
	put(p.kv, key(tToken, stale.SecretSha256), stale)
	p.want(status.Permission, p.join("user/ann", "restored", false))

	p.want(status.NotFound, p.run(roleChange("user/cem", "viewer")))
	p.want(status.Invalid, p.run(roleChange("user/ann", "tenant")))
	p.want(status.Invalid, p.run(roleChange("tenant/acme/bob", "admin")))
}

func (p *people) wantRoles(roles map[string]string) {
	p.t.Helper()
	for label, role := range roles {
		if got := p.key(label).GetRole(); got != role {
			p.t.Errorf("key %s has the role %q, want %q", label, got, role)
		}
	}
}

func TestNarrowedKeysNeverGainRights(t *testing.T) {
	const ann = "user/ann"
	p := newPeople(t, CredentialsFormat-1)
	p.login(ann, "admin", "desk")
	p.login(ann, "viewer", "old")
	p.raise(Format)
	for _, role := range []string{"operator", "viewer", AttachRole} {
		p.login(ann, role, role)
	}
	p.want(0, p.token(ann, "viewer", "child", 0))
	p.want(0, p.invite(ann, "viewer", "unused"))
	p.want(0, p.invite(ann, "metrics", "later"))
	for _, role := range []string{"admin", "viewer", "admin"} {
		p.want(0, p.run(roleChange(ann, role)))
	}
	p.want(status.Permission, p.join(ann, "unused", false))
	p.want(0, p.join(ann, "later", false))
	narrowed := map[string]string{"old": "viewer", "operator": "viewer", "viewer": "viewer", "child": "viewer", "later": "metrics", AttachRole: ""}
	p.wantRoles(narrowed)
	p.wantRoles(map[string]string{"desk": "admin"})

	p.want(0, p.run(revocation("desk", false))) // they neither define the name's role, nor follow it
	p.want(0, p.run(roleChange(ann, "admin")))
	p.login(ann, "operator", "new")
	p.wantRoles(narrowed)
}

// A task records only its creator's name.
func TestTaskOfNarrowedKeyIsNoAdministrators(t *testing.T) {
	p := newPeople(t, Format)
	check := func(want bool) {
		t.Helper()
		if a := (&apply{kv: p.kv, now: p.now * 1e9, task: &pb.Task{Creator: "user/ann"}}); a.byAdmin() != want {
			t.Errorf("the task is an administrator's: %t", !want)
		}
	}
	p.login("user/ann", "admin", "desk")
	p.login("user/ann", "viewer", "dashboard")
	check(true)
	p.login("user/ann", "operator", "ci")
	check(false)
	p.want(0, p.run(revocation("ci", false)))
	check(false)
	p.now += revokedKeptNs/1e9 + 1
	check(true)
}

func TestRotationsOfUsersAreBounded(t *testing.T) {
	p := newPeople(t, Format)
	p.login("user/ann", "viewer", "0")
	rotate := func(i int) status.Kind {
		next := strconv.Itoa(i + 1)
		if kind := p.token("user/ann", strconv.Itoa(i), next, 0); kind != 0 {
			return kind
		}
		return p.change(&pb.KeyChange{Name: "user/ann", By: sumOf(next), Keep: sumOf(next)})
	}
	for i := range MaxOwnTokens {
		p.want(0, rotate(i))
	}
	p.want(status.TooBig, rotate(MaxOwnTokens))
	p.now += revokedKeptNs/1e9 + 1
	p.want(0, rotate(MaxOwnTokens))
	if n := len(TrustOf(p.kv).Keys); n != 2 {
		t.Errorf("the list has %d keys", n)
	}
}

func TestTokensEndWithMembersOldKey(t *testing.T) {
	p := newPeople(t, CredentialsFormat-1)
	p.want(0, p.join("user/ann@node", "old", true))
	p.raise(Format)
	p.want(0, p.token("user/ann@node", "old", "script", 0))
	p.want(0, p.run(revocation("old", true)))
	p.wantValid(false, "script")
}

// A user who logged in and was removed after a backup cannot use the same token again.
func TestRestoreRevokesLoginTokens(t *testing.T) {
	for format, want := range map[uint32]status.Kind{CredentialsFormat - 1: 0, Format: status.Permission} {
		p := newPeople(t, format)
		p.want(0, p.invite("user/ann", "admin", "desk"))
		p.kv.Set(restoredKey, put64(0))
		p.want(0, p.run(commandOf(&pb.Housekeeping{Restored: 1})))
		p.want(want, p.join("user/ann", "desk", false))
	}
}

func TestRevokeOneKey(t *testing.T) {
	p := newPeople(t, Format)
	for _, label := range []string{"desk", "laptop", "phone"} {
		p.login("user/ann", "admin", label)
		p.want(0, p.token("user/ann", label, label+" token", 0))
	}
	p.want(0, p.token("user/ann", "laptop token", "second", 0))
	p.want(0, p.token("user/ann", "second", "third", 0))
	p.want(0, p.run(revocation("second", true))) // a thief cannot cut the chain
	p.want(0, p.run(revocation("laptop", false)))
	p.want(0, p.run(revocation("phone", true)))
	p.wantValid(false, "laptop", "laptop token", "second", "third", "phone")
	p.wantValid(true, "desk", "desk token", "phone token")
	p.want(status.NotFound, p.run(revocation("laptop", false)))

	p.ok(trustChange(&pb.ChangeTrust{Add: []*pb.Identity{{Name: "host/h", Key: sumOf("host")}}}))
	p.want(status.NotFound, p.run(revocation("host", false)))
}

// A rotation replaces one key only, and the old key's connections end with the new key.
func TestUserRotatesOneKey(t *testing.T) {
	p := newPeople(t, Format)
	p.login("user/ann", "admin", "desk")
	p.login("user/ann", "admin", "laptop")
	p.want(0, p.token("user/ann", "desk", "script", 0))
	p.want(0, p.token("user/ann", "desk", "next", 0))
	for range 2 {
		p.want(0, p.change(&pb.KeyChange{Name: "user/ann", By: sumOf("next"), Keep: sumOf("next")}))
	}
	p.wantValid(false, "desk")
	p.wantValid(true, "laptop", "script")
	if kind := p.key("next").GetKind(); kind != LoginKey {
		t.Errorf("the rotated key is of kind %q", kind)
	}
	p.want(0, p.run(revocation("next", false)))
	p.wantValid(false, "script")
	if slices.ContainsFunc(TrustOf(p.kv).Keys, func(id *pb.Identity) bool { return id.Replaced }) {
		t.Error("the connections of the revoked key's predecessor stay open")
	}
}

func TestOwnTokensAreBounded(t *testing.T) {
	p := newPeople(t, Format)
	p.login("user/ann", "viewer", "desk")
	until := p.key("desk").UntilUnixNs
	for i, c := range []struct{ seconds, until int64 }{{0, until}, {1 << 62, until}, {60, (p.now + 60) * 1e9}} {
		p.want(0, p.token("user/ann", "desk", i, c.seconds))
		if id := p.key(i); id.UntilUnixNs != c.until || id.Role != "viewer" || id.Kind != TokenKey {
			t.Errorf("a token for %d seconds: %v", c.seconds, id)
		}
	}
	p.want(status.Invalid, p.token("user/ann", "desk", "negative", -1))
	for i := 3; i < MaxOwnTokens; i++ {
		p.want(0, p.token("user/ann", "desk", i, 0))
	}
	p.want(0, p.run(revocation(0, false)))
	p.want(status.TooBig, p.token("user/ann", "desk", "more", 0))
	p.now += revokedKeptNs/1e9 + 1
	p.want(0, p.token("user/ann", "desk", "more", 0))
	if n := len(TrustOf(p.kv).Keys); n != 1+MaxOwnTokens {
		t.Errorf("the list has %d keys", n)
	}
}

func TestMemberCannotUndoRemoval(t *testing.T) {
	p := newPeople(t, Format)
	const name = "user/ann@node"
	p.want(0, p.join(name, "first", true))
	p.want(0, p.token(name, "first", "script", 0))
	p.want(0, p.run(revocation("first", true)))
	p.wantValid(false, "script")
	p.want(0, p.run(trustChange(&pb.ChangeTrust{Remove: []string{name}})))
	p.want(status.Permission, p.join(name, "second", true))
	p.want(0, p.run(roleChange(name, "viewer")))
	p.want(0, p.join(name, "second", true))
	if id := p.key("second"); id.Role != "viewer" || id.Kind != LocalKey {
		t.Errorf("the readmitted member has %v", id)
	}
}

func TestKeyUseLeavesKeyListAlone(t *testing.T) {
	p := newPeople(t, Format)
	p.login("user/ann", "admin", "desk")
	number := TrustOf(p.kv).Number
	for _, cmd := range []*pb.Command{keyUse("desk", 10), keyUse("desk", 500), keyUse("desk", 1<<62), keyUse("unknown", 0)} {
		p.want(0, p.run(cmd))
	}
	if got := Credentials(p.kv, TrustOf(p.kv), ""); len(got) != 1 || got[0].UsedUnixNs != (p.now-10)*1e9 || TrustOf(p.kv).Number != number {
		t.Errorf("credentials %v in list %d, which was %d", got, TrustOf(p.kv).Number, number)
	}
	p.want(0, p.run(revocation("desk", false)))
	p.kv.Scan(keyUseKey(nil), nil, func(k, _ []byte) bool {
		t.Errorf("%q is left", k)
		return true
	})
}

// Until the upgrade is finished, the state must be that of an older node.
func TestCredentialsBeforeTheirFormat(t *testing.T) {
	var sums []uint64
	for _, cmd := range []*pb.Command{{}, roleChange("user/ann", "viewer"), revocation("desk", false), keyUse("desk", 0)} {
		p := newPeople(t, CredentialsFormat-1)
		p.login("user/ann", "admin", "desk")
		p.login("user/ann", "viewer", "laptop")
		p.want(0, p.token("user/ann", "desk", "script", 60))
		p.want(0, p.join("user/bob@node", "bob", true))
		p.ok(trustChange(&pb.ChangeTrust{Remove: []string{"user/bob@node"}}))
		if list := TrustOf(p.kv); len(list.LocalRoles) > 0 || p.key("script").UntilUnixNs != p.key("desk").UntilUnixNs ||
			slices.ContainsFunc(list.Keys, func(id *pb.Identity) bool { return id.Kind != "" || id.CreatedUnixNs != 0 || id.Parent != nil }) {
			t.Fatalf("the list has newer fields: %v", list)
		}
		if p.refused(status.Unsupported, "", cmd); cmd.Op != nil && CheckFormat(p.kv, cmd) == nil {
			t.Errorf("the leader would propose %v", cmd)
		}
		sums = append(sums, HashAll(p.kv))
	}
	if len(slices.Compact(sums)) != 1 {
		t.Error("a node that knows the commands ends in another state than one that does not")
	}
}

func TestJoinWithoutIdentityIsRefused(t *testing.T) {
	p := newPeople(t, Format)
	p.want(status.Invalid, p.run(commandOf(&pb.Housekeeping{Join: &pb.Join{}})))
}

// It may have been used up or revoked after the backup.
func TestRestoreRevokesJoinTokens(t *testing.T) {
	c := newCluster(t)
	c.ok(token("secret", 3600))
	c.restored(7).rejected(joins("new", "secret"), status.Permission, "unknown, revoked or used up")
	c.ok(joins("new", "secret"))
}
