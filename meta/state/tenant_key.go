// This file keeps a tenant's volumes under the tenant's encryption key, so that destroying that key
// ends this tenant's data and no other's.

package state

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// foreignKey is the answer to every key that a tenant may not use. It does not depend on the key, and
// so does not reveal which keys, and which tenants, exist.
func foreignKey(t *pb.Tenant) error {
	return status.Errorf(status.Permission, "the volumes of tenant %s can be encrypted only with key %s: give no key name, or have an "+
		"administrator change the key with `cairn tenant set %[1]s --encrypt=KEY`", t.Name, cmp.Or(t.WrappedBy, defaultKey))
}

// KeyForRekey returns the key that a rekey of v, a volume of t, gets if it asks for one. "" and the
// default key stand for the tenant's. The volume may also keep the key that it has. byTenant says that
// a user of the tenant asks, who cannot choose a key even if the tenant has none.
func KeyForRekey(t *pb.Tenant, v *pb.Volume, asked string, byTenant bool) (string, error) {
	switch own := t.GetWrappedBy(); {
	case asked == "" || asked == defaultKey || asked == own:
		return cmp.Or(own, asked, v.WrappedBy, defaultKey), nil
	case own == "" && !byTenant || slices.Contains(ownKeys(v), asked):
		return asked, nil
	}
	return "", foreignKey(&pb.Tenant{Name: v.Tenant, WrappedBy: t.GetWrappedBy()})
}

// keyForNew returns the key that a tenant's new volume gets if it asks for one, or "" if neither
// names any. The default key stands for the tenant's. For a tenant's users, so does a key that the
// tenant's older volumes still have, because commands copy it from a VM's first disk. Only administrators
// and operators can name another.
func (a *apply) keyForNew(tenant, asked string) (string, error) {
	own := a.wrappedFor(tenant)
	switch {
	case FormatOf(a.kv) < 7 || !a.byTenant && asked != defaultKey:
		return cmp.Or(asked, own), nil
	case asked == "" || asked == defaultKey || asked == own || a.usesKey(tenant, asked):
		return cmp.Or(own, asked), nil
	}
	return "", foreignKey(&pb.Tenant{Name: tenant, WrappedBy: own})
}

// usesKey reports whether a key wraps one of a tenant's volumes. O(volumes).
func (a *apply) usesKey(tenant, name string) (used bool) {
	EachVolume(a.kv, func(v *pb.Volume) { used = used || v.Tenant == tenant && slices.Contains(ownKeys(v), name) })
	return used
}

// checkRekey refuses a rekey to a key that is not the tenant's, before any check that would reveal
// whether that key exists.
func (a *apply) checkRekey(v *pb.Volume, wrappedBy string) error {
	t := tenantNamed(a.kv, v.Tenant)
	got, err := KeyForRekey(t, v, wrappedBy, a.byTenant)
	if err == nil && got != wrappedBy && !slices.Contains(ownKeys(v), wrappedBy) {
		return foreignKey(t)
	}
	return err
}

// checkKeys refuses a key that is neither that of the volume's tenant nor one that the volume or one of
// its snapshots had before. old is nil for a new volume, for which an operator may name any key. A volume
// that is moved to the tenant arrives with its key, and the command that moves it starts a rekey.
func checkKeys(t *pb.Tenant, old, v *pb.Volume, byTenant bool) error {
	switch {
	case t.GetWrappedBy() == "" || old == nil && v.WrappedBy != "" && !byTenant:
		return nil
	case old == nil && v.WrappedBy == "":
		return foreignKey(t)
	}
	for _, k := range ownKeys(v) {
		had := slices.Contains(ownKeys(old), k) || slices.ContainsFunc(old.GetLayers(), func(l *pb.Layer) bool { return slices.Contains(l.Keys, k) })
		if k != t.WrappedBy && !had {
			return foreignKey(t)
		}
	}
	return nil
}
