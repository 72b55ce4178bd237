// This file manages users, join tokens and API tokens.

package userops

import (
	"cmp"
	"context"
	"crypto/sha256"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/access"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Trust returns the cluster's trust list and its metadata nodes. The list is nil if the cluster has
// no authentication.
func (s SecurityService) Trust(ctx context.Context) (*pb.Trust, []*pb.NodeReply, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Cluster{Cluster: true}, Trust: 1})
	return rep.GetTrust(), rep.GetNodes(), err
}

// JoinToken creates a join token and returns it. op specifies who may use the token and when it
// expires.
func (s SecurityService) JoinToken(ctx context.Context, op *pb.MakeToken, permits ...*pb.KeyPermit) (string, error) {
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
	Users(s.Session).warnOfOtherRole(trust, op.Name, op.Role)
	if op.Role == "" && len(nodes) == 1 && nodes[0].Addr == "127.0.0.1:7100" { // as the package configures it
		s.Say("other machines cannot reach this cluster: run `cairn host set-address ADDRESS` first, and create a new token")
	}
	return keyring.WriteTicket(t)
}

// InviteUser describes a single-use login token for a user.
type InviteUser struct {
	request.Creates

	NewCredential
	ValidSeconds uint32 `json:"validSeconds,omitempty" flag:"valid,seconds" default:"24h" doc:"lifetime of the login token"`
}

// NewCredential describes the credential of a user, or an API token.
type NewCredential struct {
	request.Creates

	Name       string `json:"name" doc:"name of the user, without the tenant's"`
	Role       string `json:"role,omitempty" flag:"role,nonempty" shown:"viewer" enum:"viewer,operator,admin,metrics,attach" doc:"role: admin, attach, metrics, operator, viewer"`
	Tenant     string `json:"tenant,omitempty" flag:"tenant" doc:"tenant that the user belongs to, instead of a role"`
	KeySeconds uint32 `json:"keyValidSeconds,omitempty" flag:"key-valid,seconds" default:"90d" doc:"lifetime of the credential"`
}

// Validate checks what needs no cluster.
func (r NewCredential) Validate() error { return checkRoleName(cmp.Or(r.Role, "viewer")) }

// Invite creates a login token for a user and returns it.
func (s UserService) Invite(ctx context.Context, r InviteUser) (string, error) {
	if s.IfNotExists() {
		return s.ensureInvited(ctx, r)
	}
	op, err := r.token(int64(r.ValidSeconds))
	if err == nil && r.Role != "" { // it may be meant to replace the user's role
		err = s.CheckRole(ctx, r.Name, r.Role)
	}
	if err != nil {
		return "", err
	}
	return Security(s.Session).JoinToken(ctx, op)
}

func (r NewCredential) token(validSeconds int64) (*pb.MakeToken, error) {
	op := &pb.MakeToken{Name: PersonName(r.Name), Role: cmp.Or(r.Role, "viewer"), Uses: 1, ValidSeconds: validSeconds, KeySeconds: int64(r.KeySeconds)}
	switch {
	case r.Name == "":
		return nil, status.Errorf(status.Invalid, "the user's name is missing")
	case r.Tenant == "":
		return op, r.Validate()
	case r.Role != "":
		return nil, status.Errorf(status.Invalid, "give either a role or a tenant: a tenant's users all have the role tenant")
	}
	op.Name, op.Role = PersonName(r.Tenant+"/"+r.Name), "tenant"
	return op, nil
}

func checkRoleName(role string) error {
	switch roles := strings.Join(slices.Sorted(maps.Keys(access.ByName)), ", "); {
	case role == "":
		return status.Errorf(status.Invalid, "missing --role: valid roles are %s", roles)
	case access.ByName[role] == 0:
		return status.Errorf(status.Invalid, "--role %s: valid roles are %s", role, roles)
	}
	return nil
}

// OneTimeLogin creates a single-use token that is short enough for a link. A user logs in to the
// console with it, or exchanges it for an API token. The token expires after valid, and the
// resulting credential after key.
func (s UserService) OneTimeLogin(ctx context.Context, name, role string, valid, key time.Duration) (string, error) {
	token, err := Security(s.Session).JoinToken(ctx, &pb.MakeToken{Name: PersonName(name), Role: role, Uses: 1, ValidSeconds: units.Seconds(valid), KeySeconds: units.Seconds(key)})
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
func (s UserService) APIToken(ctx context.Context, r NewCredential) (string, error) {
	if s.IfNotExists() {
		return s.ensureCredential(ctx, r, "token", func() (string, error) { return s.APIToken(ctx, r) })
	}
	op, err := r.token(units.Seconds(admin.ShortWait))
	if err != nil {
		return "", err
	}
	ticket, err := Security(s.Session).JoinToken(ctx, op)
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

// RemoveUser names a user to remove.
type RemoveUser struct {
	request.Removes `kind:"user"`

	Name  string `json:"-" path:"name" doc:"name of the user; for a tenant's user TENANT/NAME, with the slash written as %2F"`
	Force bool   `json:"-" query:"force" flag:"force" doc:"even if no administrator remains"`
}

// Remove permanently revokes all credentials of a user.
func (s UserService) Remove(ctx context.Context, r RemoveUser) error {
	name := PersonName(r.Name)
	if err := s.checkSignOnName(ctx, r.Name); err != nil {
		return err
	}
	return s.changeUser(ctx, name, &pb.Command{LastAdmin: r.Force, Op: &pb.Command_ChangeTrust{ChangeTrust: &pb.ChangeTrust{Remove: []string{name}}}})
}

// ensureInvited compares the role of the user, which may be stronger than that of one credential.
func (s UserService) ensureInvited(ctx context.Context, r InviteUser) (string, error) {
	_, err := r.token(0)
	if err == nil && r.Role != "" {
		err = s.CheckRole(ctx, r.Name, r.Role)
	}
	if status.Of(err) == status.Exists {
		err = status.New(status.Conflict, err.Error())
	}
	if err != nil {
		return "", err
	}
	return s.ensureCredential(ctx, r.NewCredential, "", func() (string, error) { return s.Invite(ctx, r) })
}

// ensureCredential returns "" instead of a new token if the user has a valid credential of the given
// kind. For "", that is any credential or unused login token.
func (s UserService) ensureCredential(ctx context.Context, r NewCredential, kind string, create func() (string, error)) (string, error) {
	op, err := r.token(0)
	if err != nil {
		return "", err
	}
	name, role := state.UserName(op.Name), r.Role
	what := "a credential of user " + name
	return admin.Ensure(s.Session, what, func() (string, error) {
		if _, err := s.Pending(ctx); err != nil { // only administrators may add users
			return "", err
		}
		found, err := credentialsThat(ctx, s.Session, func(u User) bool {
			until, never := time.Parse(time.RFC3339, u.Until)
			return u.Name == name && (kind == "" || u.Kind == kind) && (never != nil || until.After(time.Now()))
		})
		var d admin.Differences
		if err == nil && !slices.ContainsFunc(found, func(u User) bool { return u.Role == role }) {
			d.Given("role", found[0].Role, role)
		}
		return "", cmp.Or(err, d.Err(what))
	}, create)
}
