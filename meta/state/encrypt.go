package state

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The metadata has no keys. It knows that a volume is encrypted, and the name of the key
// that wraps the volume's own. Those are in the volume's header, which its gateway writes
// (chunk/gateway), so that old metadata loses none. Each host reports which keys it can
// use (fingerprint.go).

// isHeader reports whether an index is that of a volume's header.
func isHeader(v *pb.Volume, index uint32) bool {
	return index == uint32(ids.HeaderChunk) && v.WrappedBy != ""
}

// checkKeeps refuses an encrypted volume where a store could not keep its blocks, or
// nobody could open it.
func (a *apply) checkKeeps(wrappedBy string) error {
	if wrappedBy == "" {
		return nil
	}
	if !validName(wrappedBy) {
		return badName("key", wrappedBy)
	}
	known := false
	for _, h := range Hosts(a.kv) {
		if !h.KeepsTags && hasStores(a.kv, h.Name) {
			return status.Errorf(status.Unsupported, "volumes cannot be encrypted yet: the program of host %s cannot keep encrypted blocks; upgrade it first", h.Name)
		}
		known = known || h.Wraps[wrappedBy] != ""
	}
	if !known {
		return status.Errorf(status.NotFound, "no host can use a key %q: put it into their configuration as a [[key]], and restart them", wrappedBy)
	}
	return a.checkSomeHostWraps(wrappedBy)
}

func hasStores(kv KV, host string) bool {
	return slices.ContainsFunc(Stores(kv), func(s *pb.Store) bool { return s.Host == host && !s.Retired })
}

// checkOpens refuses to give an encrypted volume to a host that could not read it. To
// repair it takes no key, but a program that knows of tags.
func (a *apply) checkOpens(v *pb.Volume, host string, repair bool) error {
	need := keysOf(a.kv, v)
	if len(need) == 0 {
		return nil
	}
	h := HostByName(a.kv, host)
	if !h.GetKeepsTags() {
		return status.Errorf(status.Unsupported, "volume %s is encrypted, and the program of host %s does not know how: upgrade it, or use another host", v.Name, host)
	}
	for _, k := range need {
		if !repair && h.Wraps[k] == "" {
			return status.Errorf(status.Permission, "volume %s is encrypted, and host %s does not have key %q: put its file there and name it in the configuration as a [[key]], or use another host", v.Name, host, k)
		}
	}
	if repair {
		return nil
	}
	return a.checkFingerprints(v, h, need)
}

// keysOf names the keys that a reader of a volume needs, those of its origins too.
func keysOf(kv KV, v *pb.Volume) []string { return union(ownKeys(v), originKeys(kv, v)...) }

// KeysOfDisks names the keys that a VM's host needs, in order.
func KeysOfDisks(kv KV, vm *pb.VM) (names []string) {
	for _, disk := range append([]string{vm.Volume}, vm.Disks...) {
		if v := VolumeByName(kv, disk); v != nil {
			names = append(names, keysOf(kv, v)...)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// wrappedFor names the key for a tenant's new volumes; "": they are plain if nobody asks.
func (a *apply) wrappedFor(tenant string) string {
	t := one[pb.Tenant](a.kv, key(tTenant, tenant))
	return t.GetWrappedBy()
}
