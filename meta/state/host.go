// This file implements the registration, draining and removal of hosts, and join tokens.

package state

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Limits of join tokens.
const (
	maxTokens     = 256
	maxTokenUses  = 10_000
	maxTokenValid = int64(365 * 24 * 3600) // seconds
)

// tokenCommands maps each kind of identity to the command that creates its tokens.
var tokenCommands = map[string]string{"host": "host token", "meta": "meta token", "user": "user add", "tenant": "user add"}

// Tokens returns the records of all join tokens. They contain hashes, never secrets.
func Tokens(kv KV) []*pb.JoinToken { return all[pb.JoinToken](kv, key(tToken), nil, 0) }

// checkJoin admits an unknown host. Once the cluster has ever created a token, the host needs a
// valid one.
func (a *apply) checkJoin(host, secret string) (*pb.JoinToken, error) {
	if secret == "" {
		if a.kv.Get(key(tMeta, "tokens")) == nil {
			return nil, nil
		}
		return nil, status.Errorf(status.Permission, "host %s is new and has no join token: create one with `cairn host token` and add it to the host's configuration", host)
	}
	if hashed, is := strings.CutPrefix(secret, hashedPrefix); is && FormatOf(a.kv) >= TrustFormat {
		sum, err := hex.DecodeString(hashed)
		if err != nil {
			return nil, status.Errorf(status.Invalid, "malformed join token")
		}
		return a.token(HostKind+host, sum)
	}
	sum := sha256.Sum256([]byte(secret))
	return a.token(HostKind+host, sum[:])
}

const hashedPrefix = "sha256:"

// HashedToken returns the form in which a join token is written to the log. A reader of the log
// cannot join with it, because the leader would hash it again.
func HashedToken(secret string) string {
	if secret == "" {
		return ""
	}
	return fmt.Sprintf("%s%x", hashedPrefix, sha256.Sum256([]byte(secret)))
}

// token returns the unexpired token that admits the named identity.
func (a *apply) token(name string, sum []byte) (*pb.JoinToken, error) {
	t, err := tokenFor(a.kv, name, sum)
	if err == nil && (a.now > t.UntilUnixNs || Measures(a.kv) && a.told > t.UntilUnixNs) { // expired by either clock
		kind, host, _ := strings.Cut(name, "/")
		return nil, status.Errorf(status.Permission, "the join token of %s %s expired at %s: create another with `cairn %s`", kind, host, stamp(t.UntilUnixNs), tokenCommands[kind])
	}
	return t, err
}

// tokenFor is like token but ignores expiry.
func tokenFor(kv KV, name string, sum []byte) (*pb.JoinToken, error) {
	t := one[pb.JoinToken](kv, key(tToken, sum))
	if t == nil || !tokenAdmits(t, name) {
		kind, host, _ := strings.Cut(name, "/")
		return nil, status.Errorf(status.Permission, "%s %s presented a join token that is unknown, revoked or used up: create another with `cairn %s`", kind, host, tokenCommands[kind])
	}
	return t, nil
}

// useToken counts one use of a token, and deletes the token after its last use.
func (a *apply) useToken(t *pb.JoinToken) {
	if t == nil {
		return
	}
	if t.UsesLeft--; t.UsesLeft == 0 {
		a.kv.Delete(key(tToken, t.SecretSha256))
		return
	}
	put(a.kv, key(tToken, t.SecretSha256), t)
}

func (a *apply) makeToken(op *pb.MakeToken) (*pb.Result, error) {
	if err := cmp.Or(checkTokenName(op), a.checkPerson(op.Name), a.checkOneRole(op)); err != nil {
		return nil, err
	}
	if len(op.SecretSha256) != sha256.Size || op.Uses == 0 || op.Uses > maxTokenUses || op.ValidSeconds <= 0 || op.ValidSeconds > maxTokenValid {
		return nil, status.Errorf(status.Invalid, "a join token must be for 1 to %d hosts and valid for at most a year", maxTokenUses)
	}
	old := Tokens(a.kv)
	for _, t := range old { // delete expired tokens
		if t.UntilUnixNs < a.now {
			a.kv.Delete(key(tToken, t.SecretSha256))
		}
	}
	if len(old) >= maxTokens && old[0].UntilUnixNs >= a.now {
		return nil, status.Errorf(status.TooBig, "there are already %d join tokens: revoke some with `cairn host token --revoke`", len(old))
	}
	t := &pb.JoinToken{SecretSha256: op.SecretSha256, UsesLeft: op.Uses, UntilUnixNs: a.now + op.ValidSeconds*1e9, Who: a.who, Name: op.Name, Role: op.Role, KeySeconds: op.KeySeconds}
	put(a.kv, key(tToken, t.SecretSha256), t)
	a.kv.Set(key(tMeta, "tokens"), []byte{1}) // from now on a new host needs a token
	whom := counted(op.Uses, "host")
	if op.Name != "" {
		whom = op.Name
	}
	a.event("join token %x created for %s", t.SecretSha256[:4], whom)
	return &pb.Result{}, nil
}

func (a *apply) revokeToken(op *pb.RevokeToken) (*pb.Result, error) {
	n := 0
	for _, t := range Tokens(a.kv) {
		if len(op.SecretSha256) == 0 || bytes.HasPrefix(t.SecretSha256, op.SecretSha256) {
			a.kv.Delete(key(tToken, t.SecretSha256))
			n++
		}
	}
	if n == 0 {
		return nil, status.Errorf(status.NotFound, "there is no such join token: `cairn events` shows the tokens that were created, and \"all\" revokes all of them")
	}
	a.event("%s revoked", counted(n, "join token"))
	return &pb.Result{}, nil
}

func (a *apply) registerHost(op *pb.RegisterHost) (*pb.Result, error) {
	h := op.GetHost()
	if !validName(h.GetName()) {
		return nil, badName("host", h.GetName())
	}
	if err := a.checkHostLayers(h); err != nil {
		return nil, err
	}
	old := HostByName(a.kv, h.Name)
	if err := a.checkNameFree("host", h.Name, old != nil); err != nil {
		return nil, err
	}
	if old == nil && !hasKey(a.kv, HostKind+h.Name, h.Key) {
		t, err := a.checkJoin(h.Name, op.JoinToken)
		if err != nil {
			return nil, err
		}
		a.useToken(t)
	}
	h = proto.Clone(h).(*pb.Host)
	h.Drained = old.GetDrained() // set by an administrator, not by the host
	h.AwayUntilUnixNs, h.KeepsVms, h.RestartsVms = old.GetAwayUntilUnixNs(), old.GetKeepsVms(), old.GetRestartsVms()
	h.Epoch, h.Lost = old.GetEpoch(), old.GetLost()
	put(a.kv, key(tHost, h.Name), h)
	a.noteFingerprints(h)
	if old == nil {
		a.event("host %s joined at %s", h.Name, h.DataAddr)
		return &pb.Result{}, nil
	}
	if old.DataAddr == h.DataAddr {
		return &pb.Result{}, nil
	}
	a.event("host %s moved to %s", h.Name, h.DataAddr)
	for _, s := range Stores(a.kv) {
		if s.Host == h.Name {
			a.eachUser(s.Id, func(_ *pb.Volume, m *pb.Member) bool { m.DataAddr = h.DataAddr; return false })
		}
	}
	return &pb.Result{}, nil
}

func (a *apply) setHost(op *pb.SetHost) (*pb.Result, error) {
	h := HostByName(a.kv, op.Host)
	if h == nil {
		return nil, status.Errorf(status.NotFound, "there is no host %q: `cairn host ls` lists them", op.Host)
	}
	restarts := op.Drained && op.RestartVms
	if h.Drained == op.Drained && (!h.Drained || h.RestartsVms == restarts) {
		return &pb.Result{}, nil
	}
	h.Drained, h.RestartsVms = op.Drained, restarts
	put(a.kv, key(tHost, h.Name), h)
	if h.Drained {
		a.event("host %s drained: it receives no new data or VMs", h.Name)
	} else {
		a.event("host %s resumed", h.Name)
	}
	return &pb.Result{}, nil
}

func (a *apply) removeHost(op *pb.RemoveHost) (*pb.Result, error) {
	h := HostByName(a.kv, op.Host)
	if h == nil {
		return nil, status.Errorf(status.NotFound, "there is no host %q: `cairn host ls` lists them", op.Host)
	}
	var stores [][]byte
	for _, s := range Stores(a.kv) {
		if s.Host == h.Name {
			stores = append(stores, s.Id)
		}
	}
	for _, id := range stores {
		if user := a.userOf(id); user != nil {
			return nil, status.Errorf(status.Held, "host %s cannot be removed: its store %x has a replica of volume %s; %s", h.Name, id[:4], user.Name,
				a.moveAdvice(user, "drain the host and wait until its replicas have moved"))
		}
	}
	for _, vm := range VMs(a.kv) {
		if vm.Host == h.Name {
			return nil, status.Errorf(status.Held, "host %s cannot be removed: VM %s is assigned to it; move or remove the VM first", h.Name, vm.Name)
		}
	}
	if v := a.heldBy(h.Name); v != nil {
		return nil, status.Errorf(status.Held, "host %s cannot be removed: volume %s is attached there; detach it first", h.Name, v.Name)
	}
	for _, id := range stores {
		a.setStore(id, nil)
	}
	a.kv.Delete(key(tHost, h.Name))
	a.expel(HostKind + h.Name)
	a.leaveRepositories(h.Name)
	a.event("host %s removed with %s", h.Name, counted(len(stores), "store"))
	return &pb.Result{}, nil
}

// userOf returns a volume that has a store as a member, or nil.
func (a *apply) userOf(store []byte) (user *pb.Volume) {
	a.kv.Scan(key(tUse, store), nil, func(k, _ []byte) bool {
		user = VolumeByID(a.kv, u64(k[17:]))
		return user == nil
	})
	return user
}

// heldBy returns a volume that a host has attached, or nil. O(volumes).
func (a *apply) heldBy(host string) (held *pb.Volume) {
	a.kv.Scan(key(tVolume), nil, func(_, b []byte) bool {
		v := &pb.Volume{}
		decode(b, v)
		if v.HolderHost == host && v.HolderSession != "" && v.DeletedUnixNs == 0 { // nobody could detach the repair of a deleted one
			held = v
		}
		return held == nil
	})
	return held
}

// note adds an event for an action that took place outside the state machine.
func (a *apply) note(op *pb.Note) (*pb.Result, error) {
	if op.What == "" || len(op.What)+len(op.Outcome) > maxTextBytes {
		return nil, status.Errorf(status.Invalid, "an event log note must be 1 to %d bytes long", maxTextBytes)
	}
	a.log(&pb.Event{What: op.What, Outcome: op.Outcome, Noticed: op.Noticed})
	return &pb.Result{}, nil
}
