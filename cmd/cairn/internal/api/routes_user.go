// This file defines the operations on users and their credentials.

package api

import (
	"cmp"
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Token is a secret with which a user logs in.
type Token struct {
	Token string `json:"token"`
}

type newCredential struct {
	Name     string `json:"name" doc:"name of the user, without the tenant's"`
	Role     string `json:"role,omitempty" flag:"role" enum:"viewer,operator,admin,metrics,attach" doc:"role; default viewer"`
	Tenant   string `json:"tenant,omitempty" flag:"tenant" doc:"tenant that the user belongs to, instead of a role"`
	KeyValid uint32 `json:"keyValidSeconds,omitempty" flag:"key-valid,seconds" doc:"lifetime of the credential; default 90 days"`
}

// user returns the full name and the role.
func (in newCredential) user() (name, role string, err error) {
	switch {
	case in.Name == "":
		return "", "", status.Errorf(status.Invalid, "name is missing")
	case in.Tenant != "" && in.Role != "":
		return "", "", status.Errorf(status.Invalid, "give either a role or a tenant: a tenant's users all have the role tenant")
	case in.Tenant != "":
		return in.Tenant + "/" + in.Name, "tenant", nil
	}
	return in.Name, cmp.Or(in.Role, "viewer"), nil
}

type newUser struct {
	newCredential
	Valid uint32 `json:"validSeconds,omitempty" flag:"valid,seconds" doc:"lifetime of the login token; default: a day"`
}

type oneUser struct {
	Name string `json:"-" path:"name" doc:"name of the user; for a tenant's user TENANT/NAME, with the slash written as %2F"`
}

type roleChange struct {
	oneUser
	Role string `json:"role" flag:"role" enum:"viewer,operator,admin,metrics,attach" doc:"new role"`
}

type oneCredential struct {
	ID string `json:"-" path:"id" doc:"ID of a credential, API token or unused login token"`
}

var userOps = []op{
	get("/users", "users", "List the credentials of all users or, to those who cannot see the cluster, their own", []rpc{queryRPC(&pb.QueryRequest_Credentials{Credentials: true})},
		fixedCommand[none]("user", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]admin.User, error) { return s.Users().List(ctx) }),
	get("/login-tokens", "loginTokens", "List the login tokens that have not been used yet", seeTokens, fixedCommand[none]("user", "ls", "--pending", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]admin.User, error) {
			return s.Users().Pending(ctx)
		}),
	mutate(http.MethodPost, "/users", "addUser", "Add a user, and return a one-time login token", makeToken, withFlags[newUser]("user add {Name}"), addUser),
	mutate(http.MethodPost, "/api-tokens", "createAPIToken", "Create an API token", makeToken, withFlags[newCredential]("api token {Name}"),
		func(ctx context.Context, s *admin.Session, in newCredential) (out Token, err error) {
			name, role, err := in.user()
			if err == nil {
				out.Token, err = s.Users().APIToken(ctx, name, role, cmp.Or(seconds(in.KeyValid), admin.KeyTime))
			}
			return out, err
		}),
	mutate(http.MethodPost, "/users/{name}", "setRole", "Change a user's role", []rpc{commandRPC(&pb.Command_SetRole{SetRole: &pb.SetRole{}})}, withFlags[roleChange]("user set {Name}"),
		func(ctx context.Context, s *admin.Session, in roleChange) (none, error) {
			if in.Role == "" {
				return none{}, errNothingToChange
			}
			return none{}, s.Users().SetRole(ctx, in.Name, in.Role)
		}),
	mutate(http.MethodDelete, "/users/{name}", "removeUser", "Remove a user, and revoke all their credentials", changeTrust, withFlags[oneUser]("user rm {Name}"),
		func(ctx context.Context, s *admin.Session, in oneUser) (none, error) {
			return none{}, s.Users().Remove(ctx, admin.PersonName(in.Name))
		}),
	mutate(http.MethodDelete, "/credentials/{id}", "revokeCredential", "Revoke one credential or token; only administrators can revoke those of others",
		[]rpc{commandRPC(&pb.Command_RevokeKey{RevokeKey: &pb.RevokeKey{}})}, withFlags[oneCredential]("user revoke {ID}"),
		func(ctx context.Context, s *admin.Session, in oneCredential) (none, error) {
			return none{}, s.Users().Revoke(ctx, in.ID)
		}),
}

func addUser(ctx context.Context, s *admin.Session, in newUser) (out Token, err error) {
	name, role, err := in.user()
	if err == nil && in.Role != "" { // it may be meant to replace the user's role
		err = s.Users().CheckRole(ctx, name, role)
	}
	if err == nil {
		out.Token, err = s.Users().Invite(ctx, admin.InviteUser{Name: name, Role: role,
			Valid: cmp.Or(seconds(in.Valid), admin.DefaultTokenValidity), KeyValid: cmp.Or(seconds(in.KeyValid), admin.KeyTime)})
	}
	return out, err
}
