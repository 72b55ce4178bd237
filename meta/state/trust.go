package state

import (
	"crypto/sha256"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Bounds of the list of keys, removed ones included.
const (
	maxIdentities = 20_000
	maxOwnKeys    = 1000 // of one name, up to which it may add some by itself
)

// TrustFormat is the state version from which on there can be a list.
const TrustFormat = 6

// Kinds of names in the list.
const (
	MetaKind, HostKind, UserKind, TenantKind = "meta/", "host/", "user/", "tenant/"
)

// The modes of a list.
const (
	TrustAccept  = "accept"
	TrustRequire = "require"
)

var trustKey = key(tMeta, "trust")

// TrustOf returns the list of keys, or nil.
func TrustOf(kv KV) *pb.Trust { return one[pb.Trust](kv, trustKey) }

// adoptTrust takes over a list that the nodes have, and the state has not.
func (a *apply) adoptTrust(t *pb.Trust) {
	if t.GetNumber() > TrustOf(a.kv).GetNumber() {
		put(a.kv, trustKey, t)
	}
}

// changeTrust makes the next list.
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
		return nil, status.Errorf(status.Invalid, "%q is no way to take connections: accept or require", op.Mode)
	}
	if op.Reconnect {
		t.Reconnect = t.Number
	}
	for _, name := range op.Remove {
		invited := slices.ContainsFunc(Tokens(a.kv), func(token *pb.JoinToken) bool { return token.Name == name })
		if !a.removeIdentity(t, name) && !invited {
			return nil, status.Errorf(status.NotFound, "nobody is called %s", name)
		}
	}
	for _, id := range op.Add {
		if err := a.addIdentity(t, id); err != nil {
			return nil, err
		}
	}
	put(a.kv, trustKey, t)
	a.tellTrust(old, t, op)
	for _, name := range op.Remove {
		if _, who, _ := strings.Cut(name, "/"); !IsPerson(name) || who != a.who { // who logs out may log in again
			a.voidTokens(name)
		}
	}
	return &pb.Result{}, nil
}

// voidTokens revokes the tokens with which a name could come back. A stolen host has the one
// that it came with in its configuration.
func (a *apply) voidTokens(name string) {
	for _, t := range Tokens(a.kv) {
		if fits(t, name) {
			a.kv.Delete(key(tToken, t.SecretSha256))
			a.event("join token %x is revoked: %s could come back with it", t.SecretSha256[:4], name)
		}
	}
}

// tellTrust puts into the event log what is not told elsewhere.
func (a *apply) tellTrust(old, t *pb.Trust, op *pb.ChangeTrust) {
	switch {
	case old.GetMode() == t.Mode:
	case t.Mode == TrustRequire:
		a.event("whoever connects needs a key from now on")
	default:
		a.event("who has a key shows it from now on; others get in too")
	}
	for _, name := range op.Remove {
		a.event("%s was removed, and its keys are closed for good", name)
	}
}

// hasKey reports whether a key stands in the list under a name.
func hasKey(kv KV, name string, key []byte) bool {
	return len(key) > 0 && slices.ContainsFunc(TrustOf(kv).GetKeys(), func(id *pb.Identity) bool {
		return id.Name == name && id.RemovedUnixNs == 0 && slices.Equal(id.Key, key)
	})
}

// checkPlace refuses a token for a place that nobody can have.
func checkPlace(op *pb.MakeToken) error {
	kind, name, _ := strings.Cut(op.Name, "/")
	if op.Name != "" && (tokenCommands[kind] == "" || kind == "user" && (name == "" || strings.Contains(name, "/"))) || op.KeySeconds < 0 {
		return status.Errorf(status.Invalid, "a token lets in a host, a metadata node or a person, not %q", op.Name)
	}
	return nil
}

// fits reports whether a token is for a name. One for a kind alone lets in who is new.
func fits(t *pb.JoinToken, name string) bool {
	kind, _, _ := strings.Cut(name, "/")
	return t.Name == name || t.Name == kind+"/" || t.Name == "" && kind == "host"
}

// expel closes the keys of a machine that is no part of the cluster any more.
func (a *apply) expel(name string) {
	t := proto.CloneOf(TrustOf(a.kv))
	if t != nil && a.removeIdentity(t, name) {
		t.Number++
		put(a.kv, trustKey, t)
	}
}

// vouchedSeconds is how long the key of somebody counts who came without a token.
const vouchedSeconds = 90 * 24 * 3600

// MayJoin refuses a token that the cluster does not know, so that strangers write nothing
// into the log. Whether it is still good is for the command to say.
func MayJoin(kv KV, op *pb.Join) error {
	if op.Vouched || TrustOf(kv) == nil || hasKey(kv, op.Who.GetName(), op.Who.GetKey()) {
		return nil
	}
	_, err := tokenFor(kv, op.Who.GetName(), op.SecretSha256)
	return err
}

// letIn gives a key the place that a token is for. Asked again, it is the same place.
func (a *apply) letIn(op *pb.Join) (*pb.Result, error) {
	old, who := TrustOf(a.kv), proto.CloneOf(op.GetWho())
	if old == nil {
		return nil, status.Errorf(status.Invalid, "this cluster asks nobody for a key: `cairn secure` changes that")
	}
	if hasKey(a.kv, who.GetName(), who.GetKey()) {
		return &pb.Result{}, nil
	}
	token, how := &pb.JoinToken{Role: who.Role, KeySeconds: vouchedSeconds}, "as a user of a metadata node's machine"
	if !op.Vouched {
		var err error
		if token, err = a.token(who.GetName(), op.SecretSha256); err != nil {
			return nil, err
		}
		how = "by a token of " + token.Who
	}
	if who.Role = token.Role; token.KeySeconds > 0 {
		who.UntilUnixNs = a.now + token.KeySeconds*1e9
	}
	t := proto.CloneOf(old)
	t.Number++
	if op.Vouched || token.Name == who.Name && !IsPerson(who.Name) { // an admin has said that it gets another key
		a.removeIdentity(t, who.Name)
	}
	if err := a.addIdentity(t, who); err != nil {
		return nil, err
	}
	if !op.Vouched {
		a.useToken(token)
	}
	put(a.kv, trustKey, t)
	a.event("%s has a key now, %s", who.Name, how)
	return &pb.Result{}, nil
}

// KeysDue reports whether the time of some key is over.
func KeysDue(kv KV, today int64) bool {
	return slices.ContainsFunc(TrustOf(kv).GetKeys(), func(id *pb.Identity) bool { return overdue(id, today) })
}

func overdue(id *pb.Identity, today int64) bool {
	return id.UntilUnixNs != 0 && id.UntilUnixNs <= today && id.RemovedUnixNs == 0
}

// closeKeys removes those keys. They are people's: machines have theirs for good, so that
// a cluster starts whatever its clocks say.
func (a *apply) closeKeys() {
	t := proto.CloneOf(TrustOf(a.kv))
	changed := false
	for _, id := range t.GetKeys() {
		if overdue(id, a.now) {
			id.RemovedUnixNs, changed = a.now, true
			a.event("the key of %s is closed: its time is over", id.Name)
		}
	}
	if changed {
		t.Number++
		put(a.kv, trustKey, t)
	}
}

// changeKey adds another key of a machine beside its own, or closes all but one. What is
// connected with those stays connected.
func (a *apply) changeKey(op *pb.KeyChange) (*pb.Result, error) {
	t := proto.CloneOf(TrustOf(a.kv))
	if t == nil {
		return nil, status.Errorf(status.Unavailable, "the cluster has no list of keys yet: ask again")
	}
	own := slices.DeleteFunc(slices.Clone(t.Keys), func(id *pb.Identity) bool { return id.Name != op.Name })
	i := slices.IndexFunc(own, func(id *pb.Identity) bool { return slices.Equal(id.Key, op.By) && id.RemovedUnixNs == 0 })
	if i < 0 { // a connection may outlive its key
		return nil, status.Errorf(status.Permission, "%s asks with a key that has no place in the list, or none any more", op.Name)
	}
	if len(op.Add) > 0 {
		if hasKey(a.kv, op.Name, op.Add) {
			return &pb.Result{}, nil
		}
		if len(op.Add) != sha256.Size || slices.ContainsFunc(t.Keys, func(id *pb.Identity) bool { return slices.Equal(id.Key, op.Add) }) {
			return nil, status.Errorf(status.Permission, "%s cannot have this key: somebody has or had it", op.Name)
		}
		if len(own) >= maxOwnKeys {
			return nil, status.Errorf(status.TooBig, "%s has had %d keys: only a token of an admin gives it another", op.Name, len(own))
		}
		id := proto.CloneOf(own[i])
		id.Key = op.Add
		if err := appendKey(t, id); err != nil {
			return nil, err
		}
	}
	for _, id := range own {
		if len(op.Keep) > 0 && id.RemovedUnixNs == 0 && !slices.Equal(id.Key, op.Keep) {
			id.RemovedUnixNs, id.Replaced = max(1, a.now), true
		}
	}
	t.Number++
	put(a.kv, trustKey, t)
	return &pb.Result{}, nil
}

// addIdentity adds a key. A name that has one gets another only by being removed first:
// else whoever knows a name could take it.
func (a *apply) addIdentity(t *pb.Trust, id *pb.Identity) error {
	kind, name, ok := strings.Cut(id.Name, "/")
	if len(id.Key) != sha256.Size || !ok || kind == "" || name == "" || len(id.Name) > 2*maxNameBytes {
		return status.Errorf(status.Invalid, "a key needs a name such as host/host-1")
	}
	for _, known := range t.Keys {
		same := slices.Equal(known.Key, id.Key)
		switch {
		case same && known.RemovedUnixNs != 0:
			return status.Errorf(status.Permission, "the key of %s was removed from this cluster: it needs a new one", known.Name)
		case same && known.Name == id.Name:
			return nil
		case same:
			return status.Errorf(status.Exists, "the key of %s is that of %s: each needs its own", id.Name, known.Name)
		case known.Name == id.Name && known.RemovedUnixNs == 0 && !IsPerson(id.Name): // people have several machines
			return status.Errorf(status.Exists, "there is a %s %s with another key: if that was lost, `cairn %s --for %s` lets it come back with a new one", kind, name, tokenCommands[kind], name)
		}
	}
	return appendKey(t, proto.CloneOf(id))
}

// appendKey is the only way by which the list grows. A full one can still shut somebody out.
func appendKey(t *pb.Trust, id *pb.Identity) error {
	if len(t.Keys) >= maxIdentities {
		return status.Errorf(status.TooBig, "the cluster knows %d keys already", maxIdentities)
	}
	t.Keys = append(t.Keys, id)
	return nil
}

// removeIdentity closes the keys of a name. They stay in the list, so that nobody comes
// back with one.
func (a *apply) removeIdentity(t *pb.Trust, name string) (found bool) {
	for _, id := range t.Keys {
		if id.Name == name && id.RemovedUnixNs == 0 {
			id.RemovedUnixNs, found = max(1, a.now), true
		}
	}
	return found
}
