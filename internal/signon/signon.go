// Package signon defines the names and roles of users who log in through an identity provider. The
// metadata, the access rules and the configuration share them. It does not talk to a provider.
package signon

import (
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// Prefix begins the name of each such user, and of no new local user.
const Prefix = "sso:"

// KeyKind is the kind of the key of a session.
const KeyKind = "sso"

// MaxSession is the longest time for which a login is valid.
const MaxSession = 7 * 24 * time.Hour

// IsUser reports whether a name in the key list is that of a provider's user.
func IsUser(listed string) bool {
	return !strings.HasPrefix(listed, "meta/") && strings.Contains(listed, "/"+Prefix)
}

// CheckGrant refuses anything but either a tenant or a role that can use the console.
func CheckGrant(role, tenant string) error {
	if tenant != "" && role == "" || tenant == "" && slices.Contains([]string{"viewer", "operator", "admin"}, role) {
		return nil
	}
	return status.Errorf(status.Invalid, "give either a tenant, or one of the roles viewer, operator and admin")
}
