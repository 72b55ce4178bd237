// This file lists and revokes users' credentials, and changes their role.

package userops

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// User is an entry of `cairn user ls -o json`: one credential of a user.
type User struct {
	_ struct{} `doc:"a credential of a user"`

	Name      string `json:"name" doc:"name of the user"`
	Role      string `json:"role" enum:"admin,operator,viewer,tenant,metrics,attach" doc:"its role"`
	Until     string `json:"until" doc:"when it expires; empty for never"`
	ID        string `json:"id" doc:"ID, which is never reused"`
	Kind      string `json:"kind" doc:"login, token, local, narrowed, sso or pending; empty if an earlier release created it"`
	Created   string `json:"created" doc:"when it was created; empty if that is unknown"`
	CreatedBy string `json:"createdBy" doc:"ID of the credential with which the user created this token"`
	LastUsed  string `json:"lastUsed" doc:"its last use, up to an hour behind; empty if none is recorded"`

	ETag string `json:"etag,omitempty" doc:"identifies the object and its settings, for If-Match"` // of the user, with all their credentials
}

func timeOrNone(unixNs int64) string {
	if unixNs == 0 {
		return ""
	}
	return units.Time(unixNs)
}

// credentials returns the valid credentials that the caller may see.
func (s UserService) credentials(ctx context.Context) ([]*pb.Credential, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Credentials{Credentials: true}})
	return rep.GetCredentials(), err
}

// List returns the credentials of all users or, to a user who cannot see the cluster, their own.
func (s UserService) List(ctx context.Context) ([]User, error) {
	all, err := s.credentials(ctx)
	users := []User{}
	for _, c := range all {
		id := c.Identity
		users = append(users, User{Name: state.UserName(id.Name), Role: id.Role, Until: timeOrNone(id.UntilUnixNs), ID: state.KeyID(id.Key), Kind: id.Kind,
			Created: timeOrNone(id.CreatedUnixNs), CreatedBy: state.KeyID(id.Parent), LastUsed: timeOrNone(c.UsedUnixNs)})
	}
	tagAccounts(users)
	return users, err
}

// loginTokens returns the users' login tokens that are neither used nor expired.
func (s UserService) loginTokens(ctx context.Context) ([]*pb.JoinToken, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tokens{Tokens: true}})
	return slices.DeleteFunc(rep.GetTokens(), func(t *pb.JoinToken) bool {
		return !state.IsPerson(t.Name) || t.UntilUnixNs < time.Now().UnixNano()
	}), err
}

// Pending returns the login tokens that can still be used.
func (s UserService) Pending(ctx context.Context) ([]User, error) {
	tokens, err := s.loginTokens(ctx)
	users := []User{}
	for _, t := range tokens {
		users = append(users, User{Name: state.UserName(t.Name), Role: t.Role, Until: timeOrNone(t.UntilUnixNs), ID: state.KeyID(t.SecretSha256), Kind: "pending"})
	}
	return users, err
}

// changeUser changes a user's entries in the trust list, and waits until the hosts enforce that. A
// caller who changes their own entries may no longer be allowed to ask.
func (s UserService) changeUser(ctx context.Context, listed string, cmd *pb.Command) error {
	own := s.Meta.KeyName() == listed
	if err := s.Do(ctx, cmd); err != nil || own {
		return err
	}
	t, _, err := Security(s.Session).Trust(ctx)
	if err == nil {
		err = Security(s.Session).awaitTrust(ctx, t.GetNumber())
	}
	if err != nil {
		s.Say("the change is made, but the hosts may not have received it yet: %s", status.Plain(err))
	}
	return nil
}

// SetRole changes a user's role.
type SetRole struct {
	request.Sets `kind:"user"`

	Name  string `json:"-" path:"name" doc:"name of the user; for a tenant's user TENANT/NAME, with the slash written as %2F"`
	Role  string `json:"role" flag:"role" enum:"viewer,operator,admin,metrics,attach" doc:"new role: admin, attach, metrics, operator, viewer"`
	Force bool   `json:"force,omitempty" flag:"force" doc:"even if no administrator remains"`
}

// Validate checks what needs no cluster.
func (r SetRole) Validate() error { return checkRoleName(r.Role) }

// SetRole changes the role of all of a user's credentials and login tokens.
func (s UserService) SetRole(ctx context.Context, r SetRole) error {
	if err := r.Validate(); err != nil {
		return err
	}
	return s.changeUser(ctx, PersonName(r.Name), &pb.Command{LastAdmin: r.Force, Op: &pb.Command_SetRole{SetRole: &pb.SetRole{Name: PersonName(r.Name), Role: r.Role}}})
}

// RevokeCredential names a credential to revoke.
type RevokeCredential struct {
	request.Removes `kind:"credential"`

	ID    string `json:"-" path:"id" doc:"ID of a credential, API token or unused login token"`
	Force bool   `json:"-" query:"force" flag:"force" doc:"even if no administrator remains"`
}

// Revoke revokes the credential or login token with the given id, and the tokens that its user has
// created with that credential.
func (s UserService) Revoke(ctx context.Context, r RevokeCredential) error {
	id := r.ID
	all, err := s.credentials(ctx)
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(all, func(c *pb.Credential) bool { return state.KeyID(c.Identity.Key) == id }); i >= 0 {
		return s.revoke(ctx, all[i].Identity, all, r.Force)
	}
	tokens, err := s.loginTokens(ctx)
	if err != nil && status.Of(err) != status.Permission {
		return err
	}
	for _, t := range tokens {
		if state.KeyID(t.SecretSha256) == id {
			return s.Do(ctx, &pb.Command{Op: &pb.Command_RevokeToken{RevokeToken: &pb.RevokeToken{SecretSha256: t.SecretSha256}}})
		}
	}
	return state.NoKey(id)
}

func (s UserService) revoke(ctx context.Context, id *pb.Identity, all []*pb.Credential, force bool) error {
	if err := s.changeUser(ctx, id.Name, &pb.Command{LastAdmin: force, Op: &pb.Command_RevokeKey{RevokeKey: &pb.RevokeKey{Key: id.Key}}}); err != nil {
		return err
	}
	var tokens []string
	for _, c := range all {
		if bytes.Equal(c.Identity.Parent, id.Key) {
			tokens = append(tokens, state.KeyID(c.Identity.Key))
		}
	}
	if len(tokens) > 0 {
		s.Say("the tokens that were created with it are revoked too: %s", strings.Join(tokens, ", "))
	}
	if name := state.UserName(id.Name); id.Kind == state.LocalKey {
		s.Say("as a member of the group cairn, %s gets a new credential with the next command; `cairn user rm %s` prevents that", name, name)
	}
	return nil
}

// Logout revokes the key of a login. The user's other credentials stay valid. Without force, it returns
// status.Held for the last key that any administrator has.
func (s UserService) Logout(ctx context.Context, l *Login, force bool) error {
	return s.Do(ctx, &pb.Command{LastAdmin: force, Op: &pb.Command_RevokeKey{RevokeKey: &pb.RevokeKey{Key: l.Keys.Key(), KeepTokens: true}}})
}

// CheckRole refuses a role other than that of an existing user.
func (s UserService) CheckRole(ctx context.Context, name, role string) error {
	t, _, err := Security(s.Session).Trust(ctx)
	if err != nil {
		return err
	}
	tokens, err := s.loginTokens(ctx)
	if has := state.RoleOfName(t, tokens, PersonName(name), time.Now().UnixNano()); err == nil && has != "" && has != role {
		return state.OtherRole(PersonName(name), has, role)
	}
	return nil // creating the token reports a failure, such as a missing right, in its own terms
}

// warnOfOtherRole says so if a new credential has another role than its user's.
func (s UserService) warnOfOtherRole(t *pb.Trust, listed, role string) {
	if has, name := state.RoleOfName(t, nil, listed, time.Now().UnixNano()), state.UserName(listed); has != "" && has != role {
		s.Say("the new credential has the role %s, and %s keeps those with the role %s", role, name, has)
	}
}

// credentialsThat returns the matching credentials and unused login tokens, or ErrAbsent.
func credentialsThat(ctx context.Context, s *admin.Session, match func(User) bool) (found []User, err error) {
	all, err := Users(s).List(ctx)
	if err != nil {
		return nil, err
	}
	pending, err := Users(s).Pending(ctx)
	for _, u := range append(all, pending...) {
		if u.LastUsed, u.ETag = "", ""; match(u) {
			found = append(found, u)
		}
	}
	switch {
	case len(found) == 0: // only an administrator sees them all
		return nil, cmp.Or(err, admin.ErrAbsent)
	case status.Of(err) == status.Permission:
		return found, nil
	}
	return found, err
}

func init() {
	admin.ObjectKinds["user"] = admin.ObjectKind{Read: readUser}
	admin.ObjectKinds["account"] = admin.ObjectKind{Read: readAccount}
	admin.ObjectKinds["credential"] = admin.ObjectKind{Read: readCredential}
}

func readUser(ctx context.Context, s *admin.Session, name string) (any, error) {
	if err := Users(s).checkSignOnName(ctx, name); err != nil {
		return nil, err
	}
	return credentialsThat(ctx, s, func(u User) bool { return u.Name == name })
}

// accountsOf returns each user's credentials, without what their use changes. Unlike readUser, it leaves out login
// tokens, which only administrators see.
func accountsOf(credentials []User) map[string][]User {
	accounts := map[string][]User{}
	for _, u := range credentials {
		u.LastUsed, u.ETag = "", ""
		accounts[u.Name] = append(accounts[u.Name], u)
	}
	return accounts
}

// tagAccounts gives each credential the tag of its user's account.
func tagAccounts(credentials []User) {
	tags := map[string]string{}
	for name, account := range accountsOf(credentials) {
		tags[name], _ = etag.Hash(account) // it holds only strings
	}
	for i, u := range credentials {
		credentials[i].ETag = tags[u.Name]
	}
}

func readAccount(ctx context.Context, s *admin.Session, name string) (any, error) {
	all, err := Users(s).List(ctx)
	account := accountsOf(all)[name]
	if account == nil {
		err = cmp.Or(err, admin.ErrAbsent)
	}
	return account, err
}

func readCredential(ctx context.Context, s *admin.Session, id string) (any, error) {
	return credentialsThat(ctx, s, func(u User) bool { return u.ID == id })
}
