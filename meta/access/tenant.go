// This file identifies tenant users and filters the key list for them.

package access

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

const tenantKind = "tenant/"

// TenantOf returns the tenant that a caller is restricted to, or "".
func TenantOf(p keyring.Peer) string {
	name, is := strings.CutPrefix(p.Name, tenantKind)
	if tenant, person, _ := strings.Cut(name, "/"); is && person != "" {
		return tenant
	}
	return ""
}

// ListFor returns the key list as a tenant's users see it: the machines, which they must
// authenticate, with hosts under their aliases, and the tenant's own users.
func ListFor(tenant string, t *pb.Trust) *pb.Trust {
	if tenant == "" || t == nil {
		return t
	}
	hosts := AliasesOf(t)
	t = proto.CloneOf(t)
	t.LocalRoles = nil
	t.Keys = slices.DeleteFunc(t.Keys, func(id *pb.Identity) bool {
		machine := strings.HasPrefix(id.Name, keyring.AnyMeta) || strings.HasPrefix(id.Name, keyring.AnyHost)
		return !machine && (id.RemovedUnixNs != 0 || !strings.HasPrefix(id.Name, tenantKind+tenant+"/")) // a revoked key may be of an earlier tenant of this name
	})
	for _, id := range t.Keys {
		if name, is := strings.CutPrefix(id.Name, keyring.AnyHost); is {
			id.Name = keyring.AnyHost + hosts.to[name]
		}
	}
	return t
}
