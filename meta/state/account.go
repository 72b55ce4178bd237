package state

import (
	"cmp"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// What volumes have is counted as they change, in the row of their tenant
// (volumes of nobody: tenant "") and in one row for the pool. put does it for
// every change of a volume, so that no operation can forget to; a test compares
// the rows with a recount.

var poolKey = key(tMeta, "pool")

// charge is what one volume counts for.
type charge struct {
	logical, physical, volumes, deletedLogical uint64 // of its tenant
	thick, thickPlaced, deletedPlaced          uint64 // of the pool
}

func placed(v *pb.Volume) uint64 { return v.ChunkCount * v.ChunkBytes * uint64(v.Replicas) }

func chargeOf(v *pb.Volume) (c charge) {
	if v == nil {
		return c
	}
	c.logical, c.physical, c.volumes = v.SizeBytes, placed(v), 1
	if v.DeletedUnixNs > 0 {
		c.deletedLogical, c.deletedPlaced = c.logical, c.physical
	}
	if v.Thick {
		c.thick, c.thickPlaced = max(v.SizeBytes*uint64(v.Replicas), c.physical), c.physical
	}
	return c
}

// recount moves the rows from what a volume was to what it is; nil: none.
func recount(kv KV, old, v *pb.Volume) {
	was, is := chargeOf(old), chargeOf(v)
	if was == is && old.GetTenant() == v.GetTenant() {
		return
	}
	if old != nil {
		countTenant(kv, old.Tenant, was, charge{})
	}
	if v != nil {
		countTenant(kv, v.Tenant, charge{}, is)
	}
	p := PoolOf(kv)
	p.LogicalBytes += is.logical - was.logical
	p.PlacedBytes += is.physical - was.physical
	p.ThickBytes += is.thick - was.thick
	p.ThickPlacedBytes += is.thickPlaced - was.thickPlaced
	p.DeletedBytes += is.deletedPlaced - was.deletedPlaced
	p.CapacityBytes = 0 // counted when asked
	put(kv, poolKey, p)
}

func countTenant(kv KV, name string, was, is charge) {
	k := key(tTenant, name)
	t := cmp.Or(one[pb.Tenant](kv, k), &pb.Tenant{Name: name})
	t.LogicalBytes += is.logical - was.logical
	t.PhysicalBytes += is.physical - was.physical
	t.Volumes += is.volumes - was.volumes
	t.DeletedBytes += is.deletedLogical - was.deletedLogical
	if t.Volumes == 0 && t.LogicalQuotaBytes == 0 && t.PhysicalQuotaBytes == 0 && (name == "" || FormatOf(kv) < 6) {
		kv.Delete(k)
		return
	}
	put(kv, k, t)
}

// PoolOf returns logical and placed bytes, without the capacity.
func PoolOf(kv KV) *pb.Pool {
	p := &pb.Pool{}
	load(kv, poolKey, p)
	return p
}

// capacityKey has the sum of StoreBytes, from state version 5 on.
var capacityKey = key(tMeta, "capacity")

// StoreBytes sums the stores in service, in bytes.
func StoreBytes(kv KV) uint64 {
	if FormatOf(kv) >= 5 {
		return u64(kv.Get(capacityKey))
	}
	return sumStores(kv)
}

func sumStores(kv KV) (n uint64) {
	for _, s := range Stores(kv) {
		n += usable(s)
	}
	return n
}

// retiredBytes sums the stores that are not in service any more. O(stores).
func retiredBytes(kv KV) (n uint64) {
	for _, s := range Stores(kv) {
		if s.Retired {
			n += s.CapacityBytes
		}
	}
	return n
}

// usable is what a store counts for; nil: nothing.
func usable(s *pb.Store) uint64 {
	if s.GetRetired() {
		return 0
	}
	return s.GetCapacityBytes()
}

// setStore changes a store; nil: it goes.
func (a *apply) setStore(id []byte, s *pb.Store) {
	k := key(tStore, id)
	if FormatOf(a.kv) >= 5 {
		a.kv.Set(capacityKey, put64(u64(a.kv.Get(capacityKey))-usable(one[pb.Store](a.kv, k))+usable(s)))
	}
	if s == nil {
		a.kv.Delete(k)
		a.kv.Delete(key(tMark, id))
		return
	}
	put(a.kv, k, s)
}

// checkThick keeps thick volumes' space free: their sizes, and what thin
// volumes have placed, fit into the stores together. It guards the sum over all
// stores; that it fits on each is the placement's work.
func (a *apply) checkThick(moreThick, moreThin uint64) error {
	if PoolOf(a.kv).ThickBytes+moreThick == 0 {
		return nil
	}
	return a.checkReserved(moreThick, moreThin, StoreBytes(a.kv))
}

// checkReserved is checkThick for stores of most bytes.
func (a *apply) checkReserved(moreThick, moreThin, most uint64) error {
	p := PoolOf(a.kv)
	if need := p.ThickBytes + moreThick + (p.PlacedBytes - p.ThickPlacedBytes) + moreThin; need > most {
		return status.Errorf(status.NoSpace, "%s would be set aside or placed and the stores have %s: add stores, or remove volumes (thick ones keep %s for themselves, deleted ones have %s until they are purged)", ids.FormatSize(need), ids.FormatSize(most), ids.FormatSize(p.ThickBytes), ids.FormatSize(p.DeletedBytes))
	}
	return nil
}

// checkMore holds what a change of a volume takes up, now or as a promise, to its
// tenant's quotas and to what thick volumes keep. v is as it will be. Before version
// 3 only the sizes were held to a quota.
func (a *apply) checkMore(old, v *pb.Volume) error {
	if FormatOf(a.kv) < 3 {
		return a.checkQuota(v.Tenant, max(old.SizeBytes, v.SizeBytes)-old.SizeBytes, 0)
	}
	was, is := chargeOf(old), chargeOf(v)
	more := func(was, is uint64) uint64 { return max(was, is) - was }
	if err := a.checkQuota(v.Tenant, more(was.logical, is.logical), more(was.physical, is.physical)); err != nil {
		return err
	}
	thick, thin := more(was.thick, is.thick), more(was.physical-was.thickPlaced, is.physical-is.thickPlaced)
	if thick+thin == 0 {
		return nil
	}
	return a.checkThick(thick, thin)
}
