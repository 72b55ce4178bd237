// This file maintains the cluster's key list (pb.Trust): the public keys of the machines and users
// that may connect.

package state

import (
	"crypto/sha256"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Limits of the key list, counting revoked keys.
const (
	MaxIdentities = 20_000
	MaxOwnKeys    = 1000 // a name may add keys itself until it has had this many
)

// Prefixes of the names in the key list.
const MetaKind, HostKind, UserKind, TenantKind = "meta/", "host/", "user/", "tenant/"

// Authentication modes of a key list.
const (
	TrustAccept  = "accept"
	TrustRequire = "require"
)

var trustKey = key(tMeta, "trust")

// TrustOf returns the key list, or nil.
func TrustOf(kv KV) *pb.Trust { return one[pb.Trust](kv, trustKey) }

// adoptTrust stores the nodes' key list if it is newer than the state's.
func (a *apply) adoptTrust(t *pb.Trust) {
	if t.GetNumber() > TrustOf(a.kv).GetNumber() {
		put(a.kv, trustKey, t)
	}
}

// changeTrust creates the next version of the key list.
func (a *apply) changeTrust(op *pb.ChangeTrust) (*pb.Result, error) {
	old := TrustOf(a.kv)
	t := &pb.Trust{Mode: TrustAccept}
	if old != nil {
		t = proto.Clone(old).(*pb.Trust)
	}
	t.Number++
	switch op.Mode {
	case TrustAccept, TrustRequire:
		t.Mode = op.Mode
	case "":
	default:
		return nil, status.Errorf(status.Invalid, "invalid authentication mode %q: use accept or require", op.Mode)
	}
	if op.Reconnect {
		t.Reconnect = t.Number
	}
	for _, name := range op.Remove {
		invited := slices.ContainsFunc(Tokens(a.kv), func(token *pb.JoinToken) bool { return token.Name == name })
		if !a.removeIdentity(t, name) && !invited && !a.wasLocal(t, name) {
			return nil, status.Errorf(status.NotFound, "there is no user or machine named %s", name)
		}
		a.setLocalRole(t, name, "")
	}
	for _, id := range op.Add {
		if err := a.addIdentity(t, id); err != nil {
			return nil, err
		}
	}
	for _, name := range op.Remove {
		a.forgetRevoked(t, name)
	}
	put(a.kv, trustKey, t)
	a.logTrustChange(old, t, op)
	for _, name := range op.Remove {
		if _, who, _ := strings.Cut(name, "/"); !IsPerson(name) || who != a.who { // a user who logs out may log in again
			a.voidTokens(name)
			a.cancelTasksOf(name)
		}
	}
	return &pb.Result{}, nil
}

// voidTokens revokes the tokens with which a name could rejoin. A stolen host still has its
// original token in its configuration.
func (a *apply) voidTokens(name string) {
	for _, t := range Tokens(a.kv) {
		if tokenAdmits(t, name) {
			a.kv.Delete(key(tToken, t.SecretSha256))
			a.event("join token %x revoked: %s could rejoin with it", t.SecretSha256[:4], name)
		}
	}
}

// logTrustChange adds events for the changes of the key list that are not logged elsewhere.
func (a *apply) logTrustChange(old, t *pb.Trust, op *pb.ChangeTrust) {
	switch {
	case old.GetMode() == t.Mode:
	case t.Mode == TrustRequire:
		a.event("authentication is now required")
	default:
		a.event("authentication is now optional: clients with a credential present it, and others are still admitted")
	}
	for _, name := range op.Remove {
		a.event("%s was removed, and its keys are permanently revoked", name)
	}
}

// hasKey reports whether the key list has an unrevoked key under a name.
func hasKey(kv KV, name string, key []byte) bool {
	return len(key) > 0 && slices.ContainsFunc(TrustOf(kv).GetKeys(), func(id *pb.Identity) bool {
		return id.Name == name && id.RemovedUnixNs == 0 && slices.Equal(id.Key, key)
	})
}

// checkTokenName refuses a token for an invalid identity.
func checkTokenName(op *pb.MakeToken) error {
	kind, name, _ := strings.Cut(op.Name, "/")
	if op.Name != "" && (tokenCommands[kind] == "" || kind == "user" && (name == "" || strings.Contains(name, "/"))) || op.KeySeconds < 0 {
		return status.Errorf(status.Invalid, "a token must be for a host, a metadata node or a user, not %q", op.Name)
	}
	return nil
}

// tokenAdmits reports whether a token is valid for a name. A token that names only a kind admits
// any new identity of that kind.
func tokenAdmits(t *pb.JoinToken, name string) bool {
	kind, _, _ := strings.Cut(name, "/")
	return t.Name == name || t.Name == kind+"/" || t.Name == "" && kind == "host"
}

// expel revokes the keys of a machine that has left the cluster.
func (a *apply) expel(name string) {
	t := proto.CloneOf(TrustOf(a.kv))
	if t != nil && a.removeIdentity(t, name) {
		t.Number++
		put(a.kv, trustKey, t)
	}
}

// vouchedSeconds is the lifetime of a credential that was issued without a token.
const vouchedSeconds = 90 * 24 * 3600

// MayJoin refuses an unknown token, so that strangers cannot write to the log. Expiry is checked
// when the command is applied.
func MayJoin(kv KV, op *pb.Join) error {
	if op.Vouched || TrustOf(kv) == nil || hasKey(kv, op.Who.GetName(), op.Who.GetKey()) {
		return nil
	}
	_, err := tokenFor(kv, op.Who.GetName(), op.SecretSha256)
	return err
}

// admit adds a key to the list with the name and role that its token grants. It is idempotent.
func (a *apply) admit(op *pb.Join) (*pb.Result, error) {
	old, who := TrustOf(a.kv), proto.CloneOf(op.GetWho())
	if old == nil {
		return nil, status.Errorf(status.Invalid, "this cluster does not use authentication: enable it with `cairn secure`")
	}
	if who == nil {
		return nil, status.Errorf(status.Invalid, "a request to join must name an identity")
	}
	if hasKey(a.kv, who.GetName(), who.GetKey()) {
		return &pb.Result{}, nil
	}
	token, how := &pb.JoinToken{Role: who.Role, KeySeconds: vouchedSeconds}, "as a local user on a metadata node"
	if !op.Vouched {
		var err error
		if token, err = a.token(who.GetName(), op.SecretSha256); err != nil {
			return nil, err
		}
		how = "with a token from " + token.Who
	}
	if who.Role = token.Role; token.KeySeconds > 0 {
		who.UntilUnixNs = a.now + token.KeySeconds*1e9
	}
	t := proto.CloneOf(old)
	t.Number++
	if err := a.describeJoining(t, who, op.Vouched); err != nil {
		return nil, err
	}
	if op.Vouched || token.Name == who.Name && !IsPerson(who.Name) { // an administrator issued the token to replace this machine's key
		a.removeIdentity(t, who.Name)
	}
	if err := a.addIdentity(t, who); err != nil {
		return nil, err
	}
	if !op.Vouched {
		a.useToken(token)
	} else {
		a.forgetRevoked(t, who.Name)
	}
	put(a.kv, trustKey, t)
	a.event("%s was granted access %s", who.Name, how)
	return &pb.Result{}, nil
}

// KeysDue reports whether any credential has expired and is not yet revoked.
func KeysDue(kv KV, today int64) bool {
	return slices.ContainsFunc(TrustOf(kv).GetKeys(), func(id *pb.Identity) bool { return overdue(id, today) })
}

func overdue(id *pb.Identity, today int64) bool {
	return id.UntilUnixNs != 0 && id.UntilUnixNs <= today && id.RemovedUnixNs == 0
}

// revokeExpiredKeys revokes expired credentials. Only those of users expire: machine keys never do,
// so that a cluster starts whatever its clocks say.
func (a *apply) revokeExpiredKeys() {
	t := proto.CloneOf(TrustOf(a.kv))
	changed := false
	for _, id := range t.GetKeys() {
		if overdue(id, a.now) {
			id.RemovedUnixNs, changed = a.now, true
			a.forgetRevoked(t, id.Name)
			a.eventFor(tenantOfUser(id.Name), "the credential of %s has expired", id.Name)
		}
	}
	if changed {
		t.Number++
		put(a.kv, trustKey, t)
	}
}

// changeKey rotates a machine's key: it adds a further key, or revokes all but one. Connections
// that use the revoked keys stay open. A key that a user adds is an API token, unless it then
// replaces the key that added it.
func (a *apply) changeKey(op *pb.KeyChange) (*pb.Result, error) {
	t := proto.CloneOf(TrustOf(a.kv))
	if t == nil {
		return nil, status.Errorf(status.Unavailable, "the cluster has no key list yet: retry")
	}
	user := IsPerson(op.Name) && FormatOf(a.kv) >= CredentialsFormat
	if user {
		a.dropRevoked(t)
	}
	own := slices.DeleteFunc(slices.Clone(t.Keys), func(id *pb.Identity) bool { return id.Name != op.Name })
	i := slices.IndexFunc(own, func(id *pb.Identity) bool { return slices.Equal(id.Key, op.By) && id.RemovedUnixNs == 0 })
	if i < 0 { // a connection may outlive its key
		return nil, status.Errorf(status.Permission, "%s: unknown or revoked key", op.Name)
	}
	if len(op.Add) > 0 {
		if hasKey(a.kv, op.Name, op.Add) {
			return &pb.Result{}, nil
		}
		if len(op.Add) != sha256.Size || slices.ContainsFunc(t.Keys, func(id *pb.Identity) bool { return slices.Equal(id.Key, op.Add) }) {
			return nil, status.Errorf(status.Permission, "%s cannot use this key: it is or was already in use", op.Name)
		}
		if len(own) >= MaxOwnKeys {
			return nil, status.Errorf(status.TooBig, "%s has already had %d keys: another one requires a token from an administrator", op.Name, len(own))
		}
		id := proto.CloneOf(own[i])
		id.Key = op.Add
		if user {
			if err := a.describeOwnToken(t, id, op); err != nil {
				return nil, err
			}
		}
		if err := appendKey(t, id); err != nil {
			return nil, err
		}
	}
	if user && len(op.Keep) > 0 && !a.replaceParent(t, own[i]) && len(op.Add) == 0 {
		return &pb.Result{}, nil
	}
	for _, id := range own {
		if !user && len(op.Keep) > 0 && id.RemovedUnixNs == 0 && !slices.Equal(id.Key, op.Keep) {
			id.RemovedUnixNs, id.Replaced = max(1, a.now), true
		}
	}
	t.Number++
	put(a.kv, trustKey, t)
	return &pb.Result{}, nil
}

// addIdentity adds a key. A machine that has a key must be removed before it gets another;
// otherwise anyone who knows its name could take it over.
func (a *apply) addIdentity(t *pb.Trust, id *pb.Identity) error {
	kind, name, ok := strings.Cut(id.Name, "/")
	if len(id.Key) != sha256.Size || !ok || kind == "" || name == "" || len(id.Name) > 2*maxNameBytes {
		return status.Errorf(status.Invalid, "a key needs a name such as host/host-1")
	}
	for _, known := range t.Keys {
		same := slices.Equal(known.Key, id.Key)
		switch {
		case same && known.RemovedUnixNs != 0:
			return status.Errorf(status.Permission, "the key of %s was revoked in this cluster: a new key is required", known.Name)
		case same && known.Name == id.Name:
			return nil
		case same:
			return status.Errorf(status.Exists, "the key of %s already belongs to %s: each needs its own key", id.Name, known.Name)
		case known.Name == id.Name && known.RemovedUnixNs == 0 && !IsPerson(id.Name): // a user may have keys on several machines
			return status.Errorf(status.Exists, "%s %s already exists with another key: if that key was lost, `cairn %s --for %s` lets it rejoin with a new one", kind, name, tokenCommands[kind], name)
		}
	}
	if IsPerson(id.Name) {
		has := slices.ContainsFunc(TrustOf(a.kv).GetKeys(), func(k *pb.Identity) bool { return k.Name == id.Name && k.RemovedUnixNs == 0 })
		if err := a.checkNameFree("account", name, has); err != nil {
			return err
		}
	}
	return appendKey(t, proto.CloneOf(id))
}

// appendKey is the only function that grows the list, so a full list still allows revocations.
func appendKey(t *pb.Trust, id *pb.Identity) error {
	if len(t.Keys) >= MaxIdentities {
		return status.Errorf(status.TooBig, "the cluster has reached the limit of %d keys", MaxIdentities)
	}
	t.Keys = append(t.Keys, id)
	return nil
}

// removeIdentity revokes the keys of a name. They stay in the list, so that they cannot be used to
// rejoin.
func (a *apply) removeIdentity(t *pb.Trust, name string) (found bool) {
	for _, id := range t.Keys {
		if id.Name == name && id.RemovedUnixNs == 0 {
			id.RemovedUnixNs, found = max(1, a.now), true
		}
	}
	return found
}
