// This file keeps the rule that a name has one role, and that its narrowed credentials have weaker
// ones.

package state

import (
	"maps"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// AttachRole is the role of external clients that only attach volumes.
const AttachRole = "attach"

// weakerRoles maps each role of users outside tenants to the roles whose rights it includes.
// Package meta/access defines the rights.
var weakerRoles = map[string][]string{
	"admin":    {"operator", "viewer", "metrics", AttachRole},
	"operator": {"viewer", "metrics", AttachRole},
	"viewer":   {"metrics"},
	"metrics":  nil,
	AttachRole: nil,
}

// Includes reports whether a role has all rights of another.
func Includes(role, other string) bool {
	return role == other || slices.Contains(weakerRoles[role], other)
}

// weakerThanAny reports whether another one of roles includes role.
func weakerThanAny(role string, roles []string) bool {
	return slices.ContainsFunc(roles, func(r string) bool { return r != role && Includes(r, role) })
}

// RoleOfName returns the strongest role of a name's valid keys that are not narrowed or, if there
// are none, of its login tokens. It returns "" if the name has no role.
func RoleOfName(t *pb.Trust, tokens []*pb.JoinToken, name string, now int64) string {
	role := keyRole(t, name, now)
	if role != "" {
		return role
	}
	for _, token := range tokens {
		if token.Name == name && token.UntilUnixNs >= now && (role == "" || Includes(token.Role, role)) {
			role = token.Role
		}
	}
	return role
}

// keyRole is RoleOfName without login tokens. Keys of earlier releases may differ in their role.
func keyRole(t *pb.Trust, name string, now int64) (role string) {
	for _, id := range validKeys(t, name, now) {
		if id.Kind != NarrowedKey && (role == "" || Includes(id.Role, role)) {
			role = id.Role
		}
	}
	return role
}

func validKeys(t *pb.Trust, name string, now int64) (keys []*pb.Identity) {
	for _, id := range t.GetKeys() {
		if id.Name == name && id.RemovedUnixNs == 0 && !overdue(id, now) {
			keys = append(keys, id)
		}
	}
	return keys
}

// isNarrowed reports whether a new key of a name is weaker than the name's role or another of its
// keys.
func (a *apply) isNarrowed(t *pb.Trust, who *pb.Identity) bool {
	roles := []string{RoleOfName(t, Tokens(a.kv), who.Name, a.now)}
	for _, id := range validKeys(t, who.Name, a.now) {
		roles = append(roles, id.Role)
	}
	return weakerThanAny(who.Role, roles)
}

// OtherRole returns the error for a credential with a role that its name does not have.
func OtherRole(listed, has, wanted string) error {
	name := UserName(listed)
	return status.Errorf(status.Exists, "user %s already has the role %s, and a name has one role: use --role %s or another name, or first run `cairn user set %s --role %s`",
		name, has, has, name, wanted)
}

// checkOneRole refuses a login token with rights that its user does not have.
func (a *apply) checkOneRole(op *pb.MakeToken) error {
	if FormatOf(a.kv) < CredentialsFormat || !strings.HasPrefix(op.Name, UserKind) {
		return nil
	}
	if role := RoleOfName(TrustOf(a.kv), Tokens(a.kv), op.Name, a.now); role != "" && !Includes(role, op.Role) {
		return OtherRole(op.Name, role, op.Role)
	}
	return nil
}

func (a *apply) setRole(t *pb.Trust, op *pb.SetRole) (*pb.Result, error) {
	was := RoleOfName(t, Tokens(a.kv), op.Name, a.now)
	_, local := t.LocalRoles[op.Name]
	_, known := weakerRoles[op.Role]
	switch name := UserName(op.Name); {
	case !strings.HasPrefix(op.Name, UserKind):
		return nil, status.Errorf(status.Invalid, "the role of %s cannot be changed: tenant users and machines have fixed roles", name)
	case a.isProviderName(op.Name):
		return nil, errProviderName(op.Name)
	case !known:
		return nil, status.Errorf(status.Invalid, "there is no role %q: valid roles are %s", op.Role, strings.Join(slices.Sorted(maps.Keys(weakerRoles)), ", "))
	case was == "" && !local && len(validKeys(t, op.Name, a.now)) == 0:
		return nil, status.Errorf(status.NotFound, "there is no user %s: `cairn user ls` lists them", name)
	}
	for _, id := range t.Keys {
		if id.Name == op.Name && (id.RemovedUnixNs == 0 || id.Replaced) { // the connections of a rotated key may be open
			a.setKeyRole(id, was, op.Role)
		}
	}
	for _, token := range Tokens(a.kv) {
		switch {
		case token.Name != op.Name:
		case !weakerThanAny(token.Role, []string{was}):
			token.Role = op.Role
			put(a.kv, key(tToken, token.SecretSha256), token)
		case !weakerThanAny(token.Role, []string{op.Role}): // only its weaker role marks a login token as narrowed
			a.kv.Delete(key(tToken, token.SecretSha256))
			a.event("join token %x revoked: it was narrowed to the role %s", token.SecretSha256[:4], token.Role)
		}
	}
	a.setLocalRole(t, op.Name, op.Role)
	t.Number++
	put(a.kv, trustKey, t)
	a.event("%s now has the role %s", op.Name, op.Role)
	return &pb.Result{}, nil
}

// setKeyRole follows the change of a name's role from was to role. A narrowed key never gains a
// right.
func (a *apply) setKeyRole(id *pb.Identity, was, role string) {
	if id.Kind != LocalKey && weakerThanAny(id.Role, []string{was}) { // it may be from an earlier release
		id.Kind = NarrowedKey
	}
	switch {
	case id.Kind != NarrowedKey, Includes(id.Role, role):
		id.Role = role
	case !Includes(role, id.Role):
		id.RemovedUnixNs, id.Replaced = max(1, a.now), false
		a.kv.Delete(keyUseKey(id.Key))
		a.event("credential %s of %s revoked: the role %s does not include %s", KeyID(id.Key), id.Name, role, id.Role)
	}
}

// onlyAdminWrites reports whether a name is an administrator's, and none of its keys is an
// operator's. A narrowed key counts until it leaves the list, because its holder can revoke it.
func (a *apply) onlyAdminWrites(name string) bool {
	t := TrustOf(a.kv)
	return keyRole(t, name, a.now) == "admin" && !slices.ContainsFunc(t.Keys, func(id *pb.Identity) bool {
		return id.Name == name && id.Role == "operator" && (id.RemovedUnixNs == 0 || id.Kind == NarrowedKey && a.now-id.RemovedUnixNs <= revokedKeptNs)
	})
}
