package state

import (
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// This file has helpers for user identities. The key list names a user as user/NAME, and a tenant
// user as tenant/TENANT/NAME.

// IsPerson reports whether a name in the key list belongs to a user rather than a machine.
func IsPerson(name string) bool {
	return strings.HasPrefix(name, UserKind) || strings.HasPrefix(name, TenantKind)
}

// checkPerson refuses a name that a local user cannot have.
func (a *apply) checkPerson(name string) error {
	if a.isProviderName(name) {
		return errProviderName(name)
	}
	name, is := strings.CutPrefix(name, TenantKind)
	if !is {
		return nil
	}
	tenant, person, _ := strings.Cut(name, "/")
	if !validName(person) {
		return badName("user", person)
	}
	return a.checkMayHaveUsers(tenant)
}

// checkMayHaveUsers refuses a tenant that does not exist or has a dot in its name. The names of
// a tenant's objects begin with the tenant's name, and the part before the first dot must identify
// the tenant.
func (a *apply) checkMayHaveUsers(tenant string) error {
	switch {
	case a.kv.Get(key(tTenant, tenant)) == nil || tenant == "":
		return status.Errorf(status.NotFound, "there is no tenant %q: create it with `cairn tenant create`", tenant)
	case strings.Contains(tenant, "."):
		return status.Errorf(status.Invalid, "tenant %s cannot have users because its name contains a dot: objects that tenant users create are named TENANT.NAME", tenant)
	}
	return nil
}

// usersOfTenant returns the tenant's users who have a credential or a valid token.
func (a *apply) usersOfTenant(tenant string) (names []string) {
	prefix := TenantKind + tenant + "/"
	for _, id := range TrustOf(a.kv).GetKeys() {
		if strings.HasPrefix(id.Name, prefix) && id.RemovedUnixNs == 0 {
			names = append(names, strings.TrimPrefix(id.Name, TenantKind))
		}
	}
	for _, t := range Tokens(a.kv) {
		if strings.HasPrefix(t.Name, prefix) && t.UntilUnixNs >= a.now {
			names = append(names, strings.TrimPrefix(t.Name, TenantKind))
		}
	}
	return names
}
