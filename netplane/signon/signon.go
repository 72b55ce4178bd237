// Package signon defines the names and roles of users who log in through an identity provider. The
// metadata, the access rules and the configuration share them. It does not talk to a provider.
package signon

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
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

// Account identifies a user (OpenID Connect Core, 5.7). A name does not: it can change, and two accounts can have the same.
func Account(issuer, subject string) string {
	return fmt.Sprintf("%.16x", sha256.Sum256(fmt.Appendf(nil, "%+q %+q", issuer, subject)))
}

// IsKeyOf reports whether a session's key belongs to a user. A key from before state version 9 has only its name.
func IsKeyOf(id *pb.Identity, account, user string) bool {
	if id.Account != "" {
		return id.Account == account
	}
	return id.Kind == KeyKind && strings.HasSuffix(id.Name, "/"+Prefix+user)
}

// CheckGrant refuses anything but either a tenant or a role that can use the console.
func CheckGrant(role, tenant string) error {
	if tenant != "" && role == "" || tenant == "" && slices.Contains([]string{"viewer", "operator", "admin"}, role) {
		return nil
	}
	return status.Errorf(status.Invalid, "give either a tenant, or one of the roles viewer, operator and admin")
}
