// This file enrols the users of an identity provider. Each of their console sessions has a
// short-lived key, which a metadata node holds (ADR 108 in docs/dev/adr).

package state

import (
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/netplane/signon"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	signOnFormat = 8

	maxValidSignOns = 8 // of one user; a further one revokes the oldest
	// These limits count revoked keys for signOnKeptNs, so they also limit how often the list changes.
	maxOwnSignOns = 32
	maxSignOns    = 4096
	signOnKeptNs  = int64(time.Hour)
)

func (a *apply) signOn(t *pb.Trust, op *pb.SignOn) (*pb.Result, error) {
	id, err := a.signOnIdentity(t, op)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(validKeys(t, id.Name, a.now), func(o *pb.Identity) bool { return o.Kind != signon.KeyKind }) ||
		RoleOfName(nil, Tokens(a.kv), id.Name, a.now) != "" {
		return nil, status.Errorf(status.Exists, "a local user is already named %s: an administrator must remove that user with `cairn user rm`", UserName(id.Name))
	}
	if hasKey(a.kv, id.Name, id.Key) {
		return &pb.Result{}, nil
	}
	earlier, err := a.makeRoomForSignOn(t, op)
	if err != nil {
		return nil, err
	}
	if err := a.addIdentity(t, id); err != nil {
		return nil, err
	}
	for i, old := range earlier { // a user has one role and one tenant: those of the latest login
		if old.Name != id.Name || old.Role != id.Role || len(earlier)-i >= maxValidSignOns {
			old.RemovedUnixNs = max(1, a.now)
			a.forgetRevoked(t, old.Name)
		}
	}
	t.Number++
	put(a.kv, trustKey, t)
	a.event("%s logged in by single sign-on with the role %s (group %q, subject %q)", id.Name, id.Role, op.Group, op.Subject)
	return &pb.Result{}, nil
}

// signOnIdentity validates op, and returns its entry for the key list.
func (a *apply) signOnIdentity(t *pb.Trust, op *pb.SignOn) (*pb.Identity, error) {
	id := &pb.Identity{Key: op.Key, Name: UserKind + signon.Prefix + op.User, Role: op.Role, Kind: signon.KeyKind, Node: op.Node, Account: op.Account,
		CreatedUnixNs: a.now, UntilUnixNs: a.now + op.ValidSeconds*1e9}
	if err := signon.CheckGrant(op.Role, op.Tenant); err != nil {
		return nil, err
	}
	if op.Tenant != "" {
		id.Name, id.Role = TenantKind+op.Tenant+"/"+signon.Prefix+op.User, "tenant"
		if err := a.checkMayHaveUsers(op.Tenant); err != nil {
			return nil, err
		}
	}
	longest := 2*maxNameBytes - (len(id.Name) - len(op.User))
	switch {
	case op.User == "" || len(op.User) > longest || strings.ContainsFunc(op.User, func(c rune) bool { return c <= ' ' || c > '~' || c == '/' }):
		return nil, status.Errorf(status.Invalid, "%.200q is not a valid user name, which has 1 to %d ASCII characters and no space or slash: an administrator can choose another oidc.user_claim", op.User, longest)
	case op.ValidSeconds <= 0 || op.ValidSeconds > int64(signon.MaxSession/time.Second):
		return nil, status.Errorf(status.Invalid, "a single sign-on session must last between a second and a week")
	}
	if op.Account != "" {
		id.Name = nameOfAccount(t, id)
	}
	return id, nil
}

// nameOfAccount returns the name for a new key. A name owns credentials and tasks, so an account does not get
// one under which another has a session, but that name with a suffix. Refusing it would let one user lock out another.
func nameOfAccount(t *pb.Trust, id *pb.Identity) string {
	suffix := "~" + id.Account[:min(len(id.Account), 16)]
	apart := id.Name[:min(len(id.Name), 2*maxNameBytes-len(suffix))] + suffix
	if slices.ContainsFunc(t.Keys, func(o *pb.Identity) bool {
		if o.Account == id.Account {
			return o.Name == apart && o.RemovedUnixNs == 0
		}
		return o.Name == id.Name && o.Account != "" && o.RemovedUnixNs == 0
	}) {
		return apart
	}
	return id.Name
}

// makeRoomForSignOn drops long-revoked keys from t and checks the limits. It returns the user's valid
// keys in all tenants, oldest first.
func (a *apply) makeRoomForSignOn(t *pb.Trust, op *pb.SignOn) ([]*pb.Identity, error) {
	t.Keys = slices.DeleteFunc(t.Keys, func(id *pb.Identity) bool {
		return id.Kind == signon.KeyKind && id.RemovedUnixNs != 0 && a.now-id.RemovedUnixNs > signOnKeptNs
	})
	keys := slices.DeleteFunc(slices.Clone(t.Keys), func(id *pb.Identity) bool { return id.Kind != signon.KeyKind })
	if len(keys) >= maxSignOns {
		return nil, status.Errorf(status.TooBig, "the cluster has had %d single sign-on sessions within an hour: retry later, or log in with a token", maxSignOns)
	}
	keys = slices.DeleteFunc(keys, func(id *pb.Identity) bool { return !signon.IsKeyOf(id, op.Account, op.User) })
	if len(keys) >= maxOwnSignOns {
		return nil, status.Errorf(status.TooBig, "%s has had %d sessions within an hour: retry later", op.User, maxOwnSignOns)
	}
	return slices.DeleteFunc(keys, func(id *pb.Identity) bool { return id.RemovedUnixNs != 0 }), nil
}

// isProviderName reports whether a name is reserved for a user of the identity provider. A local
// user who had it before that keeps it.
func (a *apply) isProviderName(listed string) bool {
	return FormatOf(a.kv) >= signOnFormat && signon.IsUser(listed) &&
		!slices.ContainsFunc(TrustOf(a.kv).GetKeys(), func(id *pb.Identity) bool {
			return id.Name == listed && id.Kind != signon.KeyKind && id.RemovedUnixNs == 0
		})
}

func errProviderName(listed string) error {
	return status.Errorf(status.Invalid, "the name %s is reserved for single sign-on, where the user's groups decide the role: change those at the identity provider, or use a name that does not begin with %q",
		UserName(listed), signon.Prefix)
}
