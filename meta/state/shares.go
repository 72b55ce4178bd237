// This file implements bounded histories in which each caller has a share, so that a busy caller
// displaces only its own entries. Adding an entry takes constant time.
//
//	H list t                    number of entries in the list
//	H list s share              positions of the share's oldest entry (8), and of its next one (8)
//	H list e share 0 position   the entry (8): the number of an event, or the id of a task
//	H list l ^count(8) share    empty: the shares, largest first

package state

import (
	"fmt"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
)

const tHistory = 'H'

// sharedList is a list of numbers with a queue for each share.
type sharedList struct {
	name  string // one byte
	each  uint64 // the limit of one share
	total uint64 // when it is reached, the largest share gives way
}

// sharedHistory keeps tenants in a list of their own, so that they displace nobody else even when it is full.
type sharedHistory struct{ tenants, others sharedList }

func (h sharedHistory) listOf(share string) sharedList {
	if strings.HasPrefix(share, TenantKind) {
		return h.tenants
	}
	return h.others
}

func (h sharedList) size(kv KV) uint64 { return u64(kv.Get(key(tHistory, h.name, "t"))) }

func (h sharedList) span(kv KV, share string) (first, end uint64) {
	b := kv.Get(key(tHistory, h.name, "s", share))
	if b == nil {
		return 0, 0
	}
	return u64(b), u64(b[8:])
}

func (h sharedList) entryKey(share string, position uint64) []byte {
	return key(tHistory, h.name, "e", share, "\x00", position)
}

// add appends an entry to a share, and returns the entry that it displaces, or 0.
func (h sharedList) add(kv KV, share string, entry uint64) (displaced uint64) {
	first, end := h.span(kv, share)
	kv.Set(h.entryKey(share, end), put64(entry))
	if end-first >= h.each {
		return h.advance(kv, share, 1, 1)
	}
	h.advance(kv, share, 0, 1)
	if n := h.size(kv); n < h.total {
		kv.Set(key(tHistory, h.name, "t"), put64(n+1))
		return 0
	}
	bySize := key(tHistory, h.name, "l")
	kv.Scan(bySize, nil, func(k, _ []byte) bool {
		share = string(k[len(bySize)+8:])
		return false
	})
	return h.advance(kv, share, 1, 0)
}

// advance moves each end of a share's queue by 0 or 1, and returns the entry that it drops, or 0.
func (h sharedList) advance(kv KV, share string, drop, add uint64) (dropped uint64) {
	first, end := h.span(kv, share)
	if drop > 0 {
		dropped = u64(kv.Get(h.entryKey(share, first)))
		kv.Delete(h.entryKey(share, first))
	}
	was, is := end-first, end-first+add-drop
	if was != is && was > 0 {
		kv.Delete(key(tHistory, h.name, "l", ^was, share))
	}
	if is == 0 {
		kv.Delete(key(tHistory, h.name, "s", share))
		return dropped
	}
	if was != is {
		kv.Set(key(tHistory, h.name, "l", ^is, share), []byte{})
	}
	kv.Set(key(tHistory, h.name, "s", share), append(put64(first+drop), put64(end+add)...))
	return dropped
}

// entries returns a share's entries, oldest first.
func (h sharedList) entries(kv KV, share string) (out []uint64) {
	first, _ := h.span(kv, share)
	kv.Scan(key(tHistory, h.name, "e", share, "\x00"), h.entryKey(share, first), func(_, v []byte) bool {
		out = append(out, u64(v))
		return true
	})
	return out
}

// tenantShare returns the share of all users of a tenant. A later tenant of the same name has another.
func tenantShare(kv KV, tenant string) string {
	return fmt.Sprintf("%s%s/%d", TenantKind, tenant, one[pb.Tenant](kv, key(tTenant, tenant)).GetId())
}

// tenantOfUser returns the tenant of a name in the key list, or "".
func tenantOfUser(name string) (tenant string) {
	if rest, is := strings.CutPrefix(name, TenantKind); is {
		tenant, _, _ = strings.Cut(rest, "/")
	}
	return tenant
}

// callerShare returns the share of a caller with a name in the key list. Callers without one are told
// apart by who: the leader, root on a metadata node, and everybody in a cluster without authentication.
func callerShare(kv KV, name, who string) string {
	if tenant := tenantOfUser(name); tenant != "" {
		return tenantShare(kv, tenant)
	}
	if name == "" {
		return "/" + who
	}
	return name
}

// taskShare returns the share of whoever a task works for.
func taskShare(kv KV, t *pb.Task) string {
	switch {
	case t.Tenant != "":
		return tenantShare(kv, t.Tenant)
	case t.Policy != "":
		return "policies"
	}
	return callerShare(kv, t.Creator, t.Who)
}
