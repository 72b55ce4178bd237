// This file implements the commands for users' credentials: the revocation of single keys,
// the tokens that users create themselves, and the times of last use.

package state

import (
	"bytes"
	"encoding/hex"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The kinds of a user's key.
const (
	LoginKey = "login" // from `cairn login`
	TokenKey = "token" // an API token
	LocalKey = "local" // of a member of the group cairn on a metadata node

	NarrowedKey = "narrowed" // an API token or login that was given a weaker role than its name's
)

const (
	// MaxOwnTokens limits the tokens that a user has created, counting revoked ones until they
	// leave the list. It thereby also limits how often a user can change the list.
	MaxOwnTokens = 100
	// revokedKeptNs is how long a revoked token or local key stays in the list at least.
	revokedKeptNs = 24 * 3600 * int64(1e9)
)

// KeyID returns the id by which users refer to a key or a login token.
func KeyID(key []byte) string { return hex.EncodeToString(key[:min(len(key), 6)]) }

// UserName returns a user's name in the key list as commands take it.
func UserName(listed string) string {
	_, name, _ := strings.Cut(listed, "/")
	return name
}

// withTrust returns a handler that passes a copy of the key list to f.
func withTrust[Op any](f func(*apply, *pb.Trust, Op) (*pb.Result, error)) func(*apply, Op) (*pb.Result, error) {
	return func(a *apply, op Op) (*pb.Result, error) {
		t := proto.CloneOf(TrustOf(a.kv))
		if t == nil {
			return nil, status.Errorf(status.Invalid, "this cluster does not use authentication: enable it with `cairn secure`")
		}
		return f(a, t, op)
	}
}

// ValidKey returns the entry of a user's unrevoked key, or nil.
func ValidKey(t *pb.Trust, key []byte) *pb.Identity {
	for _, id := range t.GetKeys() {
		if id.RemovedUnixNs == 0 && IsPerson(id.Name) && bytes.Equal(id.Key, key) {
			return id
		}
	}
	return nil
}

// NoKey returns the error for a key that is unknown, revoked or hidden from the caller.
func NoKey(id string) error {
	return status.Errorf(status.NotFound, "there is no credential %s: `cairn user ls` lists them; only an administrator can revoke those of other users", id)
}

// setLocalRole records the role, or "" for none, of a name that a member of the group cairn could
// have: USER@MACHINE. Otherwise the member would get a new operator's key with the next command.
func (a *apply) setLocalRole(t *pb.Trust, name, role string) {
	if FormatOf(a.kv) < CredentialsFormat || !strings.HasPrefix(name, UserKind) || !strings.Contains(name, "@") || a.isProviderName(name) {
		return
	}
	if t.LocalRoles == nil {
		t.LocalRoles = map[string]string{}
	}
	t.LocalRoles[name] = role
}

// mayBeLocal reports whether a key is, or as one of an earlier release may be, that of a member of
// the group cairn.
func mayBeLocal(id *pb.Identity) bool {
	return id.Kind == LocalKey || id.Kind == "" && id.Role == "operator" && strings.Contains(id.Name, "@")
}

// wasLocal reports whether a name has had a key as a member of the group cairn. A member who has
// logged out can still be removed.
func (a *apply) wasLocal(t *pb.Trust, name string) bool {
	return FormatOf(a.kv) >= CredentialsFormat && slices.ContainsFunc(t.Keys, func(id *pb.Identity) bool { return id.Name == name && id.Kind == LocalKey })
}

// describeJoining sets the kind and creation time of a user's new key, and the role of a local one.
func (a *apply) describeJoining(t *pb.Trust, who *pb.Identity, vouched bool) error {
	if FormatOf(a.kv) < CredentialsFormat || !IsPerson(who.Name) {
		return nil
	}
	if role, set := t.LocalRoles[who.Name]; set && vouched {
		if who.Role = role; role == "" {
			return LocalRemoved(who.Name)
		}
	}
	if role := keyRole(t, who.Name, a.now); !vouched && role != "" && !Includes(role, who.Role) { // the token is from an earlier release
		return status.Errorf(status.Permission, "the token is for the role %s, which %s does not have: ask an administrator for a new one", who.Role, UserName(who.Name))
	}
	switch {
	case vouched:
		who.Kind = LocalKey
	case a.isNarrowed(t, who):
		who.Kind = NarrowedKey
	case who.Kind != TokenKey:
		who.Kind = LoginKey
	}
	who.CreatedUnixNs = a.now
	a.dropRevoked(t)
	return nil
}

// LocalRemoved returns the error for a member of the group cairn whom an administrator has removed.
func LocalRemoved(listed string) error {
	name := UserName(listed)
	return status.Errorf(status.Permission, "%s was removed from this cluster, so the group cairn gives no access: an administrator can undo that with `cairn user set %s --role operator`", name, name)
}

// voidLoginTokens revokes the users' login tokens in a restored backup. Since then they may have been
// used or revoked, or their users removed.
func (a *apply) voidLoginTokens() {
	for _, t := range Tokens(a.kv) {
		if IsPerson(t.Name) && FormatOf(a.kv) >= CredentialsFormat {
			a.kv.Delete(key(tToken, t.SecretSha256))
		}
	}
}

// dropRevoked removes long-revoked tokens and local keys from the list. Users create these
// themselves, and could otherwise fill it.
func (a *apply) dropRevoked(t *pb.Trust) {
	t.Keys = slices.DeleteFunc(t.Keys, func(id *pb.Identity) bool {
		return id.Kind != "" && id.Kind != LoginKey && id.RemovedUnixNs != 0 && a.now-id.RemovedUnixNs > revokedKeptNs
	})
}

// describeOwnToken turns id, a copy of the entry of the key op.By, into that of the token op.Add.
func (a *apply) describeOwnToken(t *pb.Trust, id *pb.Identity, op *pb.KeyChange) error {
	if op.ValidSeconds < 0 {
		return status.Errorf(status.Invalid, "the lifetime of a token cannot be negative")
	}
	made := 0
	for _, other := range t.Keys {
		if other.Name == id.Name && len(other.Parent) > 0 {
			made++
		}
	}
	if made >= MaxOwnTokens {
		return status.Errorf(status.TooBig, "%s has reached the limit of %d tokens: revoke some with `cairn user revoke`; they stop counting a day later", UserName(id.Name), MaxOwnTokens)
	}
	const century = 100 * 365 * 24 * 3600 // keeps the sum in range
	if until := a.now + min(op.ValidSeconds, century)*1e9; op.ValidSeconds > 0 && (id.UntilUnixNs == 0 || until < id.UntilUnixNs) {
		id.UntilUnixNs = until
	}
	if id.Kind != NarrowedKey {
		id.Kind = TokenKey
	}
	id.CreatedUnixNs, id.Parent = a.now, op.By
	return nil
}

// replaceParent ends the rotation of a user's key: it takes the place of the key that added it. The
// user's other keys stay valid.
func (a *apply) replaceParent(t *pb.Trust, id *pb.Identity) (changed bool) {
	old := ValidKey(t, id.Parent)
	if old == nil {
		return false
	}
	id.Kind, old.Kind = old.Kind, id.Kind
	id.Parent, old.Parent = old.Parent, id.Key // so the old key counts as a revoked token, which limits rotations
	old.RemovedUnixNs, old.Replaced = max(1, a.now), true
	reparent(t, old.Key, id.Key)
	return true
}

func reparent(t *pb.Trust, from, to []byte) {
	for _, id := range t.Keys {
		if bytes.Equal(id.Parent, from) {
			id.Parent = to
		}
	}
}

func (a *apply) revokeKey(t *pb.Trust, op *pb.RevokeKey) (*pb.Result, error) {
	id := ValidKey(t, op.Key)
	if id == nil {
		return nil, NoKey(KeyID(op.Key))
	}
	keep := op.KeepTokens && !mayBeLocal(id) // tokens must not outlive the membership of the group
	if keep && len(id.Parent) > 0 {
		reparent(t, id.Key, id.Parent)
	}
	ended := []*pb.Identity{id}
	for i := 0; i < len(ended); i++ {
		ended[i].RemovedUnixNs = max(1, a.now)
		for _, token := range t.Keys {
			if !keep && token.RemovedUnixNs == 0 && bytes.Equal(token.Parent, ended[i].Key) {
				ended = append(ended, token)
			}
		}
	}
	t.Number++
	a.forgetRevoked(t, id.Name)
	put(a.kv, trustKey, t)
	if len(ended) == 1 {
		a.event("credential %s of %s revoked", KeyID(id.Key), id.Name)
	} else {
		a.event("credential %s of %s revoked, and %s created with it", KeyID(id.Key), id.Name, counted(len(ended)-1, "token"))
	}
	return &pb.Result{}, nil
}

// forgetRevoked follows the revocation of a user's key. It ends the connections of the user's
// rotated keys, one of which may be that key's predecessor, and deletes times of last use.
func (a *apply) forgetRevoked(t *pb.Trust, name string) {
	if FormatOf(a.kv) < CredentialsFormat || !IsPerson(name) {
		return
	}
	for _, id := range t.Keys {
		if id.Name == name && id.RemovedUnixNs != 0 {
			id.Replaced = false
			a.kv.Delete(keyUseKey(id.Key))
		}
	}
}

// The time of a key's last use is kept outside the key list, so that no machine has to fetch a new
// list when it changes.
func keyUseKey(k []byte) []byte { return key(tMeta, "key-use/", k) }

func (a *apply) recordKeyUse(t *pb.Trust, op *pb.RecordKeyUse) (*pb.Result, error) {
	valid := map[string]bool{}
	for _, id := range t.Keys {
		valid[string(id.Key)] = id.RemovedUnixNs == 0 && IsPerson(id.Name)
	}
	for _, u := range op.Uses {
		at := a.now - min(max(u.AgoSeconds, 0), a.now/1e9)*1e9
		if valid[string(u.Key)] && at > int64(u64(a.kv.Get(keyUseKey(u.Key)))) {
			a.kv.Set(keyUseKey(u.Key), put64(uint64(at)))
		}
	}
	return &pb.Result{}, nil
}

// Credentials returns the valid keys of the users in t, or those of one name.
func Credentials(kv KV, t *pb.Trust, name string) (out []*pb.Credential) {
	for _, id := range t.GetKeys() {
		if id.RemovedUnixNs == 0 && IsPerson(id.Name) && (name == "" || id.Name == name) {
			out = append(out, &pb.Credential{Identity: id, UsedUnixNs: int64(u64(kv.Get(keyUseKey(id.Key))))})
		}
	}
	return out
}
