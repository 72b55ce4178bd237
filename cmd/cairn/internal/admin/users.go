// This file manages users, join tokens and API tokens.

package admin

import (
	"context"
	"crypto/sha256"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Trust returns the cluster's trust list and its metadata nodes. The list is nil if the cluster has
// no authentication.
func (s SecurityService) Trust(ctx context.Context) (*pb.Trust, []*pb.NodeReply, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Cluster{Cluster: true}, Trust: 1})
	return rep.GetTrust(), rep.GetNodes(), err
}

// joinToken creates a join token and returns it. op specifies who may use the token and when it
// expires.
func (s SecurityService) joinToken(ctx context.Context, op *pb.MakeToken, permits ...*pb.KeyPermit) (string, error) {
	trust, nodes, err := s.Trust(ctx)
	if err != nil {
		return "", err
	}
	if trust == nil {
		return "", status.Errorf(status.Unsupported, "authentication is not enabled on this cluster: enable it with `cairn secure`")
	}
	name := op.Name
	if name == "" {
		name = keyring.AnyHost
	}
	t := keyring.NewTicket(name, nodes)
	t.Permits = permits
	sum := sha256.Sum256(t.Secret)
	op.SecretSha256 = sum[:]
	if err := s.Do(ctx, &pb.Command{Op: &pb.Command_MakeToken{MakeToken: op}}); err != nil {
		return "", err
	}
	s.Users().warnOfOtherRole(trust, op.Name, op.Role)
	if op.Role == "" && len(nodes) == 1 && nodes[0].Addr == "127.0.0.1:7100" { // as the package configures it
		s.Say("other machines cannot reach this cluster: run `cairn host set-address ADDRESS` first, and create a new token")
	}
	return keyring.WriteTicket(t)
}

// InviteUser describes a single-use login token for a user.
type InviteUser struct {
	Name     string // NAME, or TENANT/NAME for a tenant user
	Role     string
	Valid    time.Duration // time until the token expires
	KeyValid time.Duration // time until the credential that is obtained with it expires
}

// Invite creates a login token for a user and returns it.
func (s UserService) Invite(ctx context.Context, r InviteUser) (string, error) {
	return s.Security().joinToken(ctx, &pb.MakeToken{Name: PersonName(r.Name), Role: r.Role, Uses: 1, ValidSeconds: units.Seconds(r.Valid), KeySeconds: units.Seconds(r.KeyValid)})
}

// OneTimeLogin creates a single-use token that is short enough for a link. A user logs in to the
// console with it, or exchanges it for an API token. The token expires after valid, and the
// resulting credential after key.
func (s UserService) OneTimeLogin(ctx context.Context, name, role string, valid, key time.Duration) (string, error) {
	token, err := s.Invite(ctx, InviteUser{Name: name, Role: role, Valid: valid, KeyValid: key})
	if err != nil {
		return "", err
	}
	t, err := keyring.ReadTicket(token)
	if err != nil {
		return "", err
	}
	return keyring.WriteOneTime(t), nil
}

// APIToken creates a credential encoded as a single string, for a program or a browser.
func (s UserService) APIToken(ctx context.Context, name, role string, key time.Duration) (string, error) {
	ticket, err := s.Invite(ctx, InviteUser{Name: name, Role: role, Valid: shortWait, KeyValid: key})
	if err != nil {
		return "", err
	}
	t, err := keyring.ReadTicket(ticket)
	if err != nil {
		return "", err
	}
	return JoinPortable(ctx, t)
}

// OwnToken creates an additional API token for the logged-in user. It has the user's role, and
// expires with the user's own credential, or after valid if that is sooner and not 0.
func (s UserService) OwnToken(ctx context.Context, l *Login, valid time.Duration) (string, error) {
	if l == nil {
		return "", status.Errorf(status.Invalid, "missing user name: run `cairn api token NAME`. The name is optional only if you have logged in with `cairn login`")
	}
	if valid > 0 { // a metadata leader of an earlier release would ignore it, and does not know this query
		if _, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Credentials{Credentials: true}}); err != nil {
			return "", needsFinish(err, "limiting the lifetime of your own token")
		}
	}
	word, err := keyring.NewPortable()
	if err != nil {
		return "", err
	}
	keys, err := keyring.OfPortable(word)
	if err != nil {
		return "", err
	}
	return word, s.Meta.AddKeyFor(ctx, keys.Key(), units.Seconds(valid))
}

// JoinPortable generates a credential encoded as a single string, and registers it with the ticket
// t.
func JoinPortable(ctx context.Context, t *pb.Ticket) (string, error) {
	word, err := keyring.NewPortable()
	if err != nil {
		return "", err
	}
	keys, err := keyring.OfPortable(word)
	if err != nil {
		return "", err
	}
	_, err = metaclient.Join(ctx, keys, t, t.Name)
	return word, err
}

// trustPropagationWait is how long hosts may take to receive a new trust list, which arrives with a
// heartbeat.
const trustPropagationWait = 10 * time.Second

// awaitTrust waits until every host that is up uses the given version of the trust list. It reports
// the hosts that do not in time.
func (s SecurityService) awaitTrust(ctx context.Context, number uint64) error {
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, trustPropagationWait)
	defer cancel()
	for _, h := range hosts {
		for h.Up {
			rep, err := metaclient.CallHost(ctx, s.Meta, h.Host, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
			if err == nil && rep.Trust >= number {
				break
			}
			if linux.Sleep(ctx, 100*time.Millisecond) != nil {
				s.Say("host %s has not received the change yet; it will when it reaches the metadata service", h.Host.Name)
				break
			}
		}
	}
	return nil
}

// PersonName converts a user name, NAME or TENANT/NAME, to its form in the trust list.
func PersonName(name string) string {
	if strings.Contains(name, "/") {
		return state.TenantKind + name
	}
	return state.UserKind + name
}

// userName is the inverse of PersonName. It reports false for entries that are not users.
func userName(listed string) (name string, is bool) {
	if name, is = strings.CutPrefix(listed, state.TenantKind); is {
		return name, true
	}
	return strings.CutPrefix(listed, state.UserKind)
}

// Remove permanently revokes all credentials of a name.
func (s UserService) Remove(ctx context.Context, name string) error {
	return s.changeUser(ctx, name, &pb.Command{Op: &pb.Command_ChangeTrust{ChangeTrust: &pb.ChangeTrust{Remove: []string{name}}}})
}

// KeyTime is the default lifetime of a user's credential.
const KeyTime = 90 * 24 * time.Hour
