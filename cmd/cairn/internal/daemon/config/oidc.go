// This file holds the settings of single sign-on.

package config

import (
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"time"

	"github.com/cairnstore/cairn/netplane/signon"
)

// OIDC describes the OpenID Connect provider through which users log in to a node's console.
type OIDC struct {
	Issuer           string      `toml:"issuer"`
	ClientID         string      `toml:"client_id"`
	ClientSecretFile string      `toml:"client_secret_file,omitempty"` // empty for a public client
	CAFile           string      `toml:"ca_file,omitempty"`            // empty for the system's authorities
	Scopes           []string    `toml:"scopes,omitempty"`             // in addition to openid
	UserClaim        string      `toml:"user_claim,omitempty"`
	GroupsClaim      string      `toml:"groups_claim,omitempty"`
	SessionMax       string      `toml:"session_max,omitempty"`
	Groups           []OIDCGroup `toml:"group"` // the first that a user is in applies

	SessionLasts time.Duration `toml:"-"` // SessionMax or its default
}

// OIDCGroup gives the members of one of the provider's groups either a role or a tenant.
type OIDCGroup struct {
	Name   string `toml:"name"`
	Role   string `toml:"role,omitempty"`
	Tenant string `toml:"tenant,omitempty"`
}

// IsSecureURL reports whether secrets may be sent to a URL: it uses TLS, or stays on this machine.
func IsSecureURL(text string) bool {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || u.User != nil {
		return false
	}
	ip, _ := netip.ParseAddr(u.Hostname()) // a name gives the zero address
	return u.Scheme == "https" || u.Scheme == "http" && (ip.IsLoopback() || u.Hostname() == "localhost")
}

// check neither reads the files nor contacts the provider, because a node must start without them.
func (c *OIDC) check(consoleURL string) (err error) {
	switch {
	case c == nil:
		return nil
	case consoleURL == "":
		return fmt.Errorf("[oidc] needs http_url: the console's address, to which the provider sends users back")
	case !IsSecureURL(c.Issuer):
		return fmt.Errorf("oidc.issuer must be the provider's https:// URL; http:// is allowed only on loopback")
	case c.ClientID == "":
		return fmt.Errorf("oidc.client_id is missing: register the console with the provider to get one")
	}
	if c.SessionLasts, err = spanOr("oidc.session_max", c.SessionMax, 8*time.Hour); err != nil {
		return err
	}
	if c.SessionLasts < time.Minute || c.SessionLasts > signon.MaxSession {
		return fmt.Errorf("oidc.session_max = %q is not between 1m and 7d", c.SessionMax)
	}
	for i, g := range c.Groups {
		if g.Name == "" || slices.ContainsFunc(c.Groups[:i], func(o OIDCGroup) bool { return o.Name == g.Name }) {
			return fmt.Errorf("oidc.group %q is listed twice or has no name", g.Name)
		}
		if err := signon.CheckGrant(g.Role, g.Tenant); err != nil {
			return fmt.Errorf("oidc.group %q: %w", g.Name, err)
		}
	}
	return nil
}
