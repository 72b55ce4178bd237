// This file defines the operations on users and their credentials.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/proto/pb"
)

// Token is a secret with which a user logs in.
type Token struct {
	_ struct{} `doc:"a token with which a user logs in"`

	Token string `json:"token" doc:"the token, which is secret"`
}

var userOps = []op{
	get("/users", "users", "List the credentials of all users or, to those who cannot see the cluster, their own", []rpc{queryRPC(&pb.QueryRequest_Credentials{Credentials: true})},
		fixedCommand[none]("user", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]userops.User, error) {
			return userops.Users(s).List(ctx)
		}),
	get("/login-tokens", "loginTokens", "List the login tokens that have not been used yet", seeTokens, fixedCommand[none]("user", "ls", "--pending", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]userops.User, error) {
			return userops.Users(s).Pending(ctx)
		}),
	mutate(http.MethodPost, "/users", "addUser", "Add a user, and return a one-time login token", makeToken,
		withFlags[userops.InviteUser]("user add {Name}"),
		func(ctx context.Context, s *admin.Session, in userops.InviteUser) (Token, error) {
			token, err := userops.Users(s).Invite(ctx, in)
			return Token{Token: token}, err
		}),
	mutate(http.MethodPost, "/api-tokens", "createAPIToken", "Create an API token", makeToken,
		withFlags[userops.NewCredential]("api token {Name}"),
		func(ctx context.Context, s *admin.Session, in userops.NewCredential) (Token, error) {
			token, err := userops.Users(s).APIToken(ctx, in)
			return Token{Token: token}, err
		}),
	mutate(http.MethodPost, "/users/{name}", "setRole", "Change a user's role", []rpc{commandRPC(&pb.Command_SetRole{SetRole: &pb.SetRole{}})},
		withFlags[userops.SetRole]("user set {Name}"), do(userops.Users, userops.UserService.SetRole)),
	mutate(http.MethodDelete, "/users/{name}", "removeUser", "Remove a user, and revoke all their credentials", changeTrust,
		withFlags[userops.RemoveUser]("user rm {Name}"), do(userops.Users, userops.UserService.Remove)),
	mutate(http.MethodDelete, "/credentials/{id}", "revokeCredential", "Revoke one credential or token; only administrators can revoke those of others",
		[]rpc{commandRPC(&pb.Command_RevokeKey{RevokeKey: &pb.RevokeKey{}})},
		withFlags[userops.RevokeCredential]("user revoke {ID}"), do(userops.Users, userops.UserService.Revoke)),
}
