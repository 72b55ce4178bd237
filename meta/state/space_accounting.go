package state

import (
	"cmp"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Space usage is accounted incrementally, in one row per tenant (tenant "" for volumes without one)
// and one row for the pool. put updates the rows on every change of a volume, so no operation can
// forget to. A test compares the rows with a full recount.

var poolKey = key(tMeta, "pool")

// charge is one volume's contribution to the accounting rows.
type charge struct {
	logical, physical, volumes, deletedLogical uint64 // added to its tenant's row
	snapshots                                  uint64 // likewise, from state version 7 on
	thick, thickPlaced, deletedPlaced          uint64 // added to the pool's row
}

func placed(v *pb.Volume) uint64 { return AllocatedBytes(v) * uint64(v.Replicas) }

func chargeOf(v *pb.Volume) (c charge) {
	if v == nil {
		return c
	}
	c.logical, c.physical, c.volumes = v.SizeBytes, placed(v), 1
	for _, l := range v.Layers {
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.Owner != OwnerExport && l.Owner != OwnerRollback {
			c.snapshots++
		}
	}
	if v.DeletedUnixNs > 0 {
		c.deletedLogical, c.deletedPlaced = c.logical, c.physical
	}
	if v.Thick {
		c.thick, c.thickPlaced = max(v.SizeBytes*uint64(v.Replicas), c.physical), c.physical
	}
	return c
}

// recount updates the accounting rows for a volume that changes from old to v. Either is nil if the
// volume does not exist.
func recount(kv KV, old, v *pb.Volume) {
	was, is := chargeOf(old), chargeOf(v)
	if was.snapshots+is.snapshots > 0 && FormatOf(kv) < 7 {
		was.snapshots, is.snapshots = 0, 0
	}
	if before, after := clusterSnapshots(old), clusterSnapshots(v); before+after > 0 && FormatOf(kv) >= limitsFormat {
		was.snapshots, is.snapshots = was.snapshots-before, is.snapshots-after
	}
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
	p.CapacityBytes = 0 // computed at query time
	put(kv, poolKey, p)
}

func countTenant(kv KV, name string, was, is charge) {
	k := key(tTenant, name)
	t := cmp.Or(one[pb.Tenant](kv, k), &pb.Tenant{Name: name})
	t.LogicalBytes += is.logical - was.logical
	t.PhysicalBytes += is.physical - was.physical
	t.Volumes += is.volumes - was.volumes
	t.Snapshots += is.snapshots - was.snapshots
	t.DeletedBytes += is.deletedLogical - was.deletedLogical
	if t.Volumes == 0 && t.LogicalQuotaBytes == 0 && t.PhysicalQuotaBytes == 0 && (name == "" || FormatOf(kv) < 6) {
		kv.Delete(k)
		return
	}
	put(kv, k, t)
}

// PoolOf returns the pool's logical and allocated bytes. It leaves the capacity unset.
func PoolOf(kv KV) *pb.Pool {
	p := &pb.Pool{}
	load(kv, poolKey, p)
	return p
}

// capacityKey caches the result of StoreBytes, from state version 5 on.
var capacityKey = key(tMeta, "capacity")

// StoreBytes returns the total capacity of the stores in service.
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

// retiredBytes returns the total capacity of the retired stores. O(stores).
func retiredBytes(kv KV) (n uint64) {
	for _, s := range Stores(kv) {
		if s.Retired {
			n += s.CapacityBytes
		}
	}
	return n
}

// usable returns the capacity that a store adds to the pool: 0 if it is nil or retired.
func usable(s *pb.Store) uint64 {
	if s.GetRetired() {
		return 0
	}
	return s.GetCapacityBytes()
}

// setStore writes a store's record, or deletes it if s is nil.
func (a *apply) setStore(id []byte, s *pb.Store) {
	k := key(tStore, id)
	if FormatOf(a.kv) >= 5 {
		a.kv.Set(capacityKey, put64(u64(a.kv.Get(capacityKey))-usable(one[pb.Store](a.kv, k))+usable(s)))
	}
	if s == nil {
		a.kv.Delete(k)
		a.kv.Delete(key(tMark, id))
		a.kv.Delete(outageKey(id))
		return
	}
	put(a.kv, k, s)
}

// checkThick protects the space reserved for thick volumes: their sizes plus the allocations of
// thin volumes must fit into the stores, with the leader's credit for compression. It checks the total
// only; placement is responsible for the fit on each store.
func (a *apply) checkThick(moreThick, moreThin uint64) error {
	if PoolOf(a.kv).ThickBytes+moreThick == 0 {
		return nil
	}
	return a.checkReserved(moreThick, moreThin, StoreBytes(a.kv))
}

// checkReserved is checkThick for a total capacity of most bytes.
func (a *apply) checkReserved(moreThick, moreThin, most uint64) error {
	p := PoolOf(a.kv)
	if need := reserved(p) + moreThick + moreThin; need > most && need-most > a.cmd.GetCreditBytes() {
		return status.Errorf(status.NoSpace, "%s would be reserved or allocated, but the stores hold only %s: add stores or remove volumes (thick "+
			"volumes reserve %s; deleted volumes use %s until they are purged)", ids.FormatSize(need), ids.FormatSize(most+a.cmd.GetCreditBytes()), ids.FormatSize(p.ThickBytes), ids.FormatSize(p.DeletedBytes))
	}
	return nil
}

// reserved returns the sizes of the thick volumes plus the allocations of the thin ones.
func reserved(p *pb.Pool) uint64 { return p.ThickBytes + p.PlacedBytes - p.ThickPlacedBytes }

// Overreserved returns by how much the reservations exceed the capacity. Unless that is 0, the stores must
// hold back the space of thick volumes, because the other data may fit only as long as it compresses.
func Overreserved(kv KV) uint64 {
	p, most := PoolOf(kv), StoreBytes(kv)
	if p.ThickBytes == 0 || reserved(p) <= most || FormatOf(kv) < CompressionFormat {
		return 0
	}
	return growth(most+retiredBytes(kv), reserved(p))
}

// ThickVolumes returns the IDs of the thick volumes, including deleted ones. O(volumes).
func ThickVolumes(kv KV) (out []uint64) {
	for _, v := range volumesThat(kv, (*pb.Volume).GetThick) {
		out = append(out, v.Id)
	}
	return out
}

// checkMore checks the additional space that a change of a volume allocates or reserves against the
// reservations of thick volumes, and with legacyQuota. v is the volume after the change. Before
// state version 3, only the logical size was checked against a quota.
func (a *apply) checkMore(old, v *pb.Volume) error {
	if FormatOf(a.kv) < 3 {
		return a.legacyQuota(v.Tenant, max(old.SizeBytes, v.SizeBytes)-old.SizeBytes, 0)
	}
	was, is := chargeOf(old), chargeOf(v)
	if err := a.legacyQuota(v.Tenant, growth(was.logical, is.logical), growth(was.physical, is.physical)); err != nil {
		return err
	}
	thick, thin := growth(was.thick, is.thick), growth(was.physical-was.thickPlaced, is.physical-is.thickPlaced)
	if thick+thin == 0 {
		return nil
	}
	return a.checkThick(thick, thin)
}
