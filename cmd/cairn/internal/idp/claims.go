// This file turns a provider's claims into a user with a role or a tenant.

package idp

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/netplane/signon"
	"github.com/cairnstore/cairn/proto/status"
)

// User is an authenticated user.
type User struct {
	Name    string
	Subject string           // the provider's permanent ID
	Account string           // see signon.Account
	Group   config.OIDCGroup // the mapping that applies
}

type claims map[string]any

func (p *Provider) userClaim() string   { return cmp.Or(p.UserClaim, "email") }
func (p *Provider) groupsClaim() string { return cmp.Or(p.GroupsClaim, "groups") }

// addUserInfo adds the claims that the provider has left out of the ID token.
func (c claims) addUserInfo(ctx context.Context, remote *oidc.Provider, token *oauth2.Token) error {
	var more claims
	info, err := remote.UserInfo(ctx, oauth2.StaticTokenSource(token))
	if err == nil {
		err = info.Claims(&more)
	}
	if err != nil {
		return unavailable(err)
	}
	if info.Subject != c["sub"] {
		return status.Errorf(status.Permission, "the identity provider has described another user than the one who logged in: log in again")
	}
	for name, value := range more {
		if c[name] == nil {
			c[name] = value
		}
	}
	return nil
}

func (p *Provider) userOf(subject string, c claims) (*User, error) {
	name, _ := c[p.userClaim()].(string)
	user := &User{Name: name, Subject: subject, Account: signon.Account(p.Issuer, subject)}
	switch {
	case name == "":
		return nil, status.Errorf(status.Permission, "the identity provider sent no claim %q with your name: an administrator should check oidc.user_claim and oidc.scopes", p.userClaim())
	case (p.userClaim() == "email" || p.groupsClaim() == "email") && fmt.Sprint(c["email_verified"]) == "false": // some providers send a string
		return nil, status.Errorf(status.Permission, "the address %.200q is not verified: verify it with the identity provider, or ask an administrator to correct its claim email_verified or to choose another oidc.user_claim", c["email"])
	case c[p.groupsClaim()] == nil && c["_claim_names"] != nil:
		return nil, status.Errorf(status.Permission, "%.200q has too many groups for the identity provider to send: an administrator should make it send only those assigned to this application", name)
	case c[p.groupsClaim()] == nil:
		return user, status.Errorf(status.Permission, "%.200q has no access to this cluster, because the identity provider sent no groups: ask an administrator to add you to one, or to check oidc.groups_claim and oidc.scopes", name)
	}
	groups, isList := c[p.groupsClaim()].([]any)
	if !isList {
		groups = []any{c[p.groupsClaim()]}
	}
	for _, g := range p.Groups {
		if slices.Contains(groups, any(g.Name)) {
			user.Group = g
			return user, nil
		}
	}
	return user, status.Errorf(status.Permission, "%.200q has no access to this cluster, because none of your groups is mapped to a role or a tenant: ask an administrator to add you to such a group", name)
}

// Fingerprint identifies a mapping, together with the settings that give it its meaning. Sessions store it.
func (p *Provider) Fingerprint(g config.OIDCGroup) string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%+q", []string{p.Issuer, p.ClientID, p.userClaim(), p.groupsClaim(), g.Name, g.Role, g.Tenant})))
}

// HasMapping reports whether the mapping with a fingerprint is still configured. p may be nil.
func (p *Provider) HasMapping(fingerprint string) bool {
	return p != nil && slices.ContainsFunc(p.Groups, func(g config.OIDCGroup) bool { return p.Fingerprint(g) == fingerprint })
}
